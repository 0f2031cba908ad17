//! Whether a control node enforces security, also while its state is behind.
//!
//! The switch is replicated, but a node that starts has an old state or none, and replays the time before the switch. So it keeps a
//! marker file in its data directory: from its first start with an empty directory, and from when it sees security enforced. With the
//! marker it is strict, and does not start without a security directory. The marker goes only after a linearizable read has shown
//! that security is not enforced.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ruvector_cluster_client::clock::{Clock, SystemClock};
use ruvector_cluster_client::recurring::Recurring;
use ruvector_cluster_client::security::SecurityError;
use ruvector_cluster_raft::Node;
use ruvector_cluster_storage::disk::OpenMode;
use ruvector_cluster_storage::{Disk, OpenError, Storage};
use tokio::sync::watch;

use super::Security;
use crate::metadata::{Command, Envelope, KNOWS_SECURITY, Metadata, SecurityChange};
use crate::proposer;

const FILE: &str = "security-enforced";
/// Between two looks at the state. Streams end within this time after their token was revoked.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The marker file.
pub(crate) struct Marker {
    disk: Arc<dyn Disk>,
    pub(crate) is_set: bool,
}

impl Marker {
    /// Finds it. A directory that belongs to no cluster yet has it exactly if the node has `security`.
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

/// The error of a node without a security directory whose cluster enforces security.
pub(crate) fn required() -> SecurityError {
    SecurityError::new(
        "its cluster enforces security: start it with --security-dir; to do without, run `ruvector-cluster security enforce --off` \
         while it runs with one",
    )
}

/// Whether a node with this security, or with none, may serve a cluster that has `state`. Checked at its start, and for each
/// request, since the state may have been behind then.
pub(crate) fn check(security: Option<&Security>, state: &Metadata) -> Result<(), SecurityError> {
    let held = state.security();
    let Some(security) = security else { return if held.is_enforced() { Err(required()) } else { Ok(()) } };
    let authority = &security.dir().authority;
    if authority.stage().generation < held.oldest_ca() && held.trust() == Some(authority.trust()) {
        return Err(SecurityError::new(format!(
            "its --security-dir has CA {}, which a rotation has replaced by CA {}: give it the present directory",
            authority.stage(),
            held.oldest_ca()
        )));
    }
    Ok(())
}

/// Returns the task that keeps roster and marker in step with the state, and takes the security directory into it. It never ends.
pub(crate) fn begin(
    security: Arc<Security>,
    mut marker: Marker,
    node: Node,
    state: watch::Receiver<Arc<Metadata>>,
) -> impl Future<Output = ()> {
    security.is_strict.store(marker.is_set, Ordering::Release);
    let published = move || state.borrow().clone();
    security.roster(&published());
    async move {
        let (unsaved, foreign) = (Recurring::default(), Recurring::default());
        let is_relaxed = || published().founded().is_some() && !published().security().is_enforced();
        loop {
            let may_relax = !marker.is_set || (is_relaxed() && node.read_index().await.is_ok());
            let is_strict = published().security().is_enforced() || !may_relax;
            if let Err(error) = marker.set(is_strict).await
                && unsaved.came(SystemClock.boot_ms()).is_some()
            {
                tracing::error!(%error, file = FILE, "whether security is enforced can't be recorded, trying again");
            }
            security.is_strict.store(is_strict, Ordering::Release);
            security.roster(&published());
            let unfit = check(Some(&security), &published())
                .err()
                .map(|why| format!("this node answers nobody, since {why}"));
            // As the leader it would renew no lease, and declare all data nodes down.
            if unfit.is_some()
                && node.leads()
                && let Err(error) = node.transfer(None).await
            {
                tracing::debug!(%error, "handing over is repeated");
            }
            if let Some(fault) = unfit.or_else(|| security.other_trust(&published()))
                && foreign.came(SystemClock.boot_ms()).is_some()
            {
                tracing::error!("{fault}");
            }
            propose_due(&security, &node, &published()).await;
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

/// What the state has to learn from the leader's directory.
fn due_change(security: &Security, state: &Metadata) -> Option<SecurityChange> {
    let (authority, held) = (&security.dir().authority, state.security());
    if held.trust() != Some(authority.trust()) {
        let is_due = !held.is_enforced() && state.command_version() >= KNOWS_SECURITY;
        return is_due.then(|| SecurityChange::Begin(security.first_tokens()));
    }
    let stage = authority.stage();
    (stage.finished && stage.generation > held.oldest_ca())
        .then_some(SecurityChange::RetireBefore(stage.generation))
}

async fn propose_due(security: &Security, node: &Node, state: &Metadata) {
    let Some(leadership) = node.leadership().borrow().mine else { return };
    let Some(command) = due_change(security, state).map(|change| Command::Secure { change }) else { return };
    let envelope = Envelope::new(format!("control:{}", node.name()), None, command);
    if let Err(error) = proposer::propose_fenced(node, leadership, &envelope).await {
        tracing::debug!(%error, "taking in the security directory is repeated");
    }
}
