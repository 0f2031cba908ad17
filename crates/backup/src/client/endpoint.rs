//! The connection options of all commands.

use std::path::PathBuf;

use ruvector_cluster_process::arguments::{duration_ms, host_port};
use ruvector_cluster_protocol::ids::{CollectionId, NodeId, check_host_port};

/// The options that say how to reach one collection.
#[derive(clap::Args)]
pub struct Connection {
    #[command(flatten)]
    pub(super) endpoint: Endpoint,
    /// The collection: its name, an alias or @ID. Defaults to the collection `default`.
    #[arg(long, value_name = "NAME", value_parser = collection_name, help_heading = "Connection options")]
    pub(super) collection: Option<String>,
}

/// The options that say how to reach the cluster.
#[derive(clap::Args)]
#[command(next_help_heading = "Connection options")]
pub struct Endpoint {
    /// The address of any node, as HOST:PORT or a URL.
    #[arg(long, default_value = "127.0.0.1:7100", value_parser = node_url)]
    pub url: String,
    /// An access file with the CA and a token, for a secure cluster. RUVECTOR_CLUSTER_TOKEN overrides the token.
    #[arg(long, value_name = "FILE", env = "RUVECTOR_CLUSTER_ACCESS")]
    pub access: Option<PathBuf>,
    /// How long to retry a request while the node is unreachable, unavailable or overloaded.
    #[arg(long = "retry-for", value_name = "DURATION", default_value = "60s", value_parser = duration_ms)]
    pub retry_for_ms: u64,
}

fn node_url(text: &str) -> Result<String, String> {
    check_host_port(host_port(text)).map(|()| text.to_owned())
}

pub(crate) fn collection_name(text: &str) -> Result<String, String> {
    let is_name = NodeId::new(text).is_ok() && text.bytes().any(|byte| byte != b'.');
    let is_valid = is_name || CollectionId::from_reference(text).is_some();
    is_valid
        .then(|| text.to_owned())
        .ok_or_else(|| "expected 1 to 64 characters from A-Z a-z 0-9 . _ -, or @ID".to_owned())
}
