//! Persists what a data node knows about its cluster. This data is needed if the control nodes are replaced, or are restored from
//! a backup. The data has four parts:
//!
//! - The control nodes' addresses, as the data node has discovered them. After a restart, the data node also tries these
//!   addresses, because the control nodes in its configuration may be gone.
//! - The node's *peers*: the other data nodes with which it has shared a shard. A restored cluster reads this list to learn which
//!   nodes joined after the backup was taken.
//! - The highest epoch in the node's assignments. From this epoch, a restored cluster learns which epochs are already used. The
//!   stored epoch is updated only after the large jump in epochs that a restore causes. The small rise at a failover is not
//!   stored, and so needs no extra fsync.
//! - The operator's decisions that a backup may lack: the edits of this node's labels, and the purges that it has carried out.
//!
//! Invariant: a new peer is persisted before any assignment that names the peer takes effect. So the peer's name is on disk
//! before this node can send a write to that peer. Other assignments wait for no write, since a lease waits for them.
//!
//! Caveat: if this data can't be written to disk, the node logs the error and continues. Otherwise a node with a full disk could
//! not apply the assignments that remove its copies. For the same reason, it does not wait for a stalled disk.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, MutexGuard, PoisonError};

use ruvector_cluster_protocol::control::ControlClient;
use ruvector_cluster_protocol::ids::{CollectionId, Epoch, NodeId, Revision};
use ruvector_cluster_protocol::wire::{EditedLabels, Lineage, NodeHistory, StoredCollection};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, Notify};
use tokio::task::JoinHandle;

use super::AssignmentUpdate;
use super::disk_health::DiskHealth;
use crate::files::{read_json, write_json};

const FILE: &str = "cluster.json";

/// Only a restore raises epochs by this much. Storing each epoch would add an fsync to every failover.
pub(crate) const EPOCH_JUMP: u64 = 1 << 31;

/// As many purges as the control nodes retain.
const MAX_PURGES: usize = 1_000;

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Stored {
    cluster_id: Option<String>,
    /// The configured control nodes. If the operator configures different ones, `control_nodes` is ignored.
    seeds: Vec<String>,
    control_nodes: Vec<String>,
    epoch: Epoch,
    peers: BTreeMap<NodeId, Revision>,
    edited_labels: Option<EditedLabels>,
    /// Oldest first.
    purged: Vec<StoredCollection>,
}

/// One data node's record of its cluster. Without a directory, it lasts only as long as the process.
#[derive(Default)]
pub(super) struct Memory {
    file: Option<PathBuf>,
    disk: Arc<DiskHealth>,
    state: std::sync::Mutex<State>,
    writer: Mutex<Writer>,
    /// Wakes the task that persists the labels.
    labels_changed: Notify,
}

#[derive(Default)]
struct State {
    stored: Stored,
    /// The peers in the last assignments.
    assigned_with: BTreeSet<NodeId>,
    /// Counts the changes of `stored`.
    version: u64,
    /// The last version that assignments and purges wait for.
    required: u64,
    /// The version on disk.
    saved: u64,
}

impl State {
    fn on_required_change(&mut self) {
        self.version += 1;
        self.required = self.version;
    }
}

#[derive(Default)]
struct Writer {
    /// The write in flight, which returns its version. It outlasts a session and a stall, and no other starts before its end.
    writing: Option<JoinHandle<io::Result<u64>>>,
    /// The last write failed, which was logged.
    is_failing: bool,
}

/// Passes the control nodes that are stored in `dir` to `control`, for requests that precede the agent. Blocks.
pub(crate) fn recall_control_nodes(dir: &Path, control: &ControlClient) {
    read_json::<Stored>(&dir.join(FILE)).unwrap_or_default().inform(control);
}

/// Like [`Memory::note_purges`], for the purges that precede the agent. Blocks.
pub(crate) fn remember_purges(
    dir: &Path,
    held: &[StoredCollection],
    purged: &[CollectionId],
) -> io::Result<()> {
    let file = dir.join(FILE);
    let mut stored = match read_json(&file) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData) => {
            Stored::default()
        }
        read => read?,
    };
    if stored.add_purges(held, purged) { write_json(&file, &stored) } else { Ok(()) }
}

