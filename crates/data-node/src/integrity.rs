//! Repairs the damaged rows of a node's copies from other nodes, and scrubs the copies to find damage that no
//! request has met.
//!
//! Both run outside the replication protocol. That is safe because a position is assigned only once, so a key
//! and a stamp identify one value for ever. A copy knows the stamp of each damaged row, and accepts only a
//! value with that stamp, and only while the key still has it. A repair therefore changes neither the log nor
//! the content that the log defines, however late it arrives.
//!
//! Giving up on a row deletes nothing either. It only lets searches skip the row. The row still comes back from an in-sync
//! copy or a kept file ([`repair`]), or from a copy that has left the shard ([`supply`]).

mod calls;
mod compare;
mod displaced;
mod erasure;
mod repair;
mod scrub;
mod supply;
mod verdict;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use prometheus_client::metrics::counter::ConstCounter;
use ruvector_cluster_protocol::ids::{Epoch, NodeId, ShardId};
use ruvector_cluster_protocol::map::{MapCache, NodeView};
use ruvector_cluster_protocol::metrics::Scrape;
use ruvector_cluster_protocol::wire::{CopyIntegrity, IntegrityReport, NodeAddr};
use tokio::sync::{Notify, mpsc};

use crate::copies::{Blocking, Deletion};
use crate::gateway::Gateway;
use crate::peers::Peers;
use crate::storage::journaled::Kept;
use crate::storage::node_store::NodeCopies;
use crate::store::ShardStore;

type Store<S> = Arc<Blocking<Kept<S>>>;

/// The repairs and scrubs of a node.
pub(crate) struct Integrity<S: ShardStore> {
    node: NodeId,
    copies: Arc<NodeCopies<S>>,
    peers: Peers,
    map: MapCache,
    requests: Mutex<Vec<scrub::Requested>>,
    new_request: Notify,
    deletions: tokio::sync::Mutex<mpsc::UnboundedReceiver<Deletion>>,
    scrubbed_copies: AtomicU64,
    scrubbed_bytes: AtomicU64,
}

/// A shard's copies according to the map.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Members {
    epoch: Epoch,
    /// The other in-sync copies.
    others: Vec<NodeAddr>,
    /// This node's copy is in sync.
    is_in_sync: bool,
    /// No replica is out of sync.
    is_complete: bool,
}

impl<S: ShardStore> Integrity<S> {
    pub(crate) fn new(node: &NodeId, copies: &Arc<NodeCopies<S>>, peers: &Peers, map: &MapCache) -> Self {
        Self {
            node: node.clone(),
            copies: copies.clone(),
            peers: peers.clone(),
            map: map.clone(),
            requests: Mutex::default(),
            new_request: Notify::new(),
            deletions: copies.guard_deletions().into(),
            scrubbed_copies: AtomicU64::new(0),
            scrubbed_bytes: AtomicU64::new(0),
        }
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(&self, gateway: &Gateway<S>) {
        tokio::join!(
            self.repair_continuously(),
            self.watch_files(),
            self.guard_deletions(),
            self.offer_unassigned(),
            self.scrub_periodically(),
            self.scrub_on_request(gateway),
            self.watch_displaced()
        );
    }

    fn members(&self, shard: ShardId) -> Option<Members> {
        let map = self.map.get()?;
        let shard = map.shard(shard)?;
        let is_in_sync = |id: &NodeId| shard.in_sync().any(|node| node.id == id);
        let locate =
            |node: NodeView<'_>| Some(NodeAddr { node: node.id.clone(), addr: node.addr()?.to_owned() });
        Some(Members {
            epoch: shard.epoch,
            others: shard
                .in_sync()
                .filter(|node| *node.id != self.node)
                .map(locate)
                .collect::<Option<_>>()?,
            is_in_sync: is_in_sync(&self.node),
            is_complete: shard.replicas().all(|node| is_in_sync(node.id)),
        })
    }

    /// Returns the copies that are or were damaged.
    fn findings(&self) -> Vec<CopyIntegrity> {
        let of = |(shard, store): (ShardId, Store<S>)| {
            let mut copy =
                Some(store.inner().integrity()).filter(|copy| *copy != CopyIntegrity::default())?;
            copy.shard = shard;
            Some(copy)
        };
        self.copies.stores().into_iter().filter_map(of).collect()
    }

    /// Returns the report for a heartbeat.
    pub(crate) fn report(&self) -> IntegrityReport {
        let mut report = IntegrityReport::default();
        // Progress is read first, so that a finished request comes with all its findings.
        (report.verifying, report.copies) = (self.progress(), self.findings());
        report.copies.sort_by_key(|copy| (copy.damaged_rows == 0, !copy.is_unresolved()));
        report.copies.truncate(IntegrityReport::MAX_COPIES);
        report.displaced = self.displaced_files().into_iter().map(|(_, rows)| rows).collect();
        report.displaced.sort_by_key(|rows| rows.may_be_in_flight);
        report.displaced.truncate(IntegrityReport::MAX_COPIES);
        report.node_files =
            Some(self.copies.node_store().dir.findings()).filter(|files| files.found_files > 0);
        report.scrubbed_copies = self.scrubbed_copies.load(Ordering::Relaxed);
        report.scrubbed_bytes = self.scrubbed_bytes.load(Ordering::Relaxed);
        report
    }

    pub(crate) fn add_metrics(&self, scrape: &mut Scrape) {
        let (copies, own) = (self.findings(), self.copies.node_store().dir.findings());
        let sum = |field: fn(&CopyIntegrity) -> u64| copies.iter().map(field).sum::<u64>();
        let states = [
            ("waiting", sum(|copy| copy.damaged_rows)),
            ("lost", sum(|copy| copy.lost_rows)),
            ("differing", sum(|copy| copy.differing_rows)),
        ];
        let states = states.map(|(state, rows)| ([state], rows as f64));
        scrape.gauges("node_damaged_rows", "Rows that are not repaired, by state", ["state"], states);
        let found_files = own.found_files + sum(|copy| copy.found_files);
        let repaired_files = own.repaired_files + sum(|copy| copy.repaired_files);
        for (name, help, count) in [
            ("node_damaged_rows_found", "Rows that were found damaged", sum(|copy| copy.found_rows)),
            ("node_damaged_rows_repaired", "Rows that were repaired", sum(|copy| copy.repaired_rows)),
            ("node_damaged_files_found", "Files that were found damaged", found_files),
            ("node_damaged_files_repaired", "Files that were replaced", repaired_files),
            ("node_scrubbed_copies", "Completed scrubs", self.scrubbed_copies.load(Ordering::Relaxed)),
            ("node_scrubbed_bytes", "Size of the scrubbed rows", self.scrubbed_bytes.load(Ordering::Relaxed)),
        ] {
            scrape.add(name, help, ConstCounter::new(count));
        }
    }
}
