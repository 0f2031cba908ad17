//! Decides whether a control node enforces access control. The decision is safe even while the node's copy of the replicated
//! state is stale.
//!
//! The replicated state says whether access control is enforced. But a node starts with an old state or with none, and may replay
//! log entries that predate enforcement. To avoid being unprotected during that time, the node keeps a marker file in its data
//! directory. While the marker exists, the node enforces access control, and refuses to start without security.
//!
//! - The node creates the marker when it first starts with security and an empty data directory.
//! - The node also creates the marker when the replicated state says that enforcement is on.
//! - The node removes the marker only after a linearizable read has shown that enforcement is off.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ruvector_cluster_protocol::clock::{Clock, SystemClock};
use ruvector_cluster_protocol::recurring::Recurring;
use ruvector_cluster_raft::Node;
use ruvector_cluster_security::{SecurityError, check_label};
use ruvector_cluster_storage::OpenMode;
use ruvector_cluster_storage::{Disk, OpenError, Storage};
use tokio::sync::watch;

use super::Security;
use crate::engine::metadata::Metadata;

const FILE: &str = "security-enforced";
/// The polling interval for the state. A stream ends within this time after its token is revoked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The marker file.
pub(crate) struct Marker {
    disk: Arc<dyn Disk>,
    pub(crate) is_set: bool,
}

impl Marker {
    /// Looks up the marker. In a directory that belongs to no cluster yet, sets it if and only if the node has `security`.
    pub(crate) async fn open(storage: &Storage, security: Option<&Security>) -> Result<Self, OpenError> {
        let disk = storage.disk.clone();
        let failed =
            |source| OpenError::Io { doing: "record security in", dir: storage.disk.describe(""), source };
        let is_set = disk.list().await.map_err(failed)?.iter().any(|name| name == FILE);
        let mut marker = Self { disk, is_set };
        if storage.identity.get().cluster_id.is_none() {
            marker.set(security.is_some()).await.map_err(failed)?;
        }
        Ok(marker)
    }

    /// Sets the marker in a directory that no node has open.
    pub(crate) async fn create(disk: Arc<dyn Disk>) -> io::Result<()> {
        Self { disk, is_set: false }.set(true).await
    }

    async fn set(&mut self, is_set: bool) -> io::Result<()> {
        match (self.is_set, is_set) {
            (false, true) => drop(self.disk.open(FILE, OpenMode::Create).await?),
            (true, false) => self.disk.remove(FILE).await?,
            (false, false) | (true, true) => return Ok(()),
        }
        self.is_set = is_set;
        self.disk.sync_dir().await
    }
}

/// Returns the error for a node that has no security although its cluster enforces security.
pub(crate) fn required() -> SecurityError {
    SecurityError::new(
        "this node's cluster enforces security: start the node with --security-dir, or with --trust, --ca-file, --cert-file \
         and --key-file; to disable security, run `ruvector-cluster security enforce --off` while the node is running with those \
         options",
    )
}

/// Checks whether a node with this `security` may serve a cluster with `state`. Runs at startup and again for each request, since
/// the state may be stale at startup.
pub(crate) fn check(security: Option<&Security>, state: &Metadata) -> Result<(), SecurityError> {
    let committed = state.security();
    let Some(security) = security else {
        return if committed.is_enforced() { Err(required()) } else { Ok(()) };
    };
    // Without enforcement, a cluster may return to a built-in CA.
    if let Some(trust) = committed.trust()
        && trust.is_domain()
        && committed.is_enforced()
        && !security.has_certificates()
    {
        return Err(SecurityError::new(format!(
            "this node's cluster uses an external CA: start the node with --trust {trust}, --ca-file, --cert-file and --key-file"
        )));
    }
    let Some(dir) = security.dir() else { return Ok(()) };
    let authority = &dir.authority;
    let is_of_cluster = [committed.trust(), committed.previous_trust()].contains(&Some(authority.trust()));
    if is_of_cluster && authority.stage().generation < committed.oldest_ca() {
        return Err(SecurityError::new(format!(
            "this node's --security-dir has CA {}, which a rotation has replaced with CA {}: give the node the up-to-date \
             security directory",
            authority.stage(),
            committed.oldest_ca()
        )));
    }
    Ok(())
}

/// Checks that an external CA could name the control nodes `members` and all data nodes, unless the cluster has one already.
pub(crate) fn check_ids(state: &Metadata, members: &[String]) -> Result<(), SecurityError> {
    if !state.security().phase().is_built_in() {
        return Ok(());
    }
    let mut ids = members.iter().map(String::as_str).chain(state.nodes().map(|node| node.id.as_str()));
    ids.try_for_each(check_label).map_err(|why| {
        SecurityError::new(format!(
            "{why}: run without --trust until that node is replaced by one with another id"
        ))
    })
}

/// Returns the task that keeps the roster and marker in sync with the state. The task never ends.
pub(crate) fn begin(
    security: Arc<Security>,
    mut marker: Marker,
    node: Node,
    state: watch::Receiver<Arc<Metadata>>,
) -> impl Future<Output = ()> {
    let published = move || state.borrow().clone();
    security.is_strict.store(marker.is_set || published().awaits_security(), Ordering::Release);
    security.roster(&published());
    async move {
        let (unsaved, foreign) = (Recurring::default(), Recurring::default());
        let is_relaxed = || published().founded().is_some() && !published().security().is_enforced();
        loop {
            let may_relax = !marker.is_set || (is_relaxed() && node.read_index().await.is_ok());
            let is_strict = !may_relax || must_enforce(&published());
            if let Err(error) = marker.set(is_strict).await
                && unsaved.came(SystemClock.boot_ms()).is_some()
            {
                tracing::error!(%error, file = FILE, "cannot record whether security is enforced; retrying");
            }
            security.is_strict.store(is_strict, Ordering::Release);
            security.roster(&published());
            let unfit = check(Some(&security), &published())
                .err()
                .map(|why| format!("this node rejects all requests, because {why}"));
            // As the leader, this node would renew no leases and declare all data nodes down.
            if unfit.is_some()
                && node.leads()
                && let Err(error) = node.transfer(None).await
            {
                tracing::debug!(%error, "cannot transfer leadership; retrying");
            }
            if let Some(fault) = unfit.or_else(|| security.trust_mismatch(&published()))
                && foreign.came(SystemClock.boot_ms()).is_some()
            {
                tracing::error!("{fault}");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns whether the state requires enforcement. A restored cluster is strict until that is decided, since enforcement may have
/// begun after its backup.
fn must_enforce(state: &Metadata) -> bool {
    state.security().is_enforced() || state.awaits_security()
}
