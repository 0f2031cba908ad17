//! Applies each [`RecoveryCommand`]. A backup lacks the changes that were made after it was taken. A restored cluster learns of
//! some of those changes, mostly from its data nodes, and records them with these commands. The commands are idempotent.

use std::collections::BTreeSet;
use std::sync::Arc;

use ruvector_cluster_protocol::ids::{Epoch, NodeId, Revision};
use ruvector_cluster_protocol::wire::Lineage;
use ruvector_cluster_protocol::wire::security::Digest;

use super::tx::{About, Tx};
use super::{MAX_BATCH, bounded, reject};
use crate::engine::metadata::events::ACTOR_FROM;
use crate::engine::metadata::outcome::Rejection;
use crate::engine::metadata::outcome::RejectionCode::{Conflict, Invalid};
use crate::engine::metadata::recovery::{Recovery, RecoveryCommand, short};
use crate::engine::metadata::restore::RESTORE_STEP;
use crate::engine::metadata::rows::RowId;
use crate::engine::metadata::security::{FirstTokens, SecurityChange};

/// No cluster is restored this often.
const MAX_GENERATION: u64 = 1 << 32;
/// Leaves headroom for further increments without overflow.
const MAX_EPOCH: u64 = 1 << 62;
/// Equals the maximum number of nodes in a resume command.
const MAX_AWAITED: usize = 10_000;
const MAX_PREDECESSORS: usize = 64;
const MAX_ID_BYTES: usize = 128;

