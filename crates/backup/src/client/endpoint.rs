//! The connection options of all commands.

use std::path::PathBuf;

use ruvector_cluster_process::arguments::{address_list, duration_ms, host_port};
use ruvector_cluster_protocol::ids::{CollectionId, NodeId, check_host_port};

use crate::UsageError;

pub(super) const URL_VARIABLE: &str = "RUVECTOR_CLUSTER_URL";
const DEFAULT_URL: &str = "127.0.0.1:7100";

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
    /// The addresses of any nodes or their proxies, as HOST:PORT or URLs [default: RUVECTOR_CLUSTER_URL, or those in the access
    /// file, or 127.0.0.1:7100]
    #[arg(long, value_name = "HOST:PORT,...", value_parser = url_list, aliases = ["seeds", "coordinators"])]
    pub url: Option<String>,
    /// An access file with the addresses, the CA and a token, for a secure cluster. RUVECTOR_CLUSTER_TOKEN overrides the token.
    #[arg(long, value_name = "FILE", env = "RUVECTOR_CLUSTER_ACCESS", hide_env_values = true)]
    pub access: Option<PathBuf>,
    /// How long to retry a request while the nodes are unreachable, unavailable or overloaded.
    #[arg(long = "retry-for", value_name = "DURATION", default_value = "60s", value_parser = duration_ms)]
    pub retry_for_ms: u64,
}

impl Endpoint {
    /// Returns at least one URL. Precedence: `--url`, the value of [`URL_VARIABLE`], the access file's URLs, the default.
    pub(super) fn urls(
        &self,
        variable: Option<String>,
        of_file: Option<Vec<String>>,
    ) -> Result<Vec<String>, UsageError> {
        let sources = [
            ("--url", self.url.clone()),
            (URL_VARIABLE, variable),
            ("`urls` in the access file", of_file.map(|urls| urls.join(","))),
        ];
        for (source, text) in sources {
            if let Some(text) = text.filter(|text| !text.is_empty()) {
                return split_urls(&text).map_err(|why| UsageError(format!("{source}: {why}")));
            }
        }
        Ok(vec![DEFAULT_URL.to_owned()])
    }
}

fn split_urls(text: &str) -> Result<Vec<String>, String> {
    let urls: Vec<String> = address_list(text)?.into_iter().map(str::to_owned).collect();
    urls.iter().try_for_each(|url| check_host_port(host_port(url)))?;
    if urls.is_empty() { Err("expected at least one HOST:PORT".to_owned()) } else { Ok(urls) }
}

fn url_list(text: &str) -> Result<String, String> {
    split_urls(text).map(|_| text.to_owned())
}

pub(crate) fn collection_name(text: &str) -> Result<String, String> {
    let is_name = NodeId::new(text).is_ok() && text.bytes().any(|byte| byte != b'.');
    let is_valid = is_name || CollectionId::from_reference(text).is_some();
    is_valid
        .then(|| text.to_owned())
        .ok_or_else(|| "expected 1 to 64 characters from A-Z a-z 0-9 . _ -, or @ID".to_owned())
}
