//! Applies a data node's registration, which begins a new incarnation (docs/internals/design.md, "Ownership of shards").
//!
//! This one command handles all consequences of a restart. It raises the epoch of each shard whose primary is on the node. The
//! new epochs fence the previous incarnation. If the node registers with a new store (a different data directory), the node's
//! previous copies are gone. In that case the command removes the node from the in-sync sets, so that an empty store never serves
//! as a shard's primary.

use std::collections::BTreeMap;

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::ids::{Incarnation, NodeId, Revision, ShardId, Thousandths};
use ruvector_cluster_protocol::wire::{Intent, Phase, Role};

use super::tx::{About, Tx};
use super::{check_match, reject};
use crate::engine::metadata::events::Edit;
use crate::engine::metadata::labels::Labels;
use crate::engine::metadata::messages::{BroughtReason, Message, Reason};
use crate::engine::metadata::migration::MigrationRow;
use crate::engine::metadata::node::{NodeRow, Verdict};
use crate::engine::metadata::outcome::{Answer, Rejection, RejectionCode};
use crate::engine::metadata::register::Register;
use crate::engine::metadata::removals::DrainNotice;
use crate::engine::metadata::shard::ShardRow;
use crate::engine::metadata::versions::REMEMBERS_REMOVALS;

/// Maximum length of a zone, a rack or a label key.
pub(super) const MAX_NAME_BYTES: usize = 64;

/// Maximum number of labels per node.
const MAX_LABELS: usize = 64;

/// Maximum length of a label value.
pub(super) const MAX_LABEL_BYTES: usize = 256;

