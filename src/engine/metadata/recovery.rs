//! Lets a restored cluster record what happened after its backup was taken. This module defines the necessary commands and state.
//!
//! The backup has no record of data nodes that joined later, of credentials that were revoked later, or of other restores that
//! happened in the meantime. The data nodes remember these things, and report them. A false report grants no access, because a
//! report can have only four effects:
//!
//! - It can raise a number that the cluster must not reuse, such as the generation or an epoch.
//! - It can make the cluster wait for an additional data node before serving again.
//! - It can revoke a credential.
//! - It can change the node's own labels, except those that were edited since the restore.

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_protocol::ids::{Epoch, NodeId, Position, Revision, ShardId};
use ruvector_cluster_protocol::wire::security::Digest;
use ruvector_cluster_protocol::wire::{HeldShard, Lineage, NodeHistory};
use serde::{Deserialize, Serialize};

use super::security::FirstTokens;
use super::state::{Metadata, Restored};
use super::versions::KNOWS_RECOVERY;

/// A command of a restored cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum RecoveryCommand {
    /// Raises the generation to this one, if it is lower.
    RaiseGeneration(u64),
    /// An earlier cluster has assigned this epoch. The resume begins far above it.
    EpochSeen(Epoch),
    /// An operator declares the cluster with this id a predecessor. Its data nodes and clients are accepted.
    Adopt(String),
    /// These data nodes joined after the backup. The resume waits for them.
    Await(Vec<NodeId>),
    /// A data node has returned with a store that the backup lacks, but that was in use before the restore.
    StoreKept {
        /// The data node.
        node: NodeId,
        /// The id of that store.
        store_id: String,
    },
    /// Enforces security because the leader has a security directory or an external CA's certificate. The directory's admin
    /// token stays revoked. Takes effect once.
    Secure(FirstTokens),
    /// A data node has a roster of this revision, from before the restore.
    RosterSeen(Revision),
    /// Revokes the backup's tokens and keys that are missing from a later roster.
    CompareRoster {
        /// The data node that had it.
        node: NodeId,
        /// The revision of that roster.
        revision: Revision,
        /// The hashes of those tokens and keys.
        lacked: Vec<Digest>,
    },
    /// Repeats the edits of a data node's labels that the backup lacks.
    Labels {
        /// The data node.
        node: NodeId,
        /// The value of each edited label, or `None` if it was removed.
        values: BTreeMap<String, Option<String>>,
    },
}

/// The state of a restore. The resume clears what is no longer needed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Recovery {
    /// Earlier clusters that the lineage of the id does not cover.
    pub(super) predecessors: BTreeSet<String>,
    /// Set if the backup was taken of a suspended cluster: the revision of the backup that that cluster was restored from.
    pub(super) known_until: Option<Revision>,
    /// Data nodes that joined after the backup.
    pub(super) awaited: BTreeSet<NodeId>,
    /// Data nodes that the backup lacks, and that have registered since the restore.
    pub(super) joined: BTreeSet<NodeId>,
    /// Those of `joined` and `displaced` that returned with a store that was in use after the backup, each with its id.
    pub(super) kept_stores: BTreeMap<NodeId, String>,
    /// Data nodes that had an out-of-sync replica at the time of the backup. Their copies may be behind its checkpoints.
    pub(super) lagging: BTreeSet<NodeId>,
    /// Data nodes that have registered with another store than the backup's, each with the backup's store id.
    pub(super) displaced: BTreeMap<NodeId, String>,
    /// Whether [`RecoveryCommand::Secure`] was applied.
    pub(super) secured: bool,
    /// The tokens and keys from before the restore, by [`short`] hash. Only these can have been revoked after the backup.
    pub(super) inherited: BTreeSet<String>,
    /// Maps each key signed during the suspension to the inherited token that authorized it, both by short hash.
    pub(super) signed_by: BTreeMap<String, String>,
    /// Nodes with an inherited key or an external CA's certificate, or left out of the resume, that have not compared their rosters.
    /// Each may do so once, also after the resume.
    pub(super) uncompared: BTreeSet<NodeId>,
    /// The revisions of the newest roster that any data node has reported, and of the newest one compared.
    pub(super) roster_seen: Revision,
    pub(super) roster_compared: Revision,
}

/// Returns the first 64 bits of a hash. Truncating keeps the row small.
pub(super) fn short(hash: Digest) -> String {
    String::from(hash).chars().take(16).collect()
}

/// The row `restored`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RestoredRow {
    suspended: bool,
    epoch_floor: Epoch,
    backup_cluster_id: String,
    backup_revision: Revision,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    recovery: Option<Recovery>,
}

impl RestoredRow {
    pub(super) fn of(state: &Metadata) -> Option<Self> {
        let Restored { suspended, epoch_floor, backup_cluster_id, backup_revision } =
            state.restored()?.clone();
        let recovery = (*state.recovery != Recovery::default()).then(|| (*state.recovery).clone());
        Some(Self { suspended, epoch_floor, backup_cluster_id, backup_revision, recovery })
    }

    pub(super) fn load_into(self, state: &mut Metadata) {
        let Self { suspended, epoch_floor, backup_cluster_id, backup_revision, recovery } = self;
        state.restored = Some(Restored { suspended, epoch_floor, backup_cluster_id, backup_revision }.into());
        state.recovery = recovery.unwrap_or_default().into();
    }
}

impl Metadata {
    /// Returns whether this cluster was restored and replaces the cluster `id`.
    pub(crate) fn succeeds(&self, id: &str) -> bool {
        let Some((founded, restored)) = self.founded().zip(self.restored()) else { return false };
        id == restored.backup_cluster_id
            || Lineage::of(&founded.cluster_id).follows(Lineage::of(id))
            || self.recovery.predecessors.contains(id)
    }

