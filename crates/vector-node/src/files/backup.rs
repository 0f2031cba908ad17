//! The commands `vector-node backup` and `vector-node restore`. docs/operating/operations.md defines the format of a backup: a
//! directory with a [`manifest`], and a [`point_file`] for each collection.
//!
//! A backup has every write that was acknowledged before it began, unless a later write replaced it:
//! - It lists the collections with a linearizable read, and then scrolls each by its id, which is never reused.
//! - A scroll's cursor is a point's id. It names no shard or node, so it stays valid across failovers, moves, splits and resumes.
//! - A page covers a range of ids only as far as every shard has replied for it. An unavailable shard fails the request.
//! - Each reply is a linearizable read of a primary, made after the backup began. A new primary has all acknowledged writes.
//! - A primary rejects a request that was routed with another number of cuts, and the gateway then asks both halves.
//! - A page names the points that no copy has intact. They fail the backup, unless the user accepts their loss.
//!
//! Invariants:
//! - `backup.json` exists only once the backup is complete and synced. Until then, the manifest is `unfinished.json`.
//! - A manifest describes only bytes that are synced. A resume discards any bytes after those.
//! - A restore checks all files and all targets before its first change.
//! - A restore keeps no state. It compares each target with the backup, and continues at the first point that is missing.
//!
//! Caveats: a backup is not a snapshot, so it may have a later write and lack an earlier one, if both came after it began. A
//! restore does not lock its targets against other writers.

mod cluster;
mod directory;
mod manifest;
mod point_file;
pub(super) mod restore;
pub(super) mod save;
mod scroll;
mod target;
#[cfg(test)]
mod tests;
