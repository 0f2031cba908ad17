//! Keeps a data node's copies in its data directory. This layer knows nothing of other nodes or of clients.
//!
//! [`dir`] opens the directory, and [`collections`] tracks the collections in it. [`journaled`] stores one copy.
//! [`node_store`] offers them all to the tasks that run replication. [`disk_watch`] measures how long the disk takes.

pub(crate) mod collections;
pub(crate) mod dir;
mod dir_lock;
pub(crate) mod disk_watch;
pub(crate) mod journaled;
pub(crate) mod node_store;
pub(crate) mod open_files;
pub(crate) mod search_fault;
mod search_meter;
