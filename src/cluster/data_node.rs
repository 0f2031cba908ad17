//! The data node of an embedded `Cluster`: registers the caller's process, sends heartbeats, and passes the node's assignments to
//! the caller's `ShardHandler`.

use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use ruvector_cluster_data_node::agent::{Agent, AgentConfig, AgentError, LeaseWatch, Outbox};
use ruvector_cluster_data_node::copies::TokioSpawn;
use ruvector_cluster_data_node::handler::{HandlerHost, HandlerOptions, ShardHandler};
use ruvector_cluster_data_node::node::DataDir;
use ruvector_cluster_data_node::unstable::PersistingHost;
use ruvector_cluster_protocol::clock::SystemClock;
use ruvector_cluster_protocol::control::{Call, ControlClient};
use ruvector_cluster_protocol::gossip::{Gossip, GossipConfig, Me, Reach};
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::RegisterRequest;
use ruvector_cluster_protocol::wire::security::CertificateRequest;
use ruvector_cluster_security::{Credentials, Gate, REREAD_EVERY};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::Result;
use super::config::Checked;
use crate::engine::metadata::Metadata;
use crate::security::NO_KEY_PEM;

/// The layout tag of the data directory. The handler manages its copies itself.
const LAYOUT: &str = "embedded";

/// How long a stopping node waits for handler tasks that are in flight.
const CLOSE_WAIT: Duration = Duration::from_secs(10);

/// A data node that is opened but not yet registered.
pub(super) struct DataNode {
    node: NodeId,
    registration: RegisterRequest,
    dir: Arc<DataDir>,
    handler: Arc<dyn ShardHandler>,
    gossip: Option<GossipConfig>,
    credentials: Option<Credentials>,
}

impl DataNode {
    pub(super) fn open(checked: &Checked, gate: Gate, credentials: Option<Credentials>) -> Result<Self> {
        let node = checked.server.node_id.clone();
        let dir = Arc::new(DataDir::open(&checked.data_node_dir, &node, LAYOUT)?);
        let registration = checked.registration(dir.identity().store_id);
        let gossip = checked.server.gossip.then(|| gossip_config(checked, &registration, gate));
        Ok(Self { node, registration, dir, handler: checked.handler.clone(), gossip, credentials })
    }

    /// Registers and serves until `shutdown`, then waits for the handler's tasks.
    pub(super) async fn run(
        self,
        control: ControlClient,
        state: watch::Receiver<Arc<Metadata>>,
        shutdown: CancellationToken,
    ) -> std::result::Result<(), AgentError> {
        let clock = Arc::new(SystemClock);
        let lease = LeaseWatch::new(clock.clone());
        let (reporter, outbox) = Outbox::new();
        let options = HandlerOptions::default();
        let spawn = Arc::new(TokioSpawn);
        let handled =
            HandlerHost::start(self.node.clone(), self.handler, lease.clone(), reporter, spawn, options);
        let host = Arc::new(PersistingHost::new(handled.clone(), self.dir.clone()));
        let reserving = self
            .credentials
            .as_ref()
            .map(|_| reserve_name(self.node.clone(), control.clone(), state.clone()));
        let config = AgentConfig::new(self.node, self.registration);
        let agent = Agent::new(config, control, host, clock, lease, outbox).remembering_in(self.dir.path());
        let gossiping = async {
            match self.gossip {
                Some(config) => gossip(config, self.credentials, state).await,
                None => std::future::pending().await,
            }
        };
        let ended = tokio::select! {
            ended = agent.run(shutdown) => ended,
            () = gossiping => Ok(()),
            Some(()) = OptionFuture::from(reserving) => Ok(()),
        };
        if tokio::time::timeout(CLOSE_WAIT, handled.close()).await.is_err() {
            tracing::warn!(
                "abandoning shard handler tasks that did not finish in {} s",
                CLOSE_WAIT.as_secs()
            );
        }
        ended
    }
}

/// Keeps [`NO_KEY_PEM`] recorded for this process's name, which marks its data node as embedded. Never returns.
async fn reserve_name(node: NodeId, control: ControlClient, state: watch::Receiver<Arc<Metadata>>) {
    let request = CertificateRequest { public_key_pem: NO_KEY_PEM.to_owned() };
    let reserve = async || {
        let call = Call::write(http::Method::POST, format!("/v1/nodes/{node}/certificate"), &request)?;
        control.send::<serde::de::IgnoredAny>(&call.unkeyed().urgent()).await
    };
    loop {
        let is_free = state.borrow().security().key_of(&node).is_none();
        if is_free && let Err(error) = reserve().await {
            tracing::debug!(%node, %error, "cannot reserve the node's name yet; retrying");
        }
        tokio::time::sleep(REREAD_EVERY).await;
    }
}

/// Builds the data node's gossip configuration, which uses the address of the API.
fn gossip_config(checked: &Checked, registration: &RegisterRequest, gate: Gate) -> GossipConfig {
    let (node, addr) = (checked.server.node_id.clone(), registration.addr.clone());
    GossipConfig {
        me: Me::Data { node, addr, store_id: registration.store_id.clone() },
        listen: checked.server.listen,
        advertise: checked.advertised().to_owned(),
        seeds: GossipConfig::seeds_of(checked.server.seeds.iter().map(String::as_str)),
        reach: Reach::default(),
        gate,
    }
}

/// Gossips until dropped, and announces the cluster id once it is known.
async fn gossip(
    config: GossipConfig,
    credentials: Option<Credentials>,
    mut state: watch::Receiver<Arc<Metadata>>,
) {
    let gossip = Gossip::start_sealed(config, credentials);
    let founded = state.wait_for(|state| state.founded().is_some()).await;
    let cluster_id = founded.ok().and_then(|state| Some(state.founded()?.cluster_id.clone()));
    if let Some(cluster_id) = cluster_id {
        gossip.set_cluster_id(&cluster_id);
    }
    std::future::pending().await
}
