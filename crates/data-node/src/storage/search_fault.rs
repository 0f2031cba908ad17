//! Reports the copies whose rows are intact, but whose index can't answer searches.
//!
//! Such a fault reaches only heartbeats, so that the leader moves the primary role. The copy's replica never learns of it. It
//! would leave the in-sync set, and a row that breaks every copy's index could then not be deleted.

use ruvector_cluster_protocol::hashing::hash_of_key;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::{CopyFault, IndexBacklog, Role, Trouble};

use crate::copies::{CopyStore as _, Failing};
use crate::storage::node_store::NodeCopies;
use crate::store::ShardStore;
use crate::store::index;
use crate::store::search_fault::SearchFault;

/// Returns the fault of this node's copy of `shard`.
pub(crate) fn of<S: ShardStore>(copies: &NodeCopies<S>, shard: ShardId) -> Option<SearchFault> {
    copies.store(shard)?.inner().with_database(index::fault)?
}

/// Adds the assigned copies with a search fault to `trouble`, unless they have a storage error too.
pub(crate) fn add_failing<S: ShardStore>(copies: &NodeCopies<S>, trouble: &mut Trouble) {
    let with_storage_error = trouble.failing.len();
    for (shard, status) in copies.statuses() {
        let Some(fault) = of(copies, shard) else { continue };
        let is_reported = match status.role {
            Some(Role::Primary | Role::Replica) => true,
            Some(Role::Learner) => !matches!(fault, SearchFault::Behind(_)),
            _ => false,
        };
        let known = trouble.failing[..with_storage_error].binary_search_by_key(&shard, |copy| copy.shard);
        if !is_reported || known.is_ok() {
            continue;
        }
        if let SearchFault::FailedRow { key, .. } = &fault {
            trouble.failing_rows.push((shard, hash_of_key(key)));
        }
        trouble.failing.push(Failing::new(CopyFault::Index, fault.to_string()).of(shard));
    }
    trouble.failing.sort_by_key(|copy| copy.shard);
}

/// Lists the full copies whose index is not ready. Returns `None` if no copy has an index.
pub(crate) fn backlogs<S: ShardStore>(copies: &NodeCopies<S>) -> Option<Vec<IndexBacklog>> {
    let mut backlogs = None;
    for (shard, status) in copies.statuses() {
        let Some(store) = copies.store(shard) else { continue };
        let Some(rows) = store.search_backlog() else { continue };
        let mut backlog = IndexBacklog::new(shard, rows);
        backlog.scans = store.inner().has_optional_index();
        // The backlog of a copy that is being filled still grows, so it says nothing about progress.
        let entry = (rows > 0 && !status.filling).then_some(backlog);
        backlogs.get_or_insert_with(Vec::new).extend(entry);
    }
    backlogs
}
