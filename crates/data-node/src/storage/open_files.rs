//! Raises a data node's limit on open files. This module also checks whether the node has enough free file descriptors for
//! another copy, with some to spare. Each copy needs several descriptors, and each connection needs one.

use std::fs::File;
use std::io;
use std::sync::{Mutex, PoisonError};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// A limit below this is logged as low, since connections alone may reach it.
const FEW: u64 = 4_096;
/// File descriptors that must remain free after a copy is created, for connections and for files that replace others.
const SPARE: usize = 32;
/// What operators can do about a low limit.
const REMEDY: &str =
    "raise the hard limit with ulimit -n, systemd's LimitNOFILE= or Docker's --ulimit nofile=";

/// Raises the soft limit on open files to the hard limit, since the usual soft limit is too low for servers. Returns the limit,
/// or `None` if it is unlimited. Logs a warning if the limit is low.
pub fn raise_open_files() -> Option<u64> {
    let allowed = getrlimit(Resource::Nofile).maximum;
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: allowed, maximum: allowed }) {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
    let limit = getrlimit(Resource::Nofile).current;
    if let Some(limit) = limit.filter(|limit| *limit < FEW) {
        tracing::warn!(
            limit,
            "the limit of open files is low, and every connection and shard copy counts against it: {REMEDY}"
        );
    }
    limit
}

/// Checks that enough file descriptors remain after opening a new copy's database. If several copies are created concurrently,
/// the last check accounts for all of them.
///
/// # Errors
/// The system's error if too few files can be opened. The copy must not be created then.
pub(crate) fn check_spare_descriptors() -> io::Result<()> {
    // One check at a time, since each opens files itself.
    static CHECKING: Mutex<()> = Mutex::new(());
    let _checking = CHECKING.lock().unwrap_or_else(PoisonError::into_inner);
    let opened: io::Result<Vec<File>> = (0..SPARE).map(|_| File::open("/dev/null")).collect();
    opened.map(drop).inspect_err(|error| {
        let limit = getrlimit(Resource::Nofile).current;
        tracing::error!(%error, limit, "the limit of open files is reached, so this node cannot create more shard copies: {REMEDY}");
    })
}
