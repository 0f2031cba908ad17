//! Writes the file of an export. A regular file is replaced atomically, so a failed export never damages an earlier one. Only its
//! owner can read a new file, and a replaced one keeps its mode.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use tempfile::{NamedTempFile, TempPath};

/// Starts the name of each temporary file. A process that is killed leaves its file behind.
const TEMPORARY_PREFIX: &str = ".vector-node-export-";

/// The destination of an export. Dropping it without [`Output::commit`] removes the temporary file.
pub(super) struct Output {
    file: File,
    /// The temporary file, and the path that it will replace. `None` for stdout, a pipe or a device.
    rename: Option<(TempPath, PathBuf)>,
    compression: Option<Compression>,
}

impl Output {
    /// Opens stdout for `-`. Otherwise creates a temporary file beside `path`. A name that ends in `.gz` enables gzip.
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        let compression =
            path.extension().is_some_and(|end| end.eq_ignore_ascii_case("gz")).then(Compression::fast);
        let direct = |file| Self { file, rename: None, compression };
        if matches!(path.to_str(), Some("-" | "/dev/stdout")) {
            return Ok(direct(io::stdout().as_fd().try_clone_to_owned()?.into()));
        }
        let (target, permissions) = match fs::metadata(path) {
            // Resolve symbolic links, so that the rename replaces the file and not the link.
            Ok(existing) if existing.is_file() => (fs::canonicalize(path)?, Some(existing.permissions())),
            Ok(_) => return File::options().write(true).open(path).map(direct),
            Err(error) if error.kind() == io::ErrorKind::NotFound => (std::path::absolute(path)?, None),
            Err(error) => return Err(error),
        };
        // Otherwise the error for a missing directory would name the temporary file.
        fs::metadata(directory_of(&target))?;
        // A temporary file has the mode 0600.
        let temporary = NamedTempFile::with_prefix_in(TEMPORARY_PREFIX, directory_of(&target))?;
        let (file, temporary) = temporary.into_parts();
        if let Some(permissions) = permissions {
            file.set_permissions(permissions)?;
        }
        Ok(Self { file, rename: Some((temporary, target)), compression })
    }

    /// Appends `lines`. With gzip, each call writes one member. Decoders concatenate the members (RFC 1952, section 2.2).
    pub(super) fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        let Some(compression) = self.compression else { return self.file.write_all(lines) };
        let mut encoder = GzEncoder::new(&self.file, compression);
        encoder.write_all(lines)?;
        encoder.try_finish()
    }

    /// Makes the file durable under its final name.
    pub(super) fn commit(self) -> io::Result<()> {
        let Some((temporary, target)) = self.rename else { return Ok(()) };
        self.file.sync_all()?;
        temporary.persist(&target)?;
        File::open(directory_of(&target))?.sync_all()
    }
}

fn directory_of(absolute: &Path) -> &Path {
    absolute.parent().unwrap_or(absolute)
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn new_export_is_private() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("points.jsonl");
        Output::create(&path).unwrap().commit().unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn only_commit_replaces_the_file_and_it_keeps_link_and_mode() {
        let dir = tempfile::tempdir().unwrap();
        let (file, link) = (dir.path().join("backup"), dir.path().join("latest"));
        fs::write(&file, "old").unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o660)).unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        let written = || {
            let mut output = Output::create(&link).unwrap();
            output.append(b"new").unwrap();
            output
        };
        drop(written());
        assert_eq!(fs::read(&file).unwrap(), b"old");
        written().commit().unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"new");
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o660);
        assert!(link.is_symlink());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "no temporary file remains");
    }

    #[test]
    fn name_that_ends_in_gz_is_gzipped() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup.jsonl.gz");
        let mut output = Output::create(&path).unwrap();
        for lines in ["a\n", "", "b\n"] {
            output.append(lines.as_bytes()).unwrap();
        }
        output.commit().unwrap();
        let decoder = flate2::read::MultiGzDecoder::new(File::open(path).unwrap());
        assert_eq!(io::read_to_string(decoder).unwrap(), "a\nb\n");
    }
}
