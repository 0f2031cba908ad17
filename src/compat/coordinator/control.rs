//! Deprecated wrappers that keep the methods of [`Coordinator`] reachable under the names and signatures of earlier releases.

#![allow(deprecated, reason = "defines the deprecated items")]

use std::sync::Arc;

use async_trait::async_trait;
use ruvector_cluster_protocol::clock::Clock;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{FullHeartbeat, HeartbeatRequest, HeartbeatResponse};
use ruvector_cluster_raft::{Leadership, LeadershipState, ProposeError, ReadError};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{as_command, lease_request};
use crate::driver::{Coordinator, HeartbeatError, Host};
use crate::engine::coordinator::routine::LocalFacts;
use crate::engine::leader_view::LeaderView;
use crate::engine::metadata::{Envelope, LogEntry, Metadata, Op, Outcome};

/// The interface of a coordinator from [`Coordinator::new`] to the control cluster.
#[deprecated(note = "internal to the control node")]
#[async_trait]
pub trait Control: Send + Sync + 'static {
    /// Subscribes to this control node's view of the leadership.
    fn leadership(&self) -> watch::Receiver<LeadershipState>;

    /// Proposes a command, but only if this node still leads in the term of `leadership`.
    ///
    /// # Errors
    /// The reason why there is no outcome. If the outcome is unknown, the command may still be applied.
    async fn propose_fenced(
        &self,
        leadership: Leadership,
        envelope: &Envelope,
    ) -> Result<Outcome, ProposeError>;

    /// Waits until a quorum confirms, after this call, that this node leads in the term of `leadership`. By then,
    /// everything that was acknowledged before the call is published locally.
    ///
    /// # Errors
    /// If the leadership could not be confirmed. It may have ended.
    async fn confirm(&self, leadership: Leadership) -> Result<(), ReadError>;
}

/// A host that proposes only what an [`Envelope`] can hold.
struct ControlHost(Arc<dyn Control>);

#[async_trait]
impl Host for ControlHost {
    fn name(&self) -> &str {
        ""
    }

    fn leadership(&self) -> watch::Receiver<LeadershipState> {
        self.0.leadership()
    }

    fn local_facts(&self) -> LocalFacts {
        LocalFacts::default()
    }

    fn supports(&self, op: &Op) -> bool {
        op.changes().is_some()
    }

    async fn propose(&self, leadership: Leadership, entry: &LogEntry) -> Result<Outcome, ProposeError> {
        let command = as_command(&entry.op).ok_or(ProposeError::Stopped)?;
        self.0.propose_fenced(leadership, &Envelope::new(&entry.actor, None, command)).await
    }

    async fn confirm(&self, leadership: Leadership) -> Result<(), ReadError> {
        self.0.confirm(leadership).await
    }
}

impl Coordinator {
    /// Creates a coordinator and its task. The task acts while this node is the leader, and ends when `shutdown`
    /// is cancelled. It decides on liveness, failovers and migrations only.
    #[deprecated(note = "internal to the control node")]
    pub fn new(
        control: Arc<dyn Control>,
        published: watch::Receiver<Arc<Metadata>>,
        clock: Arc<dyn Clock>,
        shutdown: CancellationToken,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        Self::hosted(Arc::new(ControlHost(control)), published, clock, shutdown)
    }

    /// The former name of [`Coordinator::leader_view`].
    #[deprecated(note = "use `leader_view`")]
    pub fn soft(&self) -> Option<Arc<LeaderView>> {
        self.leader_view()
    }

    /// Records a data node's heartbeat and grants its lease, after a quorum has confirmed this leadership.
    ///
    /// The response has `lease_ms` 0 if nothing is granted, for example while the node is committed as down or its
    /// lease is expiring.
    ///
    /// # Errors
    /// [`HeartbeatError`], in which case no lease is extended.
    #[deprecated(note = "internal to the control node")]
    pub async fn renew_lease(
        &self,
        node: &NodeId,
        request: &FullHeartbeat,
    ) -> Result<HeartbeatResponse, HeartbeatError> {
        let response =
            self.confirm_and_handle(|state, received| lease_request(state, node, request, received)).await?;
        Ok(response.lease)
    }

    /// Calls [`Coordinator::renew_lease`] with a superseded request type.
    ///
    /// # Errors
    /// [`HeartbeatError`], in which case no lease is extended.
    #[deprecated(note = "internal to the control node")]
    pub async fn heartbeat(
        &self,
        node: &NodeId,
        request: &HeartbeatRequest,
    ) -> Result<HeartbeatResponse, HeartbeatError> {
        self.renew_lease(node, &FullHeartbeat::from(request)).await
    }
}
