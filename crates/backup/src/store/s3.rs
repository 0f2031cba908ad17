//! A target in an S3 bucket. object_store builds, signs and retries the requests, and our own HTTP client sends them.

mod connector;
mod failure;
mod settings;
mod stall;
#[cfg(test)]
mod tests;
mod transport;
mod trust;

use std::ops::Range;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::HeaderMap;
use md5::{Digest, Md5};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::path::Path;
use object_store::{
    BackoffConfig, ClientOptions, GetOptions, ObjectStore, ObjectStoreExt, PutMode, RetryConfig,
};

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
    /// Builds clients that share the connections and credentials of `client`.
    builder: AmazonS3Builder,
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
        for (key, value) in settings.credentials.into_iter().chain(settings.options) {
            builder = builder.with_config(key, value);
        }
        let client = builder.clone().build()?;
        let builder = builder.with_credentials(client.credentials().clone());
        Ok(Self { client, builder, prefix: prefix.to_owned() })
    }

    /// Returns a client that sends a checksum with `content`, as a bucket with Object Lock requires.
    ///
    /// Some servers refuse object_store's own checksums, so the default is Content-MD5. Only the headers of a client are signed.
    fn uploader(&self, content: &[u8]) -> Result<AmazonS3, BoxError> {
        let mut headers = HeaderMap::new();
        if self.builder.get_config_value(&Key::Checksum).is_none() {
            headers.insert("content-md5", BASE64_STANDARD.encode(Md5::digest(content)).parse()?);
        }
        Ok(self
            .builder
            .clone()
            .with_client_options(ClientOptions::new().with_default_headers(headers))
            .build()?)
    }

    pub(super) async fn put(&self, path: &str, content: Bytes) -> Result<(), BoxError> {
        let key = self.key(path)?;
        let uploader = self.uploader(&content)?;
        uploader.put(&key, content.into()).await.map_err(Failure::from)?;
        Ok(())
    }

    pub(super) async fn create(&self, path: &str, content: Bytes) -> Result<bool, BoxError> {
        // Some servers ignore the condition of a write, and others refuse it.
        if self.size(path).await?.is_some() {
            return Ok(false);
        }
        let key = self.key(path)?;
        let uploader = self.uploader(&content)?;
        let result = uploader.put_opts(&key, content.clone().into(), PutMode::Create.into()).await;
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

pub(super) fn is_refusal(error: &BoxError) -> bool {
    error.downcast_ref::<Failure>().is_some_and(|failure| failure.kind == FailureKind::Refused)
}

fn if_exists<T>(result: object_store::Result<T>) -> Result<Option<T>, Failure> {
    match result.map_err(Failure::from) {
        Err(failure) if failure.kind == FailureKind::NoSuchKey => Ok(None),
        result => result.map(Some),
    }
}
