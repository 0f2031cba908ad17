//! Checks the invariants of the replicated state. Debug builds check the changed records after each command. Tests check the
//! whole state.
//!
//! Terms used below:
//!
//! - A shard is *initializing* (`founding`) from the moment when it is first assigned to nodes. The shard's primary then proposes
//!   an in-sync set. Initialization ends when the state machine first accepts such a set.
//! - A shard is *lost* if its last in-sync copy is gone.
//! - A *retiring* copy is one that its node has been told to delete.
//! - *Log time* is the time in the timestamps of log entries.
//! - The *command version* selects the rules by which commands are applied. The version rises after all control nodes are
//!   upgraded.
//! - `preparing`, `copying` and `handing_over` are phases of a migration.
//!
//! Invariants of a state ([`check`]):
//!
//! 1. No node appears twice among a shard's copies. From its first assignment on, a shard has a primary and a nonzero epoch.
//!    Only the release of an empty `default` takes the primary away again.
//! 2. The in-sync set is sorted, includes the primary, and contains only copies of the shard.
//! 3. A learner copy is in sync only if it is the target of a move, and that move is in `handing_over`.
//! 4. An initializing shard has no migration and is not lost. A lost shard has no migration, and its in-sync set contains only
//!    the primary.
//! 5. A shard and its active migration refer to each other, and have the same epoch.
//! 6. The source and the target of a migration fit its phase:
//!    - The source has a copy of the shard.
//!    - From `preparing` on, the target has a learner copy.
//!    - `copying` begins only after both the target and the primary have reported that they are ready.
//!    - In `handing_over`, the target is in sync.
//!    - In `handing_over`, the target is also alive, and the source is the primary. These two conditions don't apply to a move of
//!      a copy from command version 2 on. Such a move waits for a report from the primary, and declaring a node down does not
//!      by itself end that wait.
//! 7. Shards, retiring copies and active migrations refer only to registered nodes.
//! 8. A retiring copy is not among its shard's copies, and the retiring copy's epoch is not above the shard's epoch.
//! 9. The derived shard statuses, counts and lookup indexes agree with the records.
//! 10. No record has a later revision or log time than the state as a whole, and all retention limits hold. Run-time
//!     settings exist only from command version 6 on, and a changed replication factor from version 7 on.
//!     `min_in_sync` exists from version 8 on, and is at most the replication factor.
//!
//! Invariants of the transition that one command causes ([`check_step`]):
//!
//! 11. A shard's epoch never decreases. A change of primary raises the epoch. Such a change also raises the `assigned_revision`
//!     of the old primary's node. Despite its name, that field is the last revision in which the node lost a primary role.
//! 12. A change of the in-sync set raises the set's version.
//! 13. A new primary was in sync before the command, with six exceptions:
//!     - This copy was complete.
//!     - This node took the shard over in shared storage, whose primary is down or has given it up. Before command version 12,
//!       no other member of the in-sync set may be alive.
//!     - An operator forced this copy to become primary.
//!     - The shard is initializing.
//!     - The old primary restarted, and gave up its role because this copy has later writes.
//!     - This copy was chosen when the cluster resumed after a restore.
//! 14. At least one member of the in-sync set stays in the set. From command version 2 on, declaring a node down removes no
//!     member at all. The whole set may be replaced in only six cases:
//!     - A complete copy takes over.
//!     - The shard is taken over, as in 13.
//!     - The shard is released.
//!     - The shard is initializing.
//!     - An operator forced a copy to become primary.
//!     - An operator accepted the loss of the shard's data.
//! 15. Revision, log time, command version and a node's incarnation never decrease. The revision rises only if something changed.
//!     Changed run-time settings have the revision of the command.
//!
//! One command may hold several reports of a data node. For 13 and 14, a copy that an earlier report admits counts as in sync.
//!
//! Invariants of splits:
//!
//! 16. Each key has one shard: a shard's cuts form a path from one of its collection's first shards to it, and both halves of each cut agree on that
//!     path. Ids and epochs rise along it. Each cut has its collection's separator.
//! 17. A shard's cuts only grow. A cut changes no copy and no in-sync set, and both halves have a higher epoch than the cut.
//!     A split spreads the partition that it was queued with.
//!
//! Invariants of collections:
//!
//! 18. A name or alias belongs to one collection. A dropped collection has no aliases, and only a dropped one has a time for its
//!     purge. `default` is never dropped, and its row has the cluster's settings.
//! 19. Each shard belongs to one collection, which exists and has all its first shards. No purged id is a collection's.
//! 20. A node that holds only named collections has no copy of `default`.
//! 21. Only an existing collection has a last backup. Its time is at most the log time, and never decreases. Only an existing
//!     collection has unfinished restores, and their number is bounded.
//!
//! Invariants of removals:
//!
//! 22. Only a draining or drained node has a drain notice. The removed stores are bounded. Both exist only from command version
//!     11 on.
//!
//! Invariants of maintenance:
//!
//! 23. Only a node in maintenance is in the maintenance queue, or in a set. A waiting node is a standby if a node of its pool is
//!     in maintenance outside its set.
//!
//! Invariants of slow nodes:
//!
//! 24. At most one node is set aside.
//!
//! Invariants of attached servers:
//!
//! 25. A node has roles only in the shards of its pool. All nodes of a collection have its storage, and its settings suit that. Only
//!     a suspended cluster has servers without their collection. Before command version 13, all nodes are of one pool.
//!
//! Invariants of copies that were brought along:
//!
//! 26. Such a copy is on a registered node, and is recorded once. That node has no role in the shard, not even `retiring`, unless
//!     the shard is initializing with that node as its primary. Such records exist only from command version 11 on.
//!
//! Invariants of minimums:
//!
//! 27. A shard's own minimum exists only from command version 13 on, and is at most its replication factor. Its complete copies are
//!     replicas outside the in-sync set. It has some only while it is below its minimum, and its primary obeys that.
//!
//! Invariants of an external CA:
//!
//! 28. The trust id is a domain only from command version 13 on. Only then does the state have a previous trust id, a revision of
//!     the gossip key, removed names or denied keys. The last two are bounded.