impl Stored {
    /// Returns whether any is new. Without `created`, a collection could be mistaken for another one with the same id.
    fn add_purges(&mut self, held: &[StoredCollection], purged: &[CollectionId]) -> bool {
        let is_new = |one: &StoredCollection| {
            purged.contains(&one.id) && one.created.is_some() && !self.purged.contains(one)
        };
        let new: Vec<_> = held.iter().copied().filter(is_new).collect();
        self.purged.extend(&new);
        self.purged.drain(..self.purged.len().saturating_sub(MAX_PURGES));
        !new.is_empty()
    }

    fn inform(&self, control: &ControlClient) {
        if self.seeds == control.seeds() && control.members().is_empty() {
            control.set_members(&self.control_nodes);
        }
    }
}

impl Memory {
    /// Reads the file in `dir`, and passes the control nodes in it to `control`. Blocks.
    pub(super) fn open(dir: &Path, control: &ControlClient) -> Self {
        let file = dir.join(FILE);
        let stored = read_json(&file).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(file = %file.display(), %error, "cannot read this node's list of known control nodes and data nodes; the file will be overwritten");
            }
            Stored::default()
        });
        stored.inform(control);
        Self { file: Some(file), state: State { stored, ..State::default() }.into(), ..Self::default() }
    }

    /// Makes writes stop waiting when `disk` stalls.
    pub(super) fn on(self, disk: Arc<DiskHealth>) -> Self {
        Self { disk, ..self }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the history for a restored cluster, without the generation.
    pub(super) fn history(&self) -> NodeHistory {
        let stored = self.state().stored.clone();
        let mut history = NodeHistory::default();
        history.cluster_id = stored.cluster_id;
        history.epoch = stored.epoch;
        history.peers = stored.peers;
        history.edited_labels = stored.edited_labels;
        history
    }

    /// Replaces the operator's labels. The next write persists them.
    pub(super) fn set_labels(&self, labels: Option<EditedLabels>) {
        let mut state = self.state();
        if state.stored.edited_labels != labels {
            state.stored.edited_labels = labels;
            state.version += 1;
            self.labels_changed.notify_one();
        }
    }

    /// Waits until the labels have changed since the previous call.
    pub(super) async fn labels_changed(&self) {
        self.labels_changed.notified().await;
    }

    pub(super) fn purges(&self) -> Vec<StoredCollection> {
        self.state().stored.purged.clone()
    }

    /// Stores which of the `held` collections were `purged`. Call this before their files are deleted.
    pub(super) async fn note_purges(&self, held: &[StoredCollection], purged: &[CollectionId]) {
        let required = {
            let mut state = self.state();
            if state.stored.add_purges(held, purged) {
                state.on_required_change();
            }
            state.required
        };
        self.save_upto(required).await;
    }

    /// Records the cluster that the node has registered with. Clears the history on joining a different cluster that was never
    /// restored.
    pub(super) fn note_cluster(&self, cluster_id: &str, generation: u64) {
        let mut state = self.state();
        state.assigned_with.clear();
        if state.stored.cluster_id.as_deref() != Some(cluster_id) {
            let is_unrelated = |former: &str| Lineage::of(former).origin != Lineage::of(cluster_id).origin;
            if state.stored.cluster_id.as_deref().is_some_and(is_unrelated) {
                state.stored.purged.clear();
                state.stored.edited_labels = None;
            }
            if generation <= 1 {
                state.stored.epoch = Epoch::default();
                state.stored.peers.clear();
            }
            state.stored.cluster_id = Some(cluster_id.to_owned());
            state.on_required_change();
        }
    }

    /// Stores the peers and the epochs of assignments that are about to be installed.
    pub(super) async fn note_assignments(&self, own: &NodeId, update: &AssignmentUpdate) {
        let required = self.record_assignments(own, update);
        self.save_upto(required).await;
    }

    /// Returns the version that must be on disk before the assignments take effect.
    fn record_assignments(&self, own: &NodeId, update: &AssignmentUpdate) -> u64 {
        let copies = update.all.values().flat_map(|assignment| &assignment.copies);
        let peers: BTreeSet<&NodeId> = copies.map(|copy| &copy.node).filter(|node| *node != own).collect();
        let epoch = update.all.values().map(|assignment| assignment.epoch).max().unwrap_or_default();
        let mut state = self.state();
        for peer in &peers {
            if !state.assigned_with.contains(*peer) {
                state.stored.peers.insert((*peer).clone(), update.revision);
                state.on_required_change();
            }
        }
        state.assigned_with = peers.into_iter().cloned().collect();
        let stored = &mut state.stored;
        while stored.peers.len() > NodeHistory::MAX_PEERS {
            let oldest =
                stored.peers.iter().min_by_key(|(_, revision)| **revision).map(|(peer, _)| peer.clone());
            stored.peers.retain(|peer, _| Some(peer) != oldest.as_ref());
        }
        if epoch.0 > stored.epoch.0.saturating_add(EPOCH_JUMP) {
            stored.epoch = epoch;
            state.on_required_change();
        }
        state.required
    }

    /// Stores the control nodes that `control` knows, and whatever else is not on disk yet.
    pub(super) async fn note_control_nodes(&self, control: &ControlClient) {
        let seeds = control.seeds();
        let members = control.members();
        let version = {
            let mut state = self.state();
            if seeds != state.stored.seeds || members != state.stored.control_nodes {
                state.stored.seeds = seeds;
                state.stored.control_nodes = members;
                state.version += 1;
            }
            state.version
        };
        self.save_upto(version).await;
    }

    /// Returns once `version` is on disk, a write has failed, or the disk has stalled.
    async fn save_upto(&self, version: u64) {
        let Some(file) = &self.file else { return };
        // This comes before the lock, which is held during writes that this caller doesn't need.
        if self.state().saved >= version {
            return;
        }
        let mut writer = self.writer.lock().await;
        while self.state().saved < version {
            let writing = writer.writing.get_or_insert_with(|| self.begin_write(file.clone()));
            let Some(written) = self.disk.unless_stalled(writing).await else { return };
            writer.writing = None;
            match written.unwrap_or_else(|error| Err(io::Error::other(error))) {
                Ok(saved) => {
                    writer.is_failing = false;
                    self.state().saved = saved;
                }
                Err(error) => {
                    if !std::mem::replace(&mut writer.is_failing, true) {
                        tracing::warn!(file = %file.display(), %error, "cannot write this node's list of known control nodes and data nodes, retrying");
                    }
                    return;
                }
            }
        }
    }

    fn begin_write(&self, file: PathBuf) -> JoinHandle<io::Result<u64>> {
        let state = self.state();
        let stored = state.stored.clone();
        let version = state.version;
        tokio::task::spawn_blocking(move || write_json(&file, &stored).map(|()| version))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Arc;

    use futures::FutureExt;
    use ruvector_cluster_protocol::control::ControlOptions;
    use ruvector_cluster_protocol::ids::{Incarnation, ShardId};
    use ruvector_cluster_protocol::wire::{Assignment, CopyInfo, Role};

    use super::*;

    fn client(seed: &str) -> ControlClient {
        ControlClient::new(ControlOptions::new(vec![seed.to_owned()])).unwrap()
    }

    fn update(revision: u64, epoch: u64, nodes: &[&str]) -> AssignmentUpdate {
        let copy = |node: &&str| CopyInfo {
            node: node.parse().unwrap(),
            addr: "127.0.0.1:1".to_owned(),
            incarnation: Incarnation(1),
            role: Role::Replica,
            down: false,
        };
        let assignment = Assignment {
            shard: ShardId(0),
            epoch: Epoch(epoch),
            founding: false,
            role: Role::Replica,
            in_sync_version: 1,
            min_in_sync: None,
            complete: None,
            in_sync: Vec::new(),
            copies: nodes.iter().map(copy).collect(),
            migration: None,
        };
        let all = Arc::new(BTreeMap::from([(ShardId(0), assignment)]));
        AssignmentUpdate { revision: Revision(revision), all, changed: Vec::new(), removed: Vec::new() }
    }

    #[tokio::test]
    async fn learned_control_nodes_survive_a_restart_unless_the_seeds_change() {
        let (dir, control) = (tempfile::tempdir().unwrap(), client("127.0.0.1:1"));
        let memory = Memory::open(dir.path(), &control);
        control.set_members(&["http://127.0.0.1:2".to_owned()]);
        memory.note_control_nodes(&control).await;
        for (seed, members) in [("127.0.0.1:1", vec!["http://127.0.0.1:2"]), ("127.0.0.1:3", vec![])] {
            let control = client(seed);
            Memory::open(dir.path(), &control);
            assert_eq!(control.members(), members);
        }
    }

    #[tokio::test]
    async fn former_peers_and_epoch_jumps_survive_a_restart_and_a_restore() {
        let (dir, control, own) =
            (tempfile::tempdir().unwrap(), client("127.0.0.1:1"), "d0".parse().unwrap());
        let memory = Memory::open(dir.path(), &control);
        memory.note_cluster("c1", 1);
        memory.note_assignments(&own, &update(5, 1, &["d0", "d1"])).await;
        memory.note_assignments(&own, &update(9, 1 << 40, &["d0", "d1", "d2"])).await;
        memory.note_assignments(&own, &update(12, (1 << 40) + 1, &["d0"])).await;

        let memory = Memory::open(dir.path(), &control);
        memory.note_cluster("c1-r7-0", 2);
        let history = memory.history();
        let peers: Vec<_> =
            history.peers.iter().map(|(node, revision)| (node.as_str(), revision.0)).collect();
        assert_eq!((peers, history.epoch), (vec![("d1", 5), ("d2", 9)], Epoch(1 << 40)));
        memory.note_cluster("another", 1);
        assert!(memory.history().peers.is_empty());
    }

    #[tokio::test]
    async fn labels_and_purges_survive_a_restart_and_a_restore_but_reach_no_other_cluster() {
        let (dir, control) = (tempfile::tempdir().unwrap(), client("127.0.0.1:1"));
        let held = [(2, Some(5)), (4, Some(6)), (6, None), (8, Some(7))]
            .map(|(id, created)| StoredCollection::new(CollectionId(id), created.map(Revision)));
        let memory = Memory::open(dir.path(), &control);
        memory.note_cluster("c1", 1);
        memory.set_labels(Some(EditedLabels::default()));
        memory.note_purges(&held, &[CollectionId(2)]).await;
        remember_purges(dir.path(), &held, &[2, 4, 6].map(CollectionId)).unwrap();

        let memory = Memory::open(dir.path(), &control);
        memory.note_cluster(&Lineage::of("c1").restored_id(7, 0), 2);
        assert_eq!(memory.purges(), held[..2]);
        assert!(memory.history().edited_labels.is_some());
        memory.note_cluster(&Lineage::of("c2").restored_id(9, 0), 2);
        assert!(memory.purges().is_empty() && memory.history().edited_labels.is_none());
    }

    #[tokio::test]
    async fn only_assignments_with_a_new_peer_wait_for_a_slow_write_of_labels() {
        let dir = tempfile::tempdir().unwrap();
        let own = "d0".parse().unwrap();
        let memory = Memory::open(dir.path(), &client("127.0.0.1:1"));
        memory.note_assignments(&own, &update(5, 1, &["d0", "d1"])).await;
        memory.set_labels(Some(EditedLabels::default()));
        let _slow_write = memory.writer.lock().await;
        assert!(memory.note_assignments(&own, &update(6, 2, &["d0", "d1"])).now_or_never().is_some());
        assert!(memory.note_assignments(&own, &update(7, 2, &["d0", "d2"])).now_or_never().is_none());
        // The node tries again after it has dropped that attempt.
        assert!(memory.note_assignments(&own, &update(7, 2, &["d0", "d2"])).now_or_never().is_none());
    }

    #[tokio::test]
    async fn damaged_file_is_replaced() {
        let (dir, control) = (tempfile::tempdir().unwrap(), client("127.0.0.1:1"));
        fs::write(dir.path().join(FILE), "{").unwrap();
        Memory::open(dir.path(), &control).note_control_nodes(&control).await;
        assert!(fs::read_to_string(dir.path().join(FILE)).unwrap().contains("127.0.0.1:1"));
    }
}
