//! An in-memory mock of the control plane, for tests of data nodes. It uses the API's wire types.
//!
//! The mock is the type [`Coordinator`]. It implements [`Exchange`], the transport to control nodes, so a [`ControlClient`] can
//! call the mock in-process ([`Coordinator::client`]). [Agents](crate::agent) and [routers](ruvector_cluster_protocol::router)
//! reach the mock through such a client. Like the real control plane, the mock registers nodes, grants leases
//! (docs/internals/design.md, "Leases"), validates heartbeats and reports, advances migrations when reports arrive, and serves
//! long polls.
//!
//! Unlike the real coordinator, the mock leaves these decisions to the test: the initial placement of shards
//! ([`Coordinator::found`]), which nodes are down ([`Coordinator::expire`]), and which shards migrate. The test can also inject
//! [`Faults`].
//!
//! Caveats:
//! - There is one control node, which never loses leadership and persists nothing.
//! - The mock has no throttling and no timeouts, and migrations start immediately.
//! - After a copy is reported as lost, it returns to the in-sync set only if the test calls [`Coordinator::migrate`].
//! - Placement rules are not checked.
//! - Each change scans the whole state, which is fast enough for a few hundred shards.

mod assignments;
mod faults;
mod leases;
mod migrate;
mod refusal;
mod reports;
mod routes;
mod rows;
#[cfg(test)]
mod tests;
mod views;
mod watching;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;

pub use faults::{Faults, Lost};
use rows::Rows;
#[cfg(doc)]
use ruvector_cluster_protocol::control::Exchange;
use ruvector_cluster_protocol::control::{ControlClient, ControlError, ControlOptions};
use ruvector_cluster_protocol::ids::{Incarnation, MigrationId, NodeId, Revision, ShardId};
use ruvector_cluster_protocol::wire::{
    Assignment, HeldShard, Migration, Node, Problem, Report, ReportResult, Shard, WithoutQuorum,
};

/// Timeout of [`Coordinator::until`], far longer than any machine needs.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How often `until` checks its condition. It polls, since tests also wait for state that is never committed.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// The settings of the cluster.
#[derive(Clone, Debug)]
pub struct CoordinatorOptions {
    /// The number of shards.
    pub num_shards: u32,
    /// The number of copies of each shard.
    pub replication_factor: u32,
    /// Duration of a lease, in milliseconds.
    pub lease_ms: u64,
    /// The heartbeat interval, in milliseconds.
    pub heartbeat_interval_ms: u64,
}

impl Default for CoordinatorOptions {
    /// Uses 4 shards with 2 copies each, leases of 800 ms, and a heartbeat every 100 ms.
    fn default() -> Self {
        Self { num_shards: 4, replication_factor: 2, lease_ms: 800, heartbeat_interval_ms: 100 }
    }
}

/// A received report and its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Taken {
    /// The node that sent it.
    pub node: NodeId,
    /// The node's incarnation.
    pub incarnation: Incarnation,
    /// The report.
    pub report: Report,
    /// The result.
    pub result: ReportResult,
}

/// The mock coordinator. Clones share its state.
#[derive(Clone)]
pub struct Coordinator {
    inner: Arc<Inner>,
}

struct Inner {
    rows: Mutex<Rows>,
    published: watch::Sender<Revision>,
    faults: watch::Sender<Faults>,
}

impl Coordinator {
    /// Creates a cluster without nodes.
    pub fn new(options: CoordinatorOptions) -> Self {
        let rows = Rows::new(&options);
        let published = watch::channel(rows.revision).0;
        let faults = watch::channel(Faults::default()).0;
        Self { inner: Arc::new(Inner { rows: Mutex::new(rows), published, faults }) }
    }

    /// Returns a client that is connected to this coordinator.
    ///
    /// # Errors
    /// As [`ControlClient::over`].
    pub fn client(&self) -> Result<ControlClient, ControlError> {
        let options = ControlOptions::new(vec!["coordinator.test:7000".to_owned()]);
        ControlClient::over(options, Arc::new(self.clone()))
    }

    /// Assigns all unassigned shards to the registered nodes, round-robin. Shard 0 gets the first nodes in order of id, with the
    /// first as its primary.
    pub fn found(&self) {
        self.change(Rows::found);
    }

    /// Starts a migration, as `POST /v1/migrations` does. Without `from`, the copy of the primary moves.
    ///
    /// # Errors
    /// The reason for the rejection. The state is unchanged.
    pub fn migrate(
        &self,
        shard: ShardId,
        to: &NodeId,
        from: Option<&NodeId>,
    ) -> Result<MigrationId, Box<Problem>> {
        self.change(|rows| rows.migrate(shard, to, from, None)).map_err(|refusal| Box::new(refusal.problem()))
    }

    /// Removes a replica.
    ///
    /// # Errors
    /// The reason for the rejection. The state is unchanged.
    pub fn remove(&self, shard: ShardId, from: &NodeId) -> Result<MigrationId, Box<Problem>> {
        self.change(|rows| rows.remove(shard, from)).map_err(|refusal| Box::new(refusal.problem()))
    }