mod collections;
mod derived;
mod shard;
mod splits;
mod step;

use std::fmt;

use ruvector_cluster_protocol::ids::{CollectionId, NodeId};
use ruvector_cluster_protocol::wire::Intent;

pub use step::check_step;

use super::attached::Pool;
use super::command::Command;
use super::effects::{Effects, Modified};
use super::messages::Unsupported;
use super::node_index::NodeSet;
use super::removals::MAX_REMOVED_STORES;
use super::security::{MAX_DENIED_KEYS, MAX_REMOVED_NAMES};
use super::state::Metadata;
use super::versions::{KNOWS_BROUGHT, REMEMBERS_REMOVALS};

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The invariant's number in the module documentation.
    pub number: u8,
    /// Where and how it is violated.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "invariant {}: {}", self.number, self.detail)
    }
}

/// Collects violations.
#[derive(Default)]
struct Findings(Vec<Violation>);

impl Findings {
    fn require(&mut self, holds: bool, number: u8, detail: impl FnOnce() -> String) {
        if !holds {
            self.0.push(Violation { number, detail: detail() });
        }
    }
}

/// Returns all violated invariants of the state. Scans the whole state.
pub fn check(state: &Metadata) -> Vec<Violation> {
    let mut findings = Findings::default();
    for row in state.shards() {
        shard::check_shard(state, row, &mut findings);
        splits::check_cuts(state, row, &mut findings);
    }
    for row in state.active_migrations() {
        shard::check_migration(state, row, &mut findings);
    }
    for row in state.retiring() {
        shard::check_retiring(state, row, &mut findings);
    }
    derived::check_derived(state, &mut findings);
    collections::check_names(state, &mut findings);
    collections::check_shards(state, &mut findings);
    collections::check_backups(state, &mut findings);
    check_removals(state, &mut findings);
    check_maintenance(state, &mut findings);
    check_attached(state, &mut findings);
    check_brought(state, &mut findings);
    check_external_ca(state, &mut findings);
    let aside = state.node_set(NodeSet::SetAside).len();
    findings.require(aside <= 1, 24, || format!("{aside} nodes are set aside"));
    findings.0
}

fn check_removals(state: &Metadata, findings: &mut Findings) {
    for row in state.records_in(NodeSet::WithDrainNotice).map(|record| &record.row) {
        findings.require(row.is_leaving(), 22, || format!("{} has a drain notice, but no drain", row.id));
    }
    let notices = state.node_set(NodeSet::WithDrainNotice);
    let stores = state.tables.removed_stores.len();
    let is_known = state.command_version() >= REMEMBERS_REMOVALS || notices.len() + stores == 0;
    findings.require(is_known && stores <= MAX_REMOVED_STORES, 22, || {
        format!("the state has {stores} removed stores in command version {}", state.command_version())
    });
}

fn check_external_ca(state: &Metadata, findings: &mut Findings) {
    let security = state.security();
    let names = state.tables.removed_names.len();
    let keys = state.tables.denied_keys.len();
    let is_valid = if security.has_domain() {
        state.can_use_external_ca() && names <= MAX_REMOVED_NAMES && keys <= MAX_DENIED_KEYS
    } else {
        names + keys == 0 && security.previous_trust().is_none() && security.gossip_revision().0 == 0
    };
    findings.require(is_valid, 28, || {
        format!("the state has {names} removed names and {keys} denied keys with {:?}", security.row)
    });
}