impl Tx<'_> {
    /// Registers a new data node, or a new incarnation of a known one.
    pub(super) fn register(&mut self, request: &Register) -> Result<Answer, Rejection> {
        check_texts(request)?;
        let about = About { node: Some(&request.node), ..About::default() };
        let known = self.state.node(&request.node).cloned();
        match (&known, request.if_match) {
            (Some(row), if_match) => check_match(if_match, row.revision)?,
            (None, Some(_)) => {
                let detail = format!("there is no node {} yet", request.node);
                return Err(reject(RejectionCode::PreconditionFailed, detail));
            }
            (None, None) => {}
        }
        let Some(known) = known else {
            // A deleted node of this name may still be running, and its incarnation must stay stale.
            let run = Incarnation(self.state.head.incarnation_floor.0 + 1);
            let row = self.new_node(request, run);
            self.put_node(row.clone());
            self.note_new_node(&request.node);
            self.event("node_registered", about, format!("{} joined at {}", request.node, request.addr));
            return Ok(Answer::Registered { node: self.review_intent(row) });
        };
        let labels = self.state.labels_after_registration(&known, &request.labels);
        if labels.len() > MAX_LABELS {
            return Err(Reason::TooManyLabels { labels: labels.len(), limit: MAX_LABELS }.into());
        }
        let same_store = known.store_id == request.store_id;
        if !same_store {
            self.check_replaceable(&known, request)?;
            self.note_store_change(&request.node, &known.store_id, &request.store_id);
        }
        self.record_registration(&known, &request.store_id);
        let row = registered_again(&known, request, labels);
        let run = row.incarnation;
        self.put_node(row.clone());
        self.note_declared_labels(&request.node, &request.labels);
        let keeps_roles = same_store || is_on(Mutant::WipedStoreKeepsSeat);
        // While the cluster is suspended, roles stay unchanged: the resume sets them from what the nodes report.
        let suspended = self.state.is_suspended();
        let held: Vec<(ShardId, Role)> = self.state.roles_of(&request.node).filter(|_| !suspended).collect();
        for (id, role) in held {
            match (role, keeps_roles) {
                (Role::Retiring, true) => {}
                // The copy to delete went with the old store.
                (Role::Retiring, false) => self.forget_retiring(id, &request.node),
                (_, true) => self.restarted(id, &request.node)?,
                (_, false) => self.store_replaced(id, &request.node)?,
            }
        }
        self.record_location_change(&known, &row);
        if same_store {
            self.event("node_registered", about, format!("{} registered again, run {run}", request.node));
        } else {
            self.event(
                "store_replaced",
                about,
                format!("{} came with another store, run {run}", request.node),
            );
        }
        self.with_changes(Edit::of_node(&known, &row));
        Ok(Answer::Registered { node: if same_store { row } else { self.review_intent(row) } })
    }

    /// Sets the intent of a node that is new, or has a new store (`metadata/removals.rs`). Returns its row.
    fn review_intent(&mut self, row: NodeRow) -> NodeRow {
        if self.state.command_version() < REMEMBERS_REMOVALS {
            return row;
        }
        let node = row.id.clone();
        let notice = self.state.facts(&node).and_then(|facts| facts.drain_notice);
        let (intent, message) = if self.state.has_removed_store(&row) {
            self.edit_facts(&node, |facts| facts.drain_notice = Some(DrainNotice::Removed));
            // The resume of a restored cluster may find the newest copies on this node.
            let is_empty = self.state.is_emptied(&row) && !self.state.is_suspended();
            (
                if is_empty { Intent::Drained } else { Intent::Draining },
                Message::RemovedStoreReturned { node },
            )
        } else if notice == Some(DrainNotice::Removed) {
            // That drain was only for the removed store, so this is a new node.
            self.edit_facts(&node, |facts| facts.drain_notice = None);
            (Intent::Schedulable, Message::RemovedStoreReplaced { node })
        } else {
            if row.is_leaving() {
                self.edit_facts(&node, |facts| facts.drain_notice = Some(DrainNotice::NewStore));
            }
            return row;
        };
        self.emit(About { node: Some(&row.id), ..About::default() }, message);
        self.with_changes(Edit::of_intent(row.intent, intent));
        // The row in the state may have changed since, with the roles of the previous store.
        let current = self.state.node(&row.id).cloned().unwrap_or(row);
        let row = NodeRow { intent, maintenance_until_ms: None, ..current };
        self.put_node(row.clone());
        row
    }

    /// Checks that a new store may take over the node id. The old lease must have expired. The old store must not have held a
    /// last in-sync copy, unless its shard has a complete copy, or the request accepts data loss.
    fn check_replaceable(&self, known: &NodeRow, request: &Register) -> Result<(), Rejection> {
        // The old process may still serve as primary, unless the leader has waited out this incarnation's
        // lease.
        if !known.is_down() && request.lease_over_of != Some(known.incarnation) {
            let detail = format!("{} may still be alive with store {}", known.id, known.store_id);
            return Err(reject(RejectionCode::NodeAlive, detail));
        }
        if request.accept_data_loss || is_on(Mutant::LastCopyDropped) {
            return Ok(());
        }
        if let Some(shard) = self.claimed_shard(&known.id) {
            return Err(BroughtReason::LastCopy { node: known.id.clone(), shard }.into());
        }
        let held = self.state.shards_of(&known.id).filter_map(|id| self.state.shard(id));
        let has_rows = |shard: &ShardRow| {
            !(shard.founding || shard.is_unwritten) || self.state.brought_copy(shard.id, &known.id).is_some()
        };
        let is_last = |shard: &ShardRow| shard.in_sync == [known.id.clone()] && shard.complete.is_none();
        let mut last = held.filter(|shard| has_rows(shard) && !shard.lost && is_last(shard));
        let Some(first) = last.next() else { return Ok(()) };
        let detail = format!(
            "the store of {} had the last in-sync copy of shard {} and {} more: bring it back, or set accept_data_loss",
            known.id,
            self.state.shard_name(first.id),
            last.count()
        );
        Err(reject(RejectionCode::LastCopy, detail))
    }

    /// Updates a shard after `node` restarted on the same store. A primary continues at a new epoch, or completes its hand-over.
    /// A migration to the node starts again.
    pub(super) fn restarted(&mut self, id: ShardId, node: &NodeId) -> Result<(), Rejection> {
        let mut shard = self.shard(id)?;
        if shard.primary.as_ref() == Some(node) {
            // The copy may be readable again. If not, the node reports it as lost once more.
            shard.lost = false;
            self.begin_next_epoch(&mut shard, node, "the primary restarted");
        } else if let Some(migration) = self.migration_of(&shard).filter(|m| m.to.as_ref() == Some(node)) {
            self.restart_migration(&mut shard, migration, "the target restarted");
        }
        self.put_shard(shard);
        Ok(())
    }

    /// Ends the epoch of a `primary` that has stopped serving in it, or that its copies fence.
    pub(super) fn begin_next_epoch(&mut self, shard: &mut ShardRow, primary: &NodeId, why: &str) {
        self.revoke_primary_role(primary);
        match self.migration_of(shard) {
            Some(migration) if migration.phase == Phase::HandingOver => {
                self.restarted_in_hand_over(shard, migration);
            }
            Some(migration) => {
                shard.raise_epoch();
                self.restart_migration(shard, migration, why);
            }
            None => shard.raise_epoch(),
        }
    }

    /// Cuts over immediately if the target is eligible. Otherwise the primary continues, once it reports that it still has its
    /// copy.
    fn restarted_in_hand_over(&mut self, shard: &mut ShardRow, migration: MigrationRow) {
        // The restart has ended the old process's lease for the shard, which is all that the hand-over waited
        // for.
        if !migration.has_arrived(shard) && self.cut_over(shard, &migration).is_ok() {
            return;
        }
        self.raise_epoch_in_hand_over(shard, migration, "the primary restarted, the target is not fit");
    }

    /// Gives the primary its next epoch. The hand-over continues if both copies must stay, and is otherwise aborted with `why`.
    pub(super) fn raise_epoch_in_hand_over(
        &mut self,
        shard: &mut ShardRow,
        migration: MigrationRow,
        why: &str,
    ) {
        let is_opening = self.state.follows_service(shard.id) && migration.has_arrived(shard);
        if is_opening || self.awaits_primary_report(&migration) {
            shard.raise_epoch();
            self.continue_hand_over(shard, migration);
        } else {
            self.roll_back_hand_over(shard, migration, why);
        }
    }

    /// Updates a shard whose copy was lost with the old store. An initializing shard loses nothing: its copies are created empty.
    fn store_replaced(&mut self, id: ShardId, node: &NodeId) -> Result<(), Rejection> {
        let mut shard = self.shard(id)?;
        let leads = shard.primary.as_ref() == Some(node);
        if leads {
            self.revoke_primary_role(node);
        }
        if shard.founding {
            if leads {
                shard.raise_epoch();
            }
        } else if self.lose_copy(&mut shard, node, "another store took the node's name") {
            shard.raise_epoch();
            // The new store opens the shard in this epoch. A lost shard could be taken over meanwhile, without a wait for its lease.
            shard.lost = !self.state.follows_service(shard.id);
            if shard.replicas.is_empty() {
                // No copy is left, and the data loss was accepted.
                reinitialize(&mut shard, node);
                self.reset_checkpoint(&shard);
            }
        }
        self.put_shard(shard);
        Ok(())
    }

    fn new_node(&self, request: &Register, incarnation: Incarnation) -> NodeRow {
        NodeRow {
            id: request.node.clone(),
            addr: request.addr.clone(),
            store_id: request.store_id.clone(),
            zone: request.zone.clone(),
            rack: request.rack.clone(),
            labels: request.labels.clone(),
            capacity: request.capacity.unwrap_or(Thousandths::ONE),
            capacity_bytes: request.capacity_bytes,
            verdict: Verdict::Alive,
            intent: Intent::Schedulable,
            maintenance_until_ms: None,
            incarnation,
            assigned_revision: Revision(0),
            assignments_revision: Revision(0),
            joined_ms: self.log_ms(),
            revision: self.revision,
        }
    }
}

