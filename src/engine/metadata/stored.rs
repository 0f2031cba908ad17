//! The stored forms of commands and rows, including those that only older releases wrote.
//!
//! A control node replays its log and loads its rows after every upgrade, and shares both with nodes of the last release. So these
//! forms never change, while the types in memory may. No other module knows an old format.

pub(super) mod combined;
mod entry;
mod extension;
pub(super) mod logged;
pub(super) mod node;
pub(super) mod outdated;
pub(super) mod part;
pub(super) mod replayed;
pub(super) mod settings;
mod since;
mod tagged;
pub(crate) mod versions;