impl Tx<'_> {
    pub(super) fn recover(&mut self, command: &RecoveryCommand) -> Result<(), Rejection> {
        if self.state.restored.is_none() {
            return Err(reject(Conflict, "the cluster was not restored from a backup"));
        }
        match command {
            // Also applies after the resume, because a data node that returns late rejects a generation below its own.
            RecoveryCommand::RaiseGeneration(generation) => self.raise_generation(*generation),
            RecoveryCommand::Adopt(cluster_id) => self.adopt_cluster(cluster_id),
            RecoveryCommand::CompareRoster { node, revision, lacked } => {
                self.compare_roster(node, *revision, lacked)
            }
            RecoveryCommand::Labels { node, values } => self.restore_labels(node, values),
            // The commands below only inform the resume, so late ones have no effect.
            _ if !self.state.is_suspended() => Ok(()),
            RecoveryCommand::EpochSeen(epoch) => self.epoch_seen(*epoch),
            RecoveryCommand::Await(nodes) => self.await_nodes(nodes),
            RecoveryCommand::StoreKept { node, store_id } => {
                let is_current = self.state.node(node).is_some_and(|row| row.store_id == *store_id);
                if is_current && self.state.has_unconfirmed_store(node) {
                    let detail = format!("{node} is back with a disk that it began to use after the backup");
                    let recovery = self.record("restore_store_kept", Some(node), detail);
                    recovery.kept_stores.insert(node.clone(), store_id.clone());
                }
                Ok(())
            }
            RecoveryCommand::Secure(first) => self.secure_restored(first),
            RecoveryCommand::RosterSeen(revision) => {
                if self.state.is_unseen_roster(*revision) {
                    let detail = format!("security changed after the backup, at revision {revision}");
                    self.record("restore_roster_seen", None, detail).roster_seen = *revision;
                }
                Ok(())
            }
        }
    }

    /// Adds an event, and returns the recovery state for modification.
    fn record(&mut self, kind: &str, node: Option<&NodeId>, detail: String) -> &mut Recovery {
        self.event(kind, About { node, ..About::default() }, detail);
        self.rows.insert(RowId::Restored);
        Arc::make_mut(&mut self.state.recovery)
    }

    fn raise_generation(&mut self, generation: u64) -> Result<(), Rejection> {
        if generation > MAX_GENERATION {
            return Err(reject(Invalid, format!("a generation is at most {MAX_GENERATION}")));
        }
        if let Some(founded) = self.state.founded.as_mut().filter(|founded| founded.generation < generation) {
            Arc::make_mut(founded).generation = generation;
            self.rows.insert(RowId::Founded);
            let detail = format!("a data node knows another restore: the generation is now {generation}");
            self.event("restore_generation_raised", About::default(), detail);
        }
        Ok(())
    }

    fn epoch_seen(&mut self, epoch: Epoch) -> Result<(), Rejection> {
        if epoch.0 > MAX_EPOCH {
            return Err(reject(Invalid, format!("an epoch is at most {MAX_EPOCH}")));
        }
        if let Some(restored) = self.state.restored.as_mut().filter(|restored| restored.epoch_floor <= epoch)
        {
            // That cluster may have used higher epochs on nodes that have not reported.
            let floor = Epoch(epoch.0 + RESTORE_STEP);
            Arc::make_mut(restored).epoch_floor = floor;
            let detail = format!("another restore has used epoch {epoch}: epochs begin above {floor}");
            self.record("restore_epochs_raised", None, detail);
        }
        Ok(())
    }

    fn adopt_cluster(&mut self, id: &str) -> Result<(), Rejection> {
        if self.state.succeeds(id) || self.state.founded().is_some_and(|own| own.cluster_id == id) {
            return Ok(());
        }
        if !self.state.is_suspended() {
            let detail = "the cluster was resumed, and would overwrite that cluster's copies: restore the backup again first";
            return Err(reject(Conflict, detail));
        }
        if id.is_empty() || id.len() > MAX_ID_BYTES || !id.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(reject(Invalid, "field `cluster_id` is no cluster's id: health names the right one"));
        }
        bounded(self.state.recovery.predecessors.len() + 1, MAX_PREDECESSORS, "adopted clusters")?;
        self.epoch_seen(Epoch(Lineage::of(id).start))?;
        let detail = format!("the data nodes of cluster {id} are accepted");
        self.record("restore_adopted", None, detail).predecessors.insert(id.to_owned());
        Ok(())
    }

    fn await_nodes(&mut self, nodes: &[NodeId]) -> Result<(), Rejection> {
        bounded(nodes.len(), MAX_BATCH, "nodes")?;
        bounded(self.state.recovery.awaited.len() + nodes.len(), MAX_AWAITED, "awaited nodes")?;
        for node in nodes {
            if self.state.is_unknown_joiner(node) {
                let detail = format!("{node} joined after the backup: the resume waits for it");
                self.record("restore_node_awaited", Some(node), detail).awaited.insert(node.clone());
            }
        }
        Ok(())
    }

    /// Enforces security in a restored cluster. After the backup was taken, security may have been enforced and the security
    /// directory's admin token revoked.
    fn secure_restored(&mut self, first: &FirstTokens) -> Result<(), Rejection> {
        if self.state.recovery.secured {
            return Ok(());
        }
        let is_built_in = self.state.security.trust().is_some_and(|trust| !trust.is_domain());
        if is_built_in && first.trust.is_domain() {
            // The backup is from before the move, and the leader no longer has the built-in CA.
            self.begin_move(&first.trust)?;
            self.finish_move()?;
        }
        if !self.state.security.is_enforced() {
            self.begin_security(&first.clone().without_commanding())?;
            self.enforce(true);
        }
        let detail = "security is enforced, and admin and operator tokens from before the restore are void";
        let inherited = self.state.short_hashes().collect();
        let security = &self.state.security;
        let known = security.keys().map(|(node, _)| node).chain(self.state.nodes().map(|row| &row.id));
        let uncompared = known.filter(|node| security.is_secured(node)).cloned().collect();
        let recovery = self.record("restore_secured", None, detail.to_owned());
        (recovery.secured, recovery.inherited, recovery.uncompared) = (true, inherited, uncompared);
        Ok(())
    }

    fn compare_roster(
        &mut self,
        node: &NodeId,
        revision: Revision,
        lacked: &[Digest],
    ) -> Result<(), Rejection> {
        if !self.state.takes_roster_of(node) {
            return Ok(());
        }
        let is_later = self.state.is_after_backup(revision);
        if is_later {
            self.void_inherited(lacked)?;
        }
        let known = &self.state.recovery;
        if known.uncompared.contains(node) || (is_later && revision > known.roster_compared) {
            let detail =
                format!("{node} has compared its roster of revision {revision} with the restored one");
            let recovery = self.record("restore_roster_compared", Some(node), detail);
            recovery.roster_compared = recovery.roster_compared.max(revision);
            recovery.uncompared.remove(node);
        }
        if !self.state.is_suspended() {
            self.end_recovery(&[]);
        }
        Ok(())
    }

    /// Revokes the tokens and keys in `lacked` that came from the backup, and the keys signed with such a token since the
    /// restore.
    fn void_inherited(&mut self, lacked: &[Digest]) -> Result<(), Rejection> {
        let (security, recovery) = (&self.state.security, &self.state.recovery);
        let lacked = lacked.iter().map(|hash| short(*hash));
        let void: BTreeSet<String> = lacked.filter(|hash| recovery.inherited.contains(hash)).collect();
        let is_void = |hash: Digest| {
            let hash = short(hash);
            void.contains(&hash) || recovery.signed_by.get(&hash).is_some_and(|token| void.contains(token))
        };
        let tokens = security.tokens().filter(|token| is_void(token.sha256));
        let tokens = tokens.map(|token| SecurityChange::RevokeToken(token.name.clone()));
        let keys = security.keys().filter(|(_, key)| is_void(**key));
        let changes: Vec<_> =
            tokens.chain(keys.map(|(node, _)| SecurityChange::ClearKey(node.clone()))).collect();
        changes.iter().try_for_each(|change| self.secure(change))
    }

    /// Records that a key was signed on behalf of a token from the backup, because that token may turn out to have been revoked.
    pub(super) fn note_issued(&mut self, change: &SecurityChange) {
        let SecurityChange::RecordKey(_, key) = change else { return };
        // No changed row means that the key was recorded already.
        if !self.state.is_recovering() || self.rows.is_empty() {
            return;
        }
        let name = self.actor.split(ACTOR_FROM).next().and_then(|actor| actor.strip_prefix("token:"));
        let token = self.state.security.tokens().find(|token| Some(token.name.as_str()) == name);
        let token = token.map(|token| short(token.sha256));
        if let Some(token) = token.filter(|token| self.state.recovery.inherited.contains(token)) {
            let recorded: BTreeSet<String> = self.state.short_hashes().collect();
            let signed_by = &mut Arc::make_mut(&mut self.state.recovery).signed_by;
            signed_by.retain(|key, _| recorded.contains(key));
            signed_by.insert(short(*key), token);
            self.rows.insert(RowId::Restored);
        }
    }

    /// Records that a node which the backup lacks has registered with a suspended cluster.
    pub(super) fn note_new_node(&mut self, node: &NodeId) {
        if self.state.is_recovering() {
            Arc::make_mut(&mut self.state.recovery).joined.insert(node.clone());
            self.rows.insert(RowId::Restored);
        }
    }

    /// Records that a node of a suspended cluster has changed from store `old` to store `new`.
    pub(super) fn note_store_change(&mut self, node: &NodeId, old: &str, new: &str) {
        if self.state.is_recovering() {
            let displaced = &mut Arc::make_mut(&mut self.state.recovery).displaced;
            // The first store is the one to remember. If it returns, nothing is displaced any more.
            if displaced.entry(node.clone()).or_insert_with(|| old.to_owned()) == new {
                displaced.remove(node);
            }
            self.rows.insert(RowId::Restored);
        }
    }

    /// Clears the state that only the suspension needed. Clears the rest once no node has a roster left to compare. The nodes that
    /// the resume did without, and those in `without`, may still return with one.
    pub(super) fn end_recovery(&mut self, without: &[NodeId]) {
        let absent: Vec<NodeId> = self.state.awaited_nodes().chain(without).cloned().collect();
        let recovery = Arc::make_mut(&mut self.state.recovery);
        if recovery.secured {
            recovery.uncompared.extend(absent);
        }
        recovery.awaited.clear();
        recovery.joined.clear();
        recovery.kept_stores.clear();
        recovery.lagging.clear();
        recovery.displaced.clear();
        recovery.roster_seen = Revision(0);
        if recovery.uncompared.is_empty() {
            *recovery =
                Recovery { predecessors: std::mem::take(&mut recovery.predecessors), ..Recovery::default() };
        }
    }
}
