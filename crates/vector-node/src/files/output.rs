//! Writes the file of an export. A regular file is replaced atomically, so a failed export never damages an earlier one. Only its
//! owner can read a new file, and a replaced one keeps its owner and mode.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::Path;

use flate2::Compression;
use flate2::write::GzEncoder;
use ruvector_cluster_security::unstable::AtomicFile;

/// The destination of an export. Dropping it without [`Output::commit`] leaves an existing file untouched.
pub(super) struct Output {
    destination: Destination,
    compression: Option<Compression>,
}

enum Destination {
    File(AtomicFile),
    /// Stdout, a pipe or a device.
    Stream(File),
}

impl Output {
    /// Opens stdout for `-`. A name that ends in `.gz` enables gzip.
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        let compression =
            path.extension().is_some_and(|end| end.eq_ignore_ascii_case("gz")).then(Compression::fast);
        let destination = if matches!(path.to_str(), Some("-" | "/dev/stdout")) {
            Destination::Stream(io::stdout().as_fd().try_clone_to_owned()?.into())
        } else if path.try_exists()? && !fs::metadata(path)?.is_file() {
            Destination::Stream(File::options().write(true).open(path)?)
        } else {
            Destination::File(AtomicFile::update(path)?)
        };
        Ok(Self { destination, compression })
    }

    /// Appends `lines`. With gzip, each call writes one member. Decoders concatenate the members (RFC 1952, section 2.2).
    pub(super) fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        let writer: &mut dyn Write = match &mut self.destination {
            Destination::File(file) => file,
            Destination::Stream(stream) => stream,
        };
        let Some(compression) = self.compression else { return writer.write_all(lines) };
        let mut encoder = GzEncoder::new(writer, compression);
        encoder.write_all(lines)?;
        encoder.try_finish()
    }

    /// Makes the file durable under its final name.
    pub(super) fn commit(self) -> io::Result<()> {
        match self.destination {
            Destination::File(file) => file.commit(),
            Destination::Stream(_) => Ok(()),
        }
    }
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
