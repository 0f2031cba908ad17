//! The commands `backup`, `restore` and `backups` of `vector-node` and `ruvector-sidecar`. They are HTTP clients that work on rows,
//! and a [`kind::Kind`] supplies what differs between the programs. The control node must not depend on this crate.
//!
//! A *target* is a directory or a prefix in a bucket. It holds one backup, or a *series* with a *folder* for each. A collection is
//! read in *pieces*, one for each shard that it had at the start, and stored in immutable *segments* of a bounded size.
//! crates/backup/FORMAT.md defines the files.
//!
//! `vector-node import` and `export` share the [`client`] and the [`progress`] reports.

mod catalog;
pub mod client;
mod cluster;
mod command;
mod folder;
mod inspect;
pub mod kind;
mod manifest;
mod pace;
pub mod progress;
mod restore;
mod save;
mod segment;
mod source;
mod store;

pub use command::{Command, EXIT_CODES, UsageError, run_command, until_signal};
