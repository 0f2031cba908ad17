//! Replaces a data node's small JSON files atomically and durably. This module also fsyncs directories.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use serde::Serialize;

/// Replaces `file` with the JSON of `value`, atomically and durably. Calls for the same file must not overlap, since they share
/// a temporary file.
pub(crate) fn write_json(file: &Path, value: &impl Serialize) -> io::Result<()> {
    let temporary = file.with_extension("new");
    let mut out = File::create(&temporary)?;
    out.write_all(&serde_json::to_vec_pretty(value)?)?;
    out.sync_all()?;
    fs::rename(&temporary, file)?;
    sync_parent(file)
}

/// Makes the entries of `path`'s directory durable.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}