/// Returns the row after a re-registration. Omitted fields keep their values. The liveness verdict is unchanged until the node
/// sends a heartbeat that is not behind on assignments.
fn registered_again(known: &NodeRow, request: &Register, labels: Labels) -> NodeRow {
    NodeRow {
        addr: request.addr.clone(),
        store_id: request.store_id.clone(),
        zone: request.zone.clone().or_else(|| known.zone.clone()),
        rack: request.rack.clone().or_else(|| known.rack.clone()),
        labels,
        capacity: request.capacity.unwrap_or(known.capacity),
        capacity_bytes: request.capacity_bytes.or(known.capacity_bytes),
        incarnation: Incarnation(known.incarnation.0 + 1),
        ..known.clone()
    }
}

fn check_texts(request: &Register) -> Result<(), Rejection> {
    let invalid = |detail: String| Err(reject(RejectionCode::Invalid, detail));
    if request.addr.is_empty() || request.addr.len() > 256 || request.addr.chars().any(char::is_control) {
        return invalid("field `addr` is host:port, of at most 256 bytes".to_owned());
    }
    if NodeId::new(&request.store_id).is_err() {
        return invalid("field `store_id` has 1 to 64 characters of A-Z a-z 0-9 . _ -".to_owned());
    }
    check_domain("zone", request.zone.as_deref())?;
    check_domain("rack", request.rack.as_deref())?;
    check_labels(&request.labels)
}

