//! A target in an S3 bucket. object_store builds, signs and retries the requests, and our own HTTP client sends them.

mod connector;
mod failure;
mod settings;
mod stall;
#[cfg(test)]
mod tests;
mod transport;

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{BackoffConfig, GetOptions, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};

use super::{BoxError, Listing};
use failure::{Failure, FailureKind};
pub(super) use settings::Settings;
use transport::Transport;

const BACKOFF: BackoffConfig =
    BackoffConfig { init_backoff: Duration::from_secs(1), max_backoff: Duration::from_secs(8), base: 2.0 };
/// No retry starts later than this. Retries reuse the signature, which S3 accepts for 15 minutes.
const RETRY_FOR: Duration = Duration::from_secs(10 * 60);

pub(super) struct Bucket {
    client: AmazonS3,
    prefix: String,
}

impl Bucket {
    pub(super) fn open(settings: Settings, prefix: &str) -> Result<Self, BoxError> {
        let retry = RetryConfig { backoff: BACKOFF, max_retries: settings.retries, retry_timeout: RETRY_FOR };
        let mut builder = AmazonS3Builder::new()
            .with_http_connector(Transport::new(&settings)?)
            .with_bucket_name(settings.bucket)
            .with_region(settings.region)
            // With this option, object_store does not append the bucket to the endpoint.
            .with_virtual_hosted_style_request(true)
            .with_endpoint(settings.bucket_url)
            // Not every server has bulk deletes, and their errors come in a 200 response, which the transport does not filter.
            .with_disable_bulk_delete(true)
            .with_retry(retry);
        for (key, value) in settings.credentials {
            builder = builder.with_config(key, value);
        }
        Ok(Self { client: builder.build()?, prefix: prefix.to_owned() })
    }

    pub(super) async fn put(&self, path: &str, content: Bytes) -> Result<(), BoxError> {
        let key = self.key(path)?;
        self.client.put(&key, content.into()).await.map_err(Failure::from)?;
        Ok(())
    }

    pub(super) async fn create(&self, path: &str, content: Bytes) -> Result<bool, BoxError> {
        // Some servers ignore the condition of a write, and others refuse it.
        if self.size(path).await?.is_some() {
            return Ok(false);
        }
        let key = self.key(path)?;
        let result = self.client.put_opts(&key, content.clone().into(), PutMode::Create.into()).await;
        let Err(failure) = result.map_err(Failure::from) else { return Ok(true) };
        match failure.kind {
            // If a response was lost, the retry has found the object of the first attempt.
            FailureKind::Exists => Ok(self.get(path, None).await? == Some(content)),
            FailureKind::NotImplemented => self.put(path, content).await.map(|()| true),
            _ => Err(failure.into()),
        }
    }

    pub(super) async fn get(&self, path: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>, BoxError> {
        let key = self.key(path)?;
        let options = GetOptions { range: range.map(Into::into), ..GetOptions::default() };
        let reading = async { self.client.get_opts(&key, options).await?.bytes().await };
        match if_exists(reading.await) {
            Err(failure) if failure.kind == FailureKind::PastTheEnd => Ok(Some(Bytes::new())),
            result => Ok(result?),
        }
    }

    pub(super) async fn size(&self, path: &str) -> Result<Option<u64>, BoxError> {
        let key = self.key(path)?;
        // The response to a HEAD request has no body, so it would not name the cause of an error.
        let options = GetOptions { range: Some((0..1_u64).into()), ..GetOptions::default() };
        match if_exists(self.client.get_opts(&key, options).await) {
            Err(failure) if failure.kind == FailureKind::PastTheEnd => Ok(Some(0)),
            result => Ok(result?.map(|found| found.meta.size)),
        }
    }

    pub(super) async fn list(&self, path: &str) -> Result<Listing, BoxError> {
        let directory = self.key(path)?;
        let found = self.client.list_with_delimiter(Some(&directory)).await.map_err(Failure::from)?;
        // "Create folder" in a console writes an empty object with the directory's own name.
        let name = |key: &Path| key.filename().filter(|_| *key != directory).map(str::to_owned);
        Ok(Listing {
            files: found.objects.iter().filter_map(|object| name(&object.location)).collect(),
            directories: found.common_prefixes.iter().filter_map(name).collect(),
        })
    }

    pub(super) async fn delete(&self, paths: &[String]) -> Result<(), BoxError> {
        let keys: Vec<_> = paths.iter().map(|path| self.key(path)).collect();
        let mut results = self.client.delete_stream(stream::iter(keys).boxed());
        while let Some(result) = results.next().await {
            if_exists(result)?;
        }
        Ok(())
    }

    fn key(&self, path: &str) -> object_store::Result<Path> {
        Ok(Path::parse(format!("{}/{path}", self.prefix))?)
    }
}

fn if_exists<T>(result: object_store::Result<T>) -> Result<Option<T>, Failure> {
    match result.map_err(Failure::from) {
        Err(failure) if failure.kind == FailureKind::NoSuchKey => Ok(None),
        result => result.map(Some),
    }
}
