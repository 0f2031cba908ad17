//! Writes a file atomically. Only the file's owner can access the file.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use ruvector_cluster_security::unstable::AtomicFile;

use super::failure::{Exit, Failure};

/// A file that is being written. Dropping it leaves any existing file untouched.
pub(super) struct NewFile {
    path: PathBuf,
    file: AtomicFile,
}

fn failure(path: &Path, error: &io::Error) -> Failure {
    let why = if error.kind() == io::ErrorKind::NotFound {
        "its directory does not exist".to_owned()
    } else {
        error.kind().to_string()
    };
    Failure::failed(format!("cannot write {}: {why}", path.display()))
}

impl NewFile {
    pub(super) fn create(path: &Path) -> Result<Self, Failure> {
        // The rename would replace a device or a link such as /dev/stdout.
        if path == Path::new("-") || path.symlink_metadata().is_ok_and(|there| !there.is_file()) {
            return Err(Failure::new(
                Exit::Usage,
                format!("{} is not a regular file: specify a file name", path.display()),
            ));
        }
        let path = std::path::absolute(path).map_err(|error| failure(path, &error))?;
        let file = AtomicFile::create(&path).map_err(|error| failure(&path, &error))?;
        Ok(Self { path, file })
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.file.write_all(bytes).map_err(|error| failure(&self.path, &error))
    }

    /// Returns the temporary path that holds the content until `persist`.
    pub(super) fn temporary_path(&self) -> &Path {
        self.file.temporary_path()
    }

    /// Renames the file to its final path, durably.
    pub(super) fn persist(self) -> Result<(), Failure> {
        self.file.commit().map_err(|error| failure(&self.path, &error))
    }
}

/// Runs work that writes a [`NewFile`]. Ctrl-C drops the work, so that no temporary file is left behind.
pub(super) async fn unless_interrupted(
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    tokio::select! {
        biased;
        Ok(()) = tokio::signal::ctrl_c() => Err(Failure::new(Exit::Unhealthy, "interrupted: no file was written")),
        done = work => done,
    }
}
