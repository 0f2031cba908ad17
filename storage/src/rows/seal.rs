//! The *seal* is a checksum over the names and contents of sled's files, in the file `rows/seal`. A graceful stop syncs the files
//! and writes it, and opening them removes it. If it matches, the files are exactly as sled closed them, even after a reboot.
//!
//! The seal needs no atomic write or durable removal: a torn or outdated one does not match, which only costs a rebuild.

use std::fs::{self, File};
use std::hash::Hasher;
use std::io::{self, ErrorKind, Read, Write};

use twox_hash::XxHash64;

use super::folder::Folder;
use super::progress::Progress;

const CHUNK_BYTES: usize = 256 << 10;

pub(super) enum Seal {
    Intact,
    /// The files or the seal have changed, or can't be read.
    Broken,
    Missing,
}

/// Syncs and seals the files, which must be closed.
pub(super) fn write(folder: &Folder, progress: &Progress) -> io::Result<()> {
    for path in folder.files()? {
        File::open(path)?.sync_all()?;
        progress.step()?;
    }
    let checksum = checksum(folder, || progress.step())?;
    let mut seal = File::create(folder.seal_path())?;
    if let Err(error) = seal.write_all(checksum.as_bytes()).and_then(|()| seal.sync_all()) {
        // A full disk leaves an empty seal, which the next start would report as damage.
        return fs::remove_file(folder.seal_path()).and(Err(error));
    }
    for dir in folder.directories().into_iter().chain([folder.path.join("..")]) {
        progress.step()?;
        File::open(dir)?.sync_all()?;
    }
    Ok(())
}

/// Compares the files with their seal, without opening sled.
pub(super) fn check(folder: &Folder) -> Seal {
    match fs::read_to_string(folder.seal_path()) {
        Ok(sealed) if checksum(folder, || Ok(())).is_ok_and(|found| found == sealed) => Seal::Intact,
        Err(error) if error.kind() == ErrorKind::NotFound => Seal::Missing,
        Ok(_) | Err(_) => Seal::Broken,
    }
}

fn checksum(folder: &Folder, after_chunk: impl Fn() -> io::Result<()>) -> io::Result<String> {
    let (mut hash, mut chunk) = (XxHash64::with_seed(0), vec![0; CHUNK_BYTES]);
    for path in folder.files()? {
        let mut file = File::open(&path)?;
        // Only the name, so that the data directory can be moved.
        hash.write(path.file_name().unwrap_or_default().as_encoded_bytes());
        hash.write(&file.metadata()?.len().to_be_bytes());
        while let read @ 1.. = file.read(&mut chunk)? {
            hash.write(&chunk[..read]);
            after_chunk()?;
        }
    }
    Ok(format!("xxh64 {:016x}\n", hash.finish()))
}
