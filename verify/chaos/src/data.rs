//! In-process data nodes: the client library's agent with a handler that stores no data.
//!
//! They register, send heartbeats, hold leases and carry out assignments. A monitor checks that no two of them serve a shard at
//! the same time.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use anyhow::Result;
use async_trait::async_trait;
use ruvector_cluster_data_node::agent::{Agent, AgentConfig, HostError, LeaseWatch, Outbox};
use ruvector_cluster_data_node::copies::TokioSpawn;
use ruvector_cluster_data_node::handler::{HandlerHost, HandlerOptions, ShardHandler};
use ruvector_cluster_protocol::clock::SystemClock;
use ruvector_cluster_protocol::ids::{Epoch, NodeId, ShardId};
use ruvector_cluster_protocol::wire::{Assignment, Phase, RegisterRequest, Role};
use ruvector_cluster_witness::{HistoryRecorder, control};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use ruvector_cluster_witness::recorder::Recorder;

/// The interval between two checks of which node serves each shard.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A data node's own view of its lease and primary roles.
#[derive(Default)]
pub(crate) struct NodeState {
    lease: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    /// The shards that it may serve as primary. Excludes shards that are not initialized yet or are being handed over.
    leads: Mutex<BTreeMap<ShardId, Epoch>>,
}

impl NodeState {
    fn leads(&self) -> MutexGuard<'_, BTreeMap<ShardId, Epoch>> {
        self.leads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the epoch under which the node currently serves `shard`.
    fn serves(&self, shard: ShardId) -> Option<Epoch> {
        // Check the lease last, as a real node does before each response.
        let epoch = self.leads().get(&shard).copied()?;
        let runs = self.lease.get()?;
        runs().then_some(epoch)
    }
}

struct Handler(Arc<NodeState>);

#[async_trait]
impl ShardHandler for Handler {
    fn attach(&self, lease: LeaseWatch) {
        // Called once per node.
        drop(self.0.lease.set(Box::new(move || lease.runs())));
    }

    async fn assigned(&self, assignment: &Assignment) -> Result<(), HostError> {
        let is_handed_over =
            assignment.migration.as_ref().is_some_and(|migration| migration.phase == Phase::HandingOver);
        if assignment.role == Role::Primary && !assignment.founding && !is_handed_over {
            self.0.leads().insert(assignment.shard, assignment.epoch);
        } else {
            self.0.leads().remove(&assignment.shard);
        }
        Ok(())
    }

    async fn unassigned(&self, shard: ShardId) -> Result<(), HostError> {
        self.0.leads().remove(&shard);
        Ok(())
    }

    async fn session_ended(&self) {
        self.0.leads().clear();
    }
}

/// Spawns data nodes with these names, and the monitor that checks them, on `tasks`.
pub(crate) fn start(
    names: &[String],
    coordinators: &[String],
    shards: u32,
    recorder: &Recorder,
    tasks: &mut JoinSet<()>,
) -> Result<()> {
    let mut states = Vec::new();
    for (n, name) in names.iter().enumerate() {
        let node: NodeId = name.parse()?;
        let (state, clock) = (Arc::new(NodeState::default()), Arc::new(SystemClock));
        let lease = LeaseWatch::new(clock.clone());
        let (reporter, outbox) = Outbox::new();
        let handler = Arc::new(Handler(state.clone()));
        let (spawn, options) = (Arc::new(TokioSpawn), HandlerOptions::default());
        let host = HandlerHost::start(node.clone(), handler, lease.clone(), reporter, spawn, options);
        let registration = RegisterRequest {
            addr: format!("{name}.invalid:1"),
            store_id: format!("store-of-{name}"),
            zone: None,
            rack: Some(format!("r{n}")),
            labels: BTreeMap::new(),
            capacity: None,
            capacity_bytes: None,
            accept_data_loss: false,
        };
        let control = control::connect(coordinators.to_vec(), crate::secure::credentials())?;
        let agent = Agent::new(AgentConfig::new(node, registration), control, host, clock, lease, outbox);
        states.push((name.clone(), state));
        let (recorder, name) = (recorder.clone(), name.clone());
        tasks.spawn(async move {
            let ended = agent.run(CancellationToken::new()).await;
            recorder.violation("a data node is never rejected permanently", format!("{name}: {ended:?}"));
        });
    }
    let recorder = recorder.clone();
    tasks.spawn(async move {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            for shard in (0..shards).map(ShardId) {
                if let Some(twice) = served_twice(&states, shard) {
                    recorder.violation("at most one data node serves a shard", twice);
                }
            }
        }
    });
    Ok(())
}

/// Describes two nodes that serve `shard` at the same moment, if there are any.
fn served_twice(states: &[(String, Arc<NodeState>)], shard: ShardId) -> Option<String> {
    let mut serving = states.iter().filter_map(|(name, state)| Some((name, state, state.serves(shard)?)));
    let (first, state, epoch) = serving.next()?;
    let (second, _, other) = serving.next()?;
    // If the first node still serves, it also did when the second one was checked.
    let still = state.serves(shard) == Some(epoch);
    still.then(|| format!("shard {shard} by {first} under {epoch:?} and by {second} under {other:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_primaries_with_valid_leases_are_detected() {
        let state = |name: &str, runs: bool, epoch: u64| {
            let state = NodeState::default();
            drop(state.lease.set(Box::new(move || runs)));
            state.leads().insert(ShardId(1), Epoch(epoch));
            (name.to_owned(), Arc::new(state))
        };
        let both = [state("d1", true, 1), state("d2", true, 2)];
        assert!(served_twice(&both, ShardId(1)).is_some());
        assert_eq!(served_twice(&both, ShardId(2)), None);
        assert_eq!(served_twice(&[state("d1", false, 1), state("d2", true, 2)], ShardId(1)), None);
    }
}
