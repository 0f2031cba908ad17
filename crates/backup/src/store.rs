//! The files of a backup's target, which is a directory or a prefix in an S3 bucket. It knows nothing of their content.
//!
//! Invariants:
//! - A file is written whole. A reader sees its old or its new content, and the new one is durable once the write returns.
//! - In a directory, only the owner can read a new file or enter a new directory.
//! - No name leads out of the target, since names come from manifests.
//! - No error, log line or `Debug` output has a key or a token.
//! - Only `--instance-credentials` permits requests to a server other than S3 or its proxy.
//!
//! Caveat: a bucket has no lock.

mod directory;
mod s3;
mod target;
#[cfg(test)]
mod tests;

use std::fmt;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use clap::builder::BoolishValueParser;

use directory::Directory;
use s3::Bucket;
pub(crate) use target::Target;

/// S3's limit for one upload. A larger file is not ours, and must not be read into memory.
const MAX_READ_BYTES: u64 = 5 << 30;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct StoreOptions {
    /// If AWS_ACCESS_KEY_ID is not set, get the keys for S3 from the role of this machine, task or pod
    #[arg(long, env = "RUVECTOR_CLUSTER_INSTANCE_CREDENTIALS", value_parser = BoolishValueParser::new())]
    instance_credentials: bool,
}

/// An operation on the target has failed, after any retries.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {location}: {cause}")]
pub(crate) struct StoreError {
    action: &'static str,
    location: String,
    cause: BoxError,
}

impl StoreError {
    /// Returns whether the target refuses this file, but may serve others. An archived object is an example.
    pub(crate) fn is_refusal(&self) -> bool {
        s3::is_refusal(&self.cause) || directory::is_refusal(&self.cause)
    }
}

/// The names in one directory, sorted. Some S3 servers still list a directory whose last file was deleted.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Listing {
    pub(crate) files: Vec<String>,
    pub(crate) directories: Vec<String>,
}

/// Keeps other writers out of a directory until it is dropped.
#[derive(Debug)]
pub(crate) struct Lock {
    _directory: Option<File>,
}

/// A target, or a directory in it. Names are relative to that, and `/` separates their parts.
#[derive(Clone)]
pub(crate) struct Store {
    backend: Backend,
    /// The path from the target to this directory. It is empty, or ends in `/`.
    prefix: String,
    /// The path or URL of this directory, for messages.
    location: String,
}

#[derive(Clone)]
enum Backend {
    Directory(Arc<Directory>),
    Bucket(Arc<Bucket>),
}

impl Store {
    /// Reads the settings for S3 from the environment. Sends no request, and creates nothing.
    pub(crate) fn open(target: &Target, options: &StoreOptions) -> Result<Self, StoreError> {
        let variable = |name: &str| std::env::var_os(name).map(|value| value.to_string_lossy().into_owned());
        match target {
            Target::Directory(path) => Ok(Self::directory(path)),
            Target::S3 { bucket, prefix } => s3::Settings::read(bucket, options, &variable)
                .and_then(|settings| Bucket::open(settings, prefix))
                .map(|bucket| Self::new(Backend::Bucket(Arc::new(bucket)), target.to_string()))
                .map_err(|cause| StoreError { action: "use", location: target.to_string(), cause }),
        }
    }

    pub(crate) fn directory(path: &Path) -> Self {
        Self::new(Backend::Directory(Arc::new(Directory::new(path))), path.display().to_string())
    }

    fn new(backend: Backend, location: String) -> Self {
        Self { backend, prefix: String::new(), location }
    }

    pub(crate) fn is_directory(&self) -> bool {
        matches!(self.backend, Backend::Directory(_))
    }

    /// Returns the subdirectory `name`, which need not exist.
    pub(crate) fn child(&self, name: &str) -> Self {
        let prefix = format!("{}{name}/", self.prefix);
        Self { backend: self.backend.clone(), prefix, location: self.locate(name) }
    }

    /// Returns the path or URL of `name`, for messages.
    pub(crate) fn locate(&self, name: &str) -> String {
        format!("{}/{}", self.location.trim_end_matches('/'), name.replace(char::is_control, "?"))
    }

    /// Prepares the target for writes. Creates and locks a directory, and removes the temporary files of a killed command.
    pub(crate) async fn lock(&self) -> Result<Lock, StoreError> {
        let handle = match &self.backend {
            Backend::Directory(directory) => directory.run(Directory::lock).await.map(Some),
            Backend::Bucket(_) => Ok(None),
        };
        Ok(Lock { _directory: handle.map_err(|cause| self.error("write to", cause))? })
    }