/// Validates a zone or rack name. `field` names the field in the error.
pub(super) fn check_domain(field: &str, name: Option<&str>) -> Result<(), Rejection> {
    let Some(name) = name else { return Ok(()) };
    if name.len() > MAX_NAME_BYTES {
        let detail = format!("field `{field}` has up to {MAX_NAME_BYTES} bytes, not {}", name.len());
        return Err(reject(RejectionCode::Invalid, detail));
    }
    if name.chars().any(char::is_control) {
        return Err(reject(
            RejectionCode::Invalid,
            format!("field `{field}` has a control character: remove it"),
        ));
    }
    Ok(())
}

/// Like [`check_domain`], whose sentences are stored, for a control node's option. The error follows the option's name.
pub(crate) fn check_domain_name(name: &str) -> Result<(), String> {
    if name.len() > MAX_NAME_BYTES {
        return Err(format!("has up to {MAX_NAME_BYTES} bytes, not {}", name.len()));
    }
    if name.chars().any(char::is_control) {
        return Err("has a control character: remove it".to_owned());
    }
    Ok(())
}

pub(super) fn check_labels(labels: &BTreeMap<String, String>) -> Result<(), Rejection> {
    let invalid = |detail: String| Err(reject(RejectionCode::Invalid, detail));
    if labels.len() > MAX_LABELS {
        return invalid(format!("field `labels` has up to {MAX_LABELS} labels, not {}", labels.len()));
    }
    for (key, value) in labels {
        if !(1..=MAX_NAME_BYTES).contains(&key.len()) {
            return invalid(format!(
                "field `labels`: a key has 1 to {MAX_NAME_BYTES} bytes, not {}",
                key.len()
            ));
        }
        if key.chars().chain(value.chars()).any(char::is_control) {
            let key = key.escape_debug();
            return invalid(format!("field `labels.{key}` has a control character: remove it"));
        }
        if value.len() > MAX_LABEL_BYTES {
            let detail =
                format!("field `labels.{key}` has up to {MAX_LABEL_BYTES} bytes, not {}", value.len());
            return invalid(detail);
        }
    }
    Ok(())
}

/// Reinitializes the shard with an empty copy on `node`, its primary.
pub(super) fn reinitialize(shard: &mut ShardRow, node: &NodeId) {
    shard.in_sync = vec![node.clone()];
    shard.in_sync_version += 1;
    shard.founding = true;
    shard.lost = false;
}
