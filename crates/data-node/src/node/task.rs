//! Runs the background work of a data node, from its registration to its shutdown.

use std::future::IntoFuture;
use std::io;
use std::time::Duration;

use futures::future::join;
use ruvector_cluster_protocol::control::ControlClient;
use ruvector_cluster_protocol::gossip::{Gossip, GossipConfig, find_control_nodes};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::{DataNode, NodeError, shutdown};
use crate::agent::{Agent, LeaseWatch};
use crate::audience::Sources;
use crate::gateway::server_state::ServerState;
use crate::storage::disk_watch;
use crate::store::ShardStore;

/// The time in which a node with a hung disk hands its roles over at a shutdown. That needs no disk, but the later steps do.
const LEAVE_WAIT: Duration = Duration::from_secs(5);
/// A shutdown does not wait for a disk on which a call has hung for this long. A slow shutdown that makes progress is not cut short.
const GIVE_UP_MS: u64 = 5_000;

/// The background work of an opened node: its agent, gossip and graceful shutdown.
pub struct NodeTask<S: ShardStore> {
    pub(super) node: DataNode<S>,
    pub(super) agent: Agent,
    pub(super) server_state: ServerState,
    pub(super) control: ControlClient,
    pub(super) gossip: Option<GossipConfig>,
    pub(super) stop: CancellationToken,
}

impl<S: ShardStore> NodeTask<S> {
    /// Returns a token that is cancelled when your HTTP server must stop accepting connections. That is after the shutdown, once
    /// other nodes have taken over. If the server stops earlier, other nodes briefly get refused connections.
    pub fn closing(&self) -> CancellationToken {
        self.server_state.closing.clone()
    }

    /// Registers the node and serves until `shutdown` or an error. `server` runs your HTTP server. It must stop accepting
    /// connections when [`closing`](NodeTask::closing) is cancelled, and return once the requests in flight have completed.
    ///
    /// After `shutdown`, the node completes the writes in flight, ends its lease and reports that, so that other nodes take over
    /// immediately. Then the server closes, which may take 10 s. Finally the copies are flushed. If no other node has a copy, the
    /// server closes first.
    ///
    /// If the disk hangs, this returns after about 5 s with calls still running on tokio's blocking threads. Dropping a runtime
    /// waits for those, so end yours with `Runtime::shutdown_timeout`, or exit the process.
    ///
    /// Correctness does not depend on a graceful shutdown: after a crash, the other nodes take over once they notice it.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn run(
        self,
        shutdown: CancellationToken,
        server: impl IntoFuture<Output = io::Result<()>>,
    ) -> Result<(), NodeError> {
        let Self { node, agent, server_state, control, gossip, stop } = self;
        let inner = node.inner.clone();
        let background = async move {
            join(inner.for_agent.integrity.run(&inner.gateway), inner.for_agent.indexes.run()).await
        };
        tokio::spawn(stop.clone().run_until_cancelled_owned(background));
        if let Some(security) = node.inner.security.clone() {
            tokio::spawn(stop.clone().run_until_cancelled_owned(async move { security.run().await }));
        }
        let audience = node.inner.audience.clone();
        let sources = Sources {
            control: control.clone(),
            map: node.inner.router.cache().clone(),
            credentials: node.credentials(),
            gossip_seeds: gossip.iter().flat_map(|config| config.seeds.clone()).collect(),
        };
        tokio::spawn(stop.clone().run_until_cancelled_owned(async move { audience.follow(sources).await }));
        if let Some(config) = gossip {
            let map = node.inner.router.cache().clone();
            // This task ends when the node has stopped, and gossip ends with it.
            tokio::spawn(find_control_nodes(
                Gossip::start_sealed(config, node.credentials()),
                control,
                map,
                stop.clone(),
            ));
        }
        // Stops the tasks even if this future is dropped early.
        let _stop_on_drop = stop.clone().drop_guard();
        let (inner, map) = (&node.inner, node.inner.router.cache().clone());
        let is_alone = move || map.get().is_some_and(|map| map.node_count() <= 1);
        let _watching = AbortOnDropHandle::new(tokio::spawn(disk_watch::run(
            inner.copies.clone(),
            inner.lease.clone(),
            is_alone,
        )));
        let hung_after_shutdown = async {
            shutdown.cancelled().await;
            sleep(LEAVE_WAIT).await;
            until_hung(&inner.lease).await;
        };
        let ended = tokio::select! {
            ended = shutdown::serve(agent, server_state, shutdown.clone(), server.into_future()) => ended,
            () = hung_after_shutdown => Ok(()),
            (never, ()) = join(inner.check_links(), node.watch_catching_up()) => match never {},
        };
        stop.cancel();
        let is_closed = tokio::select! {
            biased;
            () = until_hung(&inner.lease) => false,
            () = inner.copies.close() => true,
        };
        if !is_closed {
            tracing::error!(
                "the disk hangs, so the node stops without closing its copies; nothing acknowledged is lost"
            );
            // The hung calls may still complete. So the directory stays locked until the process exits.
            std::mem::forget(node);
        }
        ended
    }
}

async fn until_hung(lease: &LeaseWatch) {
    while lease.disk().wait_ms() < GIVE_UP_MS {
        sleep(Duration::from_millis(100)).await;
    }
}