    /// Cancels a migration.
    ///
    /// # Errors
    /// `too_late` once the migration has reached `handing_over`. The state is unchanged.
    pub fn cancel(&self, migration: MigrationId) -> Result<(), Box<Problem>> {
        self.change(|rows| rows.cancel(migration)).map_err(|refusal| Box::new(refusal.problem()))
    }

    /// Stops granting leases to the node, waits for its lease to expire (1.05 times the duration), then declares it down and
    /// fails over its shards. The real coordinator does the same when heartbeats stop.
    pub async fn expire(&self, node: &NodeId) {
        let until = self.rows().stop_granting(node);
        if let Some(until) = until {
            tokio::time::sleep_until(until).await;
        }
        self.declare_down(node);
    }

    /// Declares the node down immediately and fails over its shards. Safe only if its lease has expired or its process has ended.
    pub fn declare_down(&self, node: &NodeId) {
        self.change(|rows| rows.declare_down(node));
    }

    /// Declares the node alive, and grants it leases again.
    pub fn declare_alive(&self, node: &NodeId) {
        self.change(|rows| rows.declare_alive(node));
    }

    /// Treats all copies of the node as lost, as if it had reported that, or had registered with another store.
    pub fn wipe(&self, node: &NodeId) {
        self.change(|rows| rows.wipe(node));
    }

    /// Invalidates the node's incarnation. Its next request is rejected, and it must register again.
    pub fn forget_run(&self, node: &NodeId) {
        self.change(|rows| rows.forget_run(node));
    }

    /// Sets `without_quorum`, which nodes learn from their next heartbeat. The mock starts with `stop`.
    pub fn set_without_quorum(&self, without_quorum: WithoutQuorum) {
        self.rows().without_quorum = without_quorum;
    }

    /// Drops the history of changes. Requests for changes since an earlier revision then fail with 410.
    pub fn compact(&self) {
        self.rows().compact();
    }

    /// Changes the injected faults.
    pub fn fault(&self, change: impl FnOnce(&mut Faults)) {
        self.inner.faults.send_modify(change);
    }

    /// Looks up a shard.
    pub fn shard(&self, shard: ShardId) -> Option<Shard> {
        self.rows().shard_view(shard)
    }

    /// Looks up a node.
    pub fn node(&self, node: &NodeId) -> Option<Node> {
        self.rows().node_view(node)
    }

    /// Looks up a migration.
    pub fn migration(&self, migration: MigrationId) -> Option<Migration> {
        self.rows().migration_view(migration)
    }

    /// Returns a node's assignments, sorted by shard id.
    pub fn assignments(&self, node: &NodeId) -> Vec<Assignment> {
        self.rows().assignments_of(node)
    }

    /// Returns the copies that the node listed in its heartbeats, sorted by shard id.
    pub fn held(&self, node: &NodeId) -> Vec<HeldShard> {
        self.rows().held_by(node)
    }

    /// Returns the `installed_revision` of the node's last heartbeat.
    pub fn installed(&self, node: &NodeId) -> Revision {
        self.rows().installed_at(node)
    }

    /// Returns all reports received so far, accepted or rejected, in order.
    pub fn reports(&self) -> Vec<Taken> {
        self.rows().taken.clone()
    }

    /// Waits until `condition` holds.
    ///
    /// # Panics
    /// If the condition doesn't hold within a minute. The message includes `what`.
    pub async fn until(&self, what: &str, condition: impl Fn(&Self) -> bool) {
        let waiting = async {
            while !condition(self) {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        let waited = tokio::time::timeout(TIMEOUT, waiting).await;
        assert!(waited.is_ok(), "timed out waiting for {what}; reports received: {:#?}", self.reports());
    }

    /// Waits until every shard has been initialized by its primary.
    ///
    /// # Panics
    /// As [`Coordinator::until`].
    pub async fn until_opened(&self) {
        self.until("open shards", |coordinator| coordinator.rows().is_opened()).await;
    }

    /// Waits until a migration has ended, and returns it.
    ///
    /// # Panics
    /// As [`Coordinator::until`], which includes the case that the migration does not exist.
    pub async fn until_ended(&self, migration: MigrationId) -> Migration {
        let ended = |coordinator: &Self| coordinator.migration(migration).filter(|m| m.phase.is_ended());
        self.until(&format!("the end of migration {migration}"), |coordinator| ended(coordinator).is_some())
            .await;
        match ended(self) {
            Some(migration) => migration,
            None => unreachable!("finished migrations are never removed"),
        }
    }

    fn rows(&self) -> MutexGuard<'_, Rows> {
        // A test that panicked has failed anyway.
        self.inner.rows.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs one command. All its changes get the same revision.
    fn change<T>(&self, f: impl FnOnce(&mut Rows) -> T) -> T {
        let mut rows = self.rows();
        let result = rows.commit(f);
        let revision = rows.revision;
        drop(rows);
        self.inner.published.send_if_modified(|published| {
            let is_newer = *published < revision;
            *published = (*published).max(revision);
            is_newer
        });
        result
    }
}
