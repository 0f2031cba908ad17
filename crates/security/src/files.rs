//! Reads and writes small text files, some of them secret. Follows symbolic links, since Kubernetes mounts secrets through them.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::atomic_file::AtomicFile;
use crate::error::SecurityError;

/// The read limit, which is several times the roster of the largest cluster.
const MAX_BYTES: u64 = 16 << 20;

/// Reads a file, and strips any byte order mark.
///
/// # Errors
/// If it can't be read, or is not UTF-8.
pub fn read(path: &Path) -> Result<String, SecurityError> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_BYTES).read_to_end(&mut bytes))
        .map_err(|error| SecurityError::of_file(path, format!("can't be read: {error}")))?;
    let no_text = |_| {
        SecurityError::of_file(
            path,
            "is not UTF-8: save text as UTF-8, and convert a binary file to PEM (`openssl x509 -inform der`, `openssl pkey` or \
             `openssl pkcs12`)",
        )
    };
    Ok(String::from_utf8(bytes).map_err(no_text)?.trim_start_matches('\u{feff}').to_owned())
}

/// Reads a file with a private key. Its group may read it too, as with `fsGroup` in Kubernetes.
///
/// # Errors
/// As [`read`], and if other users have access to it.
pub fn read_private(path: &Path) -> Result<String, SecurityError> {
    let text = read(path)?;
    let mode = fs::metadata(path).map_err(|error| SecurityError::of_file(path, error))?.mode() & 0o777;
    if mode & 0o006 != 0 {
        let why = format!(
            "contains a private key, but all users can access it (mode {mode:o}): run `chmod o-rw` on it, and replace the key if \
             somebody may have read it"
        );
        return Err(SecurityError::of_file(path, why));
    }
    Ok(text)
}

/// Replaces a file atomically and durably, keeping its owner and mode. A new file is accessible only to its owner.
///
/// # Errors
/// If it can't be written.
pub fn write_private(path: &Path, text: &str) -> Result<(), SecurityError> {
    let written = AtomicFile::update_alone(path).and_then(|file| file.commit_with(text.as_bytes()));
    written.map_err(|error| SecurityError::of_file(path, format!("can't be written: {error}")))
}
