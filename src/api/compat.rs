//! The released forms of this module's error type, methods and functions. Each is a deprecated adapter.

#![allow(deprecated, reason = "defines the deprecated items")]

mod error;

use std::sync::Arc;

use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_raft::Leadership;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use self::error::{ApiError, Code};
use super::app::App;
use super::caller::Caller;
use super::limits::{Limits, Permit};
use super::wakeups::wakeups;
use crate::engine::leader_view::LeaderView;
use crate::engine::metadata::{Answer, Command, Metadata, RequestKey};

impl App {
    /// The former name of [`App::leader_view`].
    #[deprecated(note = "use `leader_view`")]
    pub fn soft(&self) -> Option<Arc<LeaderView>> {
        self.leader_view()
    }

    /// Returns a state that includes every change acknowledged before this call.
    ///
    /// # Errors
    /// 503 without a leader or before the cluster is bootstrapped.
    #[deprecated(note = "call `read_index` on `node`, and then `published`")]
    pub async fn read_linearizable(&self) -> Result<Arc<Metadata>, ApiError> {
        self.linearizable_state().await.map_err(ApiError::of)
    }

    /// Proposes a command from within this process and returns its outcome. Its events have the actor `client`.
    ///
    /// # Errors
    /// The command's rejection, or the error of the proposal.
    #[deprecated(note = "call the HTTP API")]
    pub async fn propose(
        &self,
        key: Option<RequestKey>,
        command: Command,
    ) -> Result<(Revision, Answer), ApiError> {
        self.propose_for(&Caller::client(None), key, command).await.map_err(ApiError::of)
    }

    /// Like [`App::propose`], but records `actor`. With a `fence`, proposes only while this node leads in that term.
    ///
    /// # Errors
    /// The same as for `propose`.
    #[deprecated(note = "call the HTTP API")]
    pub async fn propose_as(
        &self,
        actor: String,
        key: Option<RequestKey>,
        fence: Option<Leadership>,
        command: Command,
    ) -> Result<(Revision, Answer), ApiError> {
        self.propose_fenced(&Caller::named(actor), key, fence, command).await.map_err(ApiError::of)
    }
}

impl Limits {
    /// Acquires a permit for a write. The adaptive limit applies only if this node `leads`.
    ///
    /// # Errors
    /// 429 when all are taken.
    #[deprecated(note = "the router acquires its own permits")]
    pub fn write(&self, leads: bool) -> Result<Permit, ApiError> {
        self.write_permit(leads).map_err(ApiError::of)
    }

    /// Acquires a permit for a heartbeat, reports or a registration.
    ///
    /// # Errors
    /// 429 when all are taken.
    #[deprecated(note = "the router acquires its own permits")]
    pub fn node_write(&self) -> Result<Permit, ApiError> {
        self.node_write_permit().map_err(ApiError::of)
    }

    /// Acquires a permit for a read that may be forwarded.
    ///
    /// # Errors
    /// 429 when all are taken.
    #[deprecated(note = "the router acquires its own permits")]
    pub fn read(&self) -> Result<Permit, ApiError> {
        self.read_permit().map_err(ApiError::of)
    }

    /// Acquires a permit for a watch or a long poll.
    ///
    /// # Errors
    /// 429 when all are taken.
    #[deprecated(note = "the router acquires its own permits")]
    pub fn stream(&self) -> Result<Permit, ApiError> {
        self.stream_permit().map_err(ApiError::of)
    }

    /// Acquires a permit for a plan.
    ///
    /// # Errors
    /// 429 when all are taken.
    #[deprecated(note = "the router acquires its own permits")]
    pub fn plan(&self) -> Result<Permit, ApiError> {
        self.plan_permit().map_err(ApiError::of)
    }

    /// Acquires a permit for a backup.
    ///
    /// # Errors
    /// 429 when all are taken.
    #[deprecated(note = "the router acquires its own permits")]
    pub fn backup(&self) -> Result<Permit, ApiError> {
        self.backup_permit().map_err(ApiError::of)
    }
}

/// The former name of [`wakeups()`].
#[deprecated(note = "use `wakeups`")]
pub fn news(
    state: watch::Receiver<Arc<Metadata>>,
    shutdown: CancellationToken,
) -> (watch::Receiver<()>, impl Future<Output = ()> + Send + 'static) {
    wakeups(state, shutdown)
}