    /// Creates or replaces a file, and creates the directories between the target and it.
    pub(crate) async fn put(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
        let path = self.path_of(name)?;
        let result = match &self.backend {
            Backend::Directory(directory) => directory.run(move |it| it.put(&path, &content)).await,
            Backend::Bucket(bucket) => bucket.put(&path, content).await,
        };
        result.map_err(|cause| self.child(name).error("write", cause))
    }

    /// Like [`Self::put`], but if the file exists, keeps it and returns false. Of concurrent calls with different content, one
    /// succeeds, provided that the file system or server has conditional writes.
    pub(crate) async fn create(&self, name: &str, content: Bytes) -> Result<bool, StoreError> {
        let path = self.path_of(name)?;
        let result = match &self.backend {
            Backend::Directory(directory) => directory.run(move |it| it.create(&path, &content)).await,
            Backend::Bucket(bucket) => bucket.create(&path, content).await,
        };
        result.map_err(|cause| self.child(name).error("write", cause))
    }

    /// Returns `None` if the file does not exist. A missing bucket is an error.
    pub(crate) async fn get(&self, name: &str) -> Result<Option<Bytes>, StoreError> {
        self.read(name, None).await
    }

    /// Like [`Self::get`], for a range that is not empty. Returns fewer bytes, or none, if the file ends earlier.
    pub(crate) async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Option<Bytes>, StoreError> {
        self.read(name, Some(range)).await
    }

    async fn read(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>, StoreError> {
        let path = self.path_of(name)?;
        let result = match &self.backend {
            Backend::Directory(directory) => directory.run(move |it| it.get(&path, range)).await,
            Backend::Bucket(bucket) => bucket.get(&path, range).await,
        };
        result.map_err(|cause| self.child(name).error("read", cause))
    }

    /// Returns the length of a file in bytes, or `None` if it does not exist.
    pub(crate) async fn size(&self, name: &str) -> Result<Option<u64>, StoreError> {
        let path = self.path_of(name)?;
        let result = match &self.backend {
            Backend::Directory(directory) => directory.run(move |it| it.size(&path)).await,
            Backend::Bucket(bucket) => bucket.size(&path).await,
        };
        result.map_err(|cause| self.child(name).error("read", cause))
    }

    /// Lists this directory. One that does not exist is empty.
    pub(crate) async fn list(&self) -> Result<Listing, StoreError> {
        let path = self.prefix.clone();
        check_parts(path.split_terminator('/')).map_err(|cause| self.error("list", cause))?;
        let result = match &self.backend {
            Backend::Directory(directory) => directory.run(move |it| it.list(&path)).await,
            Backend::Bucket(bucket) => bucket.list(&path).await,
        };
        let mut listing = result.map_err(|cause| self.error("list", cause))?;
        listing.files.sort_unstable();
        listing.directories.sort_unstable();
        Ok(listing)
    }

    /// Deletes those of the files that exist, in any order. Also removes the target's subdirectories that become empty.
    pub(crate) async fn delete(&self, names: &[String]) -> Result<(), StoreError> {
        let paths = names.iter().map(|name| self.path_of(name)).collect::<Result<Vec<_>, _>>()?;
        let result = match &self.backend {
            Backend::Directory(directory) => directory.run(move |it| it.delete(&paths)).await,
            Backend::Bucket(bucket) => bucket.delete(&paths).await,
        };
        result.map_err(|cause| self.error("delete files in", cause))
    }

    /// Returns the path from the target to `name`.
    fn path_of(&self, name: &str) -> Result<String, StoreError> {
        let path = format!("{}{name}", self.prefix);
        check_parts(path.split('/')).map_err(|cause| self.child(name).error("use", cause))?;
        Ok(path)
    }

    fn error(&self, action: &'static str, cause: BoxError) -> StoreError {
        StoreError { action, location: self.location.clone(), cause }
    }
}

fn check_parts<'a>(mut parts: impl Iterator<Item = &'a str>) -> Result<(), BoxError> {
    if parts.any(|part| matches!(part, "" | "." | "..") || part.contains(char::is_control)) {
        return Err("a part of the path is empty, is `.` or `..`, or has a control character".into());
    }
    Ok(())
}

fn check_length(bytes: u64) -> io::Result<()> {
    if bytes > MAX_READ_BYTES {
        return Err(io::Error::other(format!("it has {bytes} bytes, too many for a file of a backup")));
    }
    Ok(())
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location)
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Store").field(&self.location).finish()
    }
}
