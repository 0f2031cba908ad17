//! The seams of a control node.

use std::sync::Arc;

use ruvector_cluster_client::clock::{Clock, SystemClock};
use ruvector_cluster_client::gossip::Reach;
use ruvector_cluster_client::resolve;
use ruvector_cluster_raft::Compaction;
use ruvector_cluster_raft::http::HttpTransport;
use ruvector_cluster_raft::transport::Transport;
use ruvector_cluster_storage::{Disk, OpenOptions, RealDisk, Rows, SledRows};
use tokio::runtime::Handle;

use super::error::ServerError;
use crate::config::Config;
use crate::security::Security;
use crate::state_machine::Observer;

/// What a control node reaches the outside through.
pub struct Parts {
    /// Its files.
    pub disk: Arc<dyn Disk>,
    /// Its stored rows.
    pub rows: Arc<dyn Rows>,
    /// Its way to other control nodes.
    pub transport: Arc<dyn Transport>,
    /// Its clocks.
    pub clock: Arc<dyn Clock>,
    /// Whom it gossips with; none: it does not gossip.
    pub gossip: Option<Reach>,
    /// How its files are opened.
    pub open: OpenOptions,
    /// When snapshots are made and how much log stays.
    pub compaction: Compaction,
    /// For everything random in Raft; None draws from the system.
    pub seed: Option<u64>,
    /// Tells this process's request ids from others'.
    pub request_prefix: u64,
    /// Is told each entry that is applied: for simulations.
    pub observer: Option<Observer>,
    /// Where clients are answered; none: where everything else runs. Apart, consensus and the count of leases don't stand in line
    /// behind requests.
    pub clients: Option<Handle>,
}

impl Parts {
    /// The machine's own.
    ///
    /// # Errors
    /// When the HTTP client or the system's random source cannot be had.
    pub fn of_this_machine(config: &Config) -> Result<Self, ServerError> {
        Self::with_security(config, None)
    }

    /// The same, with TLS between control nodes if there is `security`.
    ///
    /// # Errors
    /// As there.
    pub fn with_security(config: &Config, security: Option<&Security>) -> Result<Self, ServerError> {
        Ok(Self {
            disk: Arc::new(RealDisk::new(config.data_dir.clone())),
            rows: Arc::new(SledRows::new(config.data_dir.join("rows"))),
            transport: Arc::new(transport(security)?),
            clock: Arc::new(SystemClock),
            gossip: config.gossip.then(Reach::default),
            open: OpenOptions::new(config.node_id.as_str()),
            compaction: Compaction::default(),
            seed: None,
            request_prefix: getrandom::u64().map_err(|e| ServerError::Setup(e.to_string().into()))?,
            observer: None,
            clients: None,
        })
    }
}

/// The way to other control nodes over the network.
pub(crate) fn transport(security: Option<&Security>) -> Result<HttpTransport, ServerError> {
    let transport = match security {
        Some(security) => HttpTransport::secure(resolve::shared(), security.credentials()),
        None => HttpTransport::resolving(resolve::shared()),
    };
    transport.map_err(|error| ServerError::Setup(error.into()))
}
