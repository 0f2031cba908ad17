//! Finds out whether a copy belongs to a partitioned collection.
//!
//! The data node library passes only a collection's config to a store. But it persists the whole record above the copies'
//! directories, before it creates the first one (docs/reference/protocol.md). The separator never changes.

use std::path::Path;

use serde_json::Value;

/// The record, and its spare.
const FILES: [&str; 2] = ["collection.json", "collection.spare"];

/// Whether the named collection with the row file at `path` has partitions. Blocks.
///
/// An unreadable record gives false. That affects only health, since each request checks the program itself.
pub(super) fn is_partitioned(path: &Path) -> bool {
    let is_collection = |dir: &&Path| dir.parent().is_some_and(|parent| parent.ends_with("collections"));
    let Some(dir) = path.ancestors().find(is_collection) else { return false };
    let read = |name: &str| serde_json::from_slice::<Value>(&std::fs::read(dir.join(name)).ok()?).ok();
    FILES.into_iter().find_map(read).is_some_and(|record| record["partition_separator"].is_string())
}
