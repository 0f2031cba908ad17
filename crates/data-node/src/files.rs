//! Reads and replaces a data node's small JSON files, atomically and durably.
//!
//! The first field of each file is the CRC-32 of all bytes after that field. Older builds ignore it, so they
//! can still read the directory's format version. Their own files have no checksum, and are read as they are.

use std::io;
use std::path::{Path, PathBuf};

use ruvector_cluster_protocol::wire::NodeFiles;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::disk::{self, File, Mode, is_eio};

/// The start of a file with a checksum. Eight hexadecimal digits follow.
const CHECKSUM_FIELD: &str = "{\n  \"checksum\": \"";

/// Returns the JSON of `value`, which must be an object with fields, with a checksum.
pub(crate) fn encode_json(value: &impl Serialize) -> io::Result<String> {
    let json = serde_json::to_string_pretty(value)?;
    let fields = json.strip_prefix("{\n").ok_or_else(|| io::Error::other("not an object with fields"))?;
    let rest = format!("\",\n{fields}");
    Ok(format!("{CHECKSUM_FIELD}{:08x}{rest}", crc32fast::hash(rest.as_bytes())))
}

/// Verifies and parses a file's content. Any error is of the kind `InvalidData`.
pub(crate) fn decode_json<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    let checked = bytes.strip_prefix(CHECKSUM_FIELD.as_bytes()).and_then(|rest| rest.split_at_checked(8));
    // Editors add a final newline.
    let checksum = |rest: &[u8]| format!("{:08x}", crc32fast::hash(rest.trim_ascii_end()));
    if checked.is_some_and(|(stored, rest)| stored != checksum(rest).as_bytes()) {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "wrong checksum"));
    }
    serde_json::from_slice(bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

pub(crate) fn read_json<T: DeserializeOwned>(file: &Path) -> io::Result<T> {
    decode_json(&disk::read(file)?)
}

/// Replaces `file` with the JSON of `value`, atomically and durably. Calls for the same file must not overlap, since they share
/// a temporary file.
pub(crate) fn write_json(file: &Path, value: &impl Serialize) -> io::Result<()> {
    let temporary = file.with_extension("new");
    let out = File::open(&temporary, Mode::Truncate)?;
    out.write_at(encode_json(value)?.as_bytes(), 0)?;
    out.sync_all()?;
    disk::rename(&temporary, file)?;
    disk::sync_parent(file)
}

fn spare_of(file: &Path) -> PathBuf {
    file.with_extension("spare")
}

/// Like [`write_json`], with a second copy. That is written first, so it is never older than `file`.
pub(crate) fn write_with_spare(file: &Path, value: &impl Serialize) -> io::Result<()> {
    write_json(&spare_of(file), value)?;
    write_json(file, value)
}

/// Reads what [`write_with_spare`] wrote, from the spare if `file` is damaged or missing. Returns `None` if
/// neither exists.
pub(crate) fn read_with_spare<T: DeserializeOwned>(file: &Path) -> io::Result<Option<T>> {
    let is_missing = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
    let error = match read_json(file) {
        Err(error) if is_missing(&error) || is_damaged(&error) => error,
        // A file that can't be accessed may be intact, and must not be replaced.
        read => return read.map(Some),
    };
    match read_json(&spare_of(file)) {
        Ok(value) => {
            tracing::warn!(file = %file.display(), %error, "the file is damaged or missing, so its spare copy is used");
            Ok(Some(value))
        }
        // An unreadable spare may be intact, so the value is not lost.
        Err(unread) if is_eio(&unread) => Err(unread),
        Err(_) if !is_missing(&error) => Err(error),
        Err(error) if is_missing(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Writes `file` and its spare, unless both hold `value`, and counts damage in `findings`. A failure is only
/// logged, so that a node can start on a full disk.
pub(crate) fn restore_with_spare(file: &Path, value: &impl Serialize, findings: &mut NodeFiles) {
    let (expected, spare) = (encode_json(value).ok().map(String::into_bytes), spare_of(file));
    if [file, &spare].iter().all(|path| disk::read(path).ok() == expected) {
        return;
    }
    let damage = [file, &spare].into_iter().find_map(|path| {
        let error = read_json::<IgnoredAny>(path).err()?;
        // Released builds write no spare.
        let is_lost = path == file && error.kind() == io::ErrorKind::NotFound;
        (is_lost || is_damaged(&error)).then(|| format!("{}: {error}", path.display()))
    });
    // Damage that could not be repaired is found again.
    if let Some(detail) = damage.filter(|_| findings.found_files == findings.repaired_files) {
        tracing::error!(detail, "found a damaged file, which the node will replace; check the disk");
        (findings.found_files, findings.detail) = (findings.found_files + 1, detail);
    }
    match write_with_spare(file, value) {
        Ok(()) => findings.repaired_files = findings.found_files,
        Err(error) => {
            tracing::warn!(file = %file.display(), %error, "cannot restore the file or its spare copy");
        }
    }
}

/// Whether reading a JSON file has failed because of its content, or of a bad sector.
fn is_damaged(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData || is_eio(error)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn no_flipped_bit_or_cut_changes_a_value() {
        let intact = encode_json(&json!({"generation": 12})).unwrap().into_bytes();
        assert_eq!(decode_json::<Value>(&intact).unwrap()["generation"], 12);
        for bit in 0..intact.len() * 8 {
            let mut bytes = intact.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(decode_json::<Value>(&bytes).ok().is_none_or(|read| read["generation"] == 12), "{bit}");
            assert!(decode_json::<Value>(&intact[..bit / 8]).is_err());
        }
    }
}