    /// Returns whether the cluster is suspended and its control nodes support [`RecoveryCommand`].
    pub(crate) fn is_recovering(&self) -> bool {
        self.is_suspended() && self.command_version() >= KNOWS_RECOVERY
    }

    /// Whether a control node with a security directory has yet to propose [`RecoveryCommand::Secure`].
    pub(crate) fn awaits_security(&self) -> bool {
        self.is_recovering() && !self.recovery.secured
    }

    /// Whether a revision that a data node has from before the restore is later than the backup.
    pub(crate) fn is_after_backup(&self, revision: Revision) -> bool {
        let backup = self.restored().map(|restored| restored.backup_revision);
        self.recovery.known_until.or(backup).is_some_and(|known_until| revision > known_until)
    }

    /// Returns whether this cluster issued `revision`, as opposed to a predecessor.
    pub(crate) fn has_issued(&self, revision: Revision) -> bool {
        self.founded().is_some_and(|founded| {
            let start = Revision(Lineage::of(&founded.cluster_id).start).max(founded.revision);
            (start..=self.revision()).contains(&revision)
        })
    }

    /// The data nodes that joined after the backup, and have not registered since the restore.
    pub(crate) fn awaited_nodes(&self) -> impl Iterator<Item = &NodeId> {
        self.recovery.awaited.iter().filter(|node| self.node(node).is_none())
    }

    /// Returns the shard's last acknowledged write according to the backup, if any.
    pub(crate) fn backup_checkpoint(&self, shard: ShardId) -> Option<Position> {
        self.tables.checkpoints.get(&shard).copied().filter(|position| position.n > 0)
    }

    /// Whether it is news that `node` shared a shard after the backup. It may have registered already, with an empty disk.
    pub(crate) fn is_unknown_joiner(&self, node: &NodeId) -> bool {
        (self.node(node).is_none() || self.recovery.joined.contains(node))
            && !self.recovery.awaited.contains(node)
    }

    /// Whether the node's current store is not in the backup, and is not known to have been in use after it.
    pub(super) fn has_unconfirmed_store(&self, node: &NodeId) -> bool {
        (self.recovery.joined.contains(node) || self.recovery.displaced.contains_key(node))
            && !self.has_kept_store(node)
    }

    fn has_kept_store(&self, node: &NodeId) -> bool {
        self.node(node).is_some_and(|row| self.recovery.kept_stores.get(node) == Some(&row.store_id))
    }

    /// Whether the history shows that the node's unconfirmed store was in use after the backup. An empty disk knows no peer, and
    /// no cluster but a suspended one.
    pub(crate) fn confirms_store(&self, node: &NodeId, history: &NodeHistory) -> bool {
        let serving = self.restored().filter(|_| self.recovery.known_until.is_none());
        // A node that is in the backup may have an earlier disk, which knows the cluster too.
        let knows_cluster = self.recovery.joined.contains(node)
            && serving.is_some_and(|own| history.cluster_id.as_ref() == Some(&own.backup_cluster_id));
        let knows_peer = history.peers.values().any(|seen| self.is_after_backup(*seen));
        self.has_unconfirmed_store(node) && (knows_cluster || knows_peer)
    }

    /// Whether the copies that a node reports to a suspended cluster show that its disk is older than the backup, or is a new and
    /// empty one. The node's up-to-date disk may have writes that no other node has.
    pub(crate) fn has_wrong_disk(&self, node: &NodeId, held: &BTreeMap<ShardId, HeldShard>) -> bool {
        let is_behind = |held: &HeldShard| {
            let was_in_sync = self.shard(held.id).is_some_and(|row| {
                row.primary.as_ref() == Some(node)
                    || (row.replicas.contains(node) && !self.recovery.lagging.contains(node))
            });
            let position = Position { epoch: held.epoch, n: held.position };
            was_in_sync && !held.filling && self.backup_checkpoint(held.id) > Some(position)
        };
        // An empty copy of a shard that the backup has not initialized is no sign of an earlier use.
        let is_new =
            |held: &HeldShard| held.position == 0 && self.shard(held.id).is_none_or(|row| !row.was_opened());
        let had_another_disk =
            self.recovery.displaced.contains_key(node) || self.recovery.awaited.contains(node);
        // The right disk has no copies either, if the node was drained or had yet to receive one.
        let may_be_empty = had_another_disk && !self.has_kept_store(node);
        held.values().any(is_behind) || (may_be_empty && held.values().all(is_new))
    }

    /// Returns whether a roster of this revision is newer than the backup and all rosters seen so far.
    pub(crate) fn is_unseen_roster(&self, revision: Revision) -> bool {
        self.is_after_backup(revision)
            && revision > self.recovery.roster_seen.max(self.recovery.roster_compared)
    }

    /// Returns whether tokens or keys from the backup are still valid, although security changed after it and no data node has
    /// reported how.
    pub(crate) fn has_unconfirmed_tokens(&self) -> bool {
        let Recovery { inherited, roster_seen, roster_compared, .. } = &*self.recovery;
        roster_seen > roster_compared && self.short_hashes().any(|hash| inherited.contains(&hash))
    }

    /// Returns whether the node's roster from before the restore is accepted. After the resume each node may submit it only once,
    /// so that a compromised node can't lock the others out later.
    pub(crate) fn takes_roster_of(&self, node: &NodeId) -> bool {
        self.is_suspended() || self.recovery.uncompared.contains(node)
    }

    pub(super) fn short_hashes(&self) -> impl Iterator<Item = String> {
        let tokens = self.security.tokens().map(|token| token.sha256);
        tokens.chain(self.security.keys().map(|(_, key)| *key)).map(short)
    }
}