fn check_attached(state: &Metadata, findings: &mut Findings) {
    let default = state.storage_of(CollectionId::DEFAULT);
    for row in state.nodes() {
        let node = &row.id;
        let pool = state.pool_of_node(&row.id);
        let expected = match pool {
            Pool::Attached(id) => state.storage_of(id),
            Pool::Own if state.has_pools() && state.is_named_only(node) => None,
            Pool::Own => default,
        };
        let own = state.storage_named(state.kind_of(node));
        let may_differ = state.is_suspended() && pool.collection().is_some_and(|id| !id.is_default());
        findings.require(own == expected || may_differ, 25, || format!("{node} has {own:?} in {pool:?}"));
        let foreign = state.roles_of(node).find(|(shard, _)| !state.may_hold(node, *shard));
        findings.require(foreign.is_none(), 25, || format!("{node} of {pool:?} has the role {foreign:?}"));
    }
    let unsupported = default
        .and_then(|storage| Unsupported::among(storage, state.replication_setting(), state.min_in_sync()));
    findings.require(unsupported.is_none(), 25, || format!("{default:?} has {unsupported:?}"));
    for row in state.named_collections() {
        let Some(storage) = row.storage else { continue };
        let settings = row.settings;
        let unsupported = Unsupported::among(storage, settings.replication_factor, settings.min_in_sync);
        let may_split = settings.split_policy().is_automatic()
            || state.shards_in(row.id).count() > row.num_shards as usize;
        let is_valid = state.has_pools() && unsupported.is_none() && !may_split;
        findings.require(is_valid, 25, || format!("invalid attached collection: {row:?}"));
    }
}

fn check_brought(state: &Metadata, findings: &mut Findings) {
    for (shard, copies) in state.tables.brought.iter() {
        let is_sorted = !copies.is_empty() && copies.windows(2).all(|pair| pair[0].node < pair[1].node);
        findings.require(is_sorted, 26, || format!("shard {shard} has the brought copies {copies:?}"));
    }
    for (shard, copy) in state.all_brought() {
        let node = &copy.node;
        let initializes =
            state.shard(shard).is_some_and(|row| row.founding && row.primary.as_ref() == Some(node));
        let holds = state.node(node).is_some() && (initializes || state.role_of(shard, node).is_none());
        findings.require(holds, 26, || {
            format!("{node} brought shard {shard}, but is removed or has a role in it")
        });
    }
    let stores = state
        .node_records()
        .filter(|record| record.facts.has_new_store || record.facts.former_store.is_some());
    let rows = state.tables.brought.len() + stores.count();
    findings.require(rows == 0 || state.command_version() >= KNOWS_BROUGHT, 26, || {
        format!("command version {} knows no copies that were brought along", state.command_version())
    });
}

fn check_maintenance(state: &Metadata, findings: &mut Findings) {
    let all: Vec<_> =
        state.nodes().filter(|row| row.intent == Intent::Maintenance).map(|row| &row.id).collect();
    for node in state.maintenance_queue() {
        let competes = |other: &&NodeId| {
            !state.stops_with(node, other) && state.pool_of_node(other) == state.pool_of_node(node)
        };
        let holds = all.contains(&node) && (state.is_standby(node) || !all.iter().any(competes));
        findings.require(holds, 23, || format!("{node} is queued, and these are in maintenance: {all:?}"));
    }
    for (node, _) in state.memberships() {
        findings.require(all.contains(&node), 23, || format!("{node} is in a set, but not in maintenance"));
    }
}

/// Returns the violations among the rows that a command changed. The cost is proportional to the changes.
pub(super) fn check_applied(
    before: &Metadata,
    after: &Metadata,
    command: &Command,
    applied: &Effects,
) -> Vec<Violation> {
    let mut findings = Findings::default();
    step::check_heads(before, after, applied.changes.is_empty(), &mut findings);
    for change in &applied.changes {
        match change {
            Modified::Shard(id) => {
                splits::check_change(before, after, *id, &mut findings);
                let (Some(was), Some(now)) = (before.shard(*id), after.shard(*id)) else { continue };
                shard::check_shard(after, now, &mut findings);
                after.retiring_in(*id).for_each(|row| shard::check_retiring(after, row, &mut findings));
                step::check_shard_step((before, was), (after, now), command, &mut findings);
            }
            Modified::Migration(id) => {
                let row = after.migration(*id).filter(|row| !row.phase.is_ended());
                row.into_iter().for_each(|row| shard::check_migration(after, row, &mut findings));
            }
            Modified::Node(id) => {
                let (was, now) = (before.node(id), after.node(id));
                was.zip(now)
                    .into_iter()
                    .for_each(|(was, now)| step::check_node_step(was, now, &mut findings));
            }
            Modified::Collection(_) | Modified::CollectionRemoved(_) => {
                collections::check_names(after, &mut findings)
            }
            Modified::Founded
            | Modified::NodeRemoved(_)
            | Modified::Assignments(_)
            | Modified::Policy
            | Modified::Event(..) => {}
        }
    }
    findings.0
}
