//! A control node's configuration. It is validated before anything is opened.
//!
//! Precedence: flag, environment variable, TOML file, default. An error names the option as the operator typed it. If the name is
//! mistyped, the error suggests the correct one.

mod environment;
mod error;
mod options;
mod security;
#[cfg(test)]
mod tests;
mod values;

use std::net::SocketAddr;
use std::path::PathBuf;

use ruvector_cluster_process::arguments::{address_list, host_port, is_https};
use ruvector_cluster_process::filter;
use ruvector_cluster_protocol::ids::{NodeId, check_host_port};
use ruvector_cluster_protocol::origin::AllowedOrigins;
use ruvector_cluster_raft::Timing;
use ruvector_cluster_security::Audience;

use crate::engine::metadata::{Settings, check_domain_name};

pub use environment::{environment, unknown_variables};
pub(crate) use error::ConfigError;
pub use options::{ENV_PREFIX, OPTIONS};
pub use security::SecurityOptions;
pub(crate) use values::{Sources, Values, parse_duration_ms};

/// The default offset of the peer listener's port from the client listener's.
pub(crate) const PEER_PORT_OFFSET: u16 = 1_000;

/// The default of `--replace-voter-after`.
pub const REPLACE_VOTER_AFTER_MS: u64 = 600_000;

/// A control node's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The node's name.
    pub node_id: NodeId,
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// The address for the client API and metrics.
    pub listen: SocketAddr,
    /// The address for traffic between control nodes.
    pub peer_listen: SocketAddr,
    /// Whom both listeners serve without authentication, unless security is enforced.
    pub audience: Audience,
    /// Origins whose web pages may send writes, in addition to the cluster's own.
    pub allowed_origins: AllowedOrigins,
    /// `None` if security is disabled.
    pub security: Option<SecurityOptions>,
    /// The advertised `host:port` of the client API. Defaults to the bound address.
    pub advertise: Option<String>,
    /// The advertised `host:port` of the peer listener. Defaults to the bound address.
    pub peer_advertise: Option<String>,
    /// The `host:port` of control nodes' client APIs.
    pub seeds: Vec<String>,
    /// Whether gossip is enabled. It uses the peer listener's port.
    pub gossip: bool,
    /// How many nodes bootstrap the cluster. Defaults to the number of distinct seeds.
    pub bootstrap_expect: Option<usize>,
    /// The cluster settings that are fixed at bootstrap.
    pub settings: Settings,
    /// The failure domain that the node shares with the data nodes of the same zone.
    pub zone: Option<String>,
    /// The maximum number of voters. Further members stay learners.
    pub max_voters: usize,
    /// Whether the node never becomes a voter.
    pub is_learner_only: bool,
    /// How long a voter may fail before a spare replaces it. `None` means never.
    pub replace_voter_after_ms: Option<u64>,
    /// Whether the command version rises only when an operator asks for it.
    pub is_upgrade_manual: bool,
    /// Raft's heartbeat and election timeouts.
    pub timing: Timing,
    /// The log filter.
    pub log: String,
    /// The log format.
    pub log_format: LogFormat,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

impl Config {
    /// Parses and validates all options.
    ///
    /// # Errors
    /// [`ConfigError`] naming the first invalid key.
    pub fn from_sources(sources: &Sources) -> Result<Self, ConfigError> {
        let values = Values::resolve(sources)?;
        let node_id = NodeId::new(values.required("node-id")?).map_err(|e| values.refuse("node-id", e))?;
        let data_dir = PathBuf::from(values.required("data-dir")?);
        let listen = values.address("listen")?.ok_or_else(|| values.refuse("listen", "is required"))?;
        let peer_listen = peer_listen(&values, listen)?;
        let advertise = advertised_address(&values, "advertise", "listen", listen)?;
        let peer_advertise = peer_advertise(&values, peer_listen, advertise.as_deref())?;
        let audience = if values.switch("insecure-listen")? { Audience::Anyone } else { Audience::Loopback };
        if !security::is_requested(&values) {
            for (key, addr) in [("listen", listen), ("peer-listen", peer_listen)] {
                let refuse = |why| {
                    values.refuse(
                        key,
                        format!("{why}, or else --security-dir (see `security init`) or --trust"),
                    )
                };
                audience.check_listener(addr).map_err(refuse)?;
            }
        }
        let bootstrap_expect = match values.text("bootstrap-expect") {
            Some(_) => Some(small(values.integer("bootstrap-expect", 1, 99)?)),
            None => None,
        };
        Ok(Self {
            node_id,
            data_dir,
            listen,
            peer_listen,
            audience,
            allowed_origins: allowed_origins(&values)?,
            security: SecurityOptions::from_values(&values)?,
            advertise,
            peer_advertise,
            seeds: seeds(&values)?,
            gossip: values.required("gossip").and_then(|_| values.switch("gossip"))?,
            bootstrap_expect,
            settings: settings(&values)?,
            zone: zone(&values)?,
            max_voters: small(values.integer("max-voters", 1, 9)?),
            is_learner_only: values.switch("learner-only")?,
            replace_voter_after_ms: replace_voter_after_ms(&values)?,
            is_upgrade_manual: is_upgrade_manual(&values)?,
            timing: timing(&values)?,
            log: log(&values)?,
            log_format: match values.required("log-format")? {
                "text" => LogFormat::Text,
                "json" => LogFormat::Json,
                other => {
                    return Err(values.refuse("log-format", format!("{other:?} is neither text nor json")));
                }
            },
        })
    }

    /// Returns the advertised URL of the client API, which is bound to `bound`.
    pub fn client_url(&self, bound: SocketAddr) -> String {
        url(self.advertise.as_deref(), bound)
    }

    /// Returns the advertised URL of the peer listener.
    pub fn peer_url(&self) -> String {
        url(self.peer_advertise.as_deref(), self.peer_listen)
    }
}

fn url(advertised: Option<&str>, addr: SocketAddr) -> String {
    match advertised {
        Some(address) => format!("http://{address}"),
        None => format!("http://{addr}"),
    }
}

fn allowed_origins(values: &Values) -> Result<AllowedOrigins, ConfigError> {
    let origins = AllowedOrigins::parse(values.text("allow-origin").unwrap_or_default());
    origins.map_err(|why| values.refuse("allow-origin", why))
}

fn zone(values: &Values) -> Result<Option<String>, ConfigError> {
    let Some(zone) = values.text("zone") else { return Ok(None) };
    check_domain_name(zone).map_err(|why| values.refuse("zone", why))?;
    Ok(Some(zone.to_owned()))
}

fn replace_voter_after_ms(values: &Values) -> Result<Option<u64>, ConfigError> {
    match values.required("replace-voter-after")? {
        "off" => Ok(None),
        _ => values.duration_ms("replace-voter-after", 1_000, 30 * 86_400_000).map(Some),
    }
}

fn is_upgrade_manual(values: &Values) -> Result<bool, ConfigError> {
    match values.required("upgrade")? {
        "auto" => Ok(false),
        "manual" => Ok(true),
        _ => Err(values.refuse("upgrade", "expected auto or manual")),
    }
}

fn log(values: &Values) -> Result<String, ConfigError> {
    let text = values.required("log")?;
    filter::parse(text).map_err(|why| values.refuse("log", why))?;
    Ok(text.to_owned())
}

fn small(n: u64) -> usize {
    usize::try_from(n).unwrap_or(usize::MAX)
}

fn peer_listen(values: &Values, listen: SocketAddr) -> Result<SocketAddr, ConfigError> {
    let peer = match values.address("peer-listen")? {
        Some(peer) => peer,
        None if listen.port() == 0 => SocketAddr::new(listen.ip(), 0),
        None => {
            let port = listen.port().checked_add(PEER_PORT_OFFSET).ok_or_else(|| {
                values.refuse("peer-listen", "is required, since the port of --listen + 1000 is above 65535")
            })?;
            SocketAddr::new(listen.ip(), port)
        }
    };
    if peer == listen && peer.port() != 0 {
        return Err(values.refuse("peer-listen", "is the same address as --listen"));
    }
    Ok(peer)
}

fn advertised_address(
    values: &Values,
    key: &'static str,
    listen_key: &'static str,
    listen: SocketAddr,
) -> Result<Option<String>, ConfigError> {
    match values.text(key) {
        Some(text) => node_address(values, key, text).map(|address| Some(address.to_owned())),
        None if listen.ip().is_unspecified() => {
            Err(values
                .refuse(key, format!("is required when --{listen_key} is a wildcard address ({listen})")))
        }
        None => Ok(None),
    }
}

/// Extracts the `HOST:PORT` of an address or URL. Rejects an `https` URL on a node without TLS, since it would be misleading.
fn node_address<'t>(values: &Values, key: &'static str, text: &'t str) -> Result<&'t str, ConfigError> {
    if is_https(text) && !security::is_requested(values) {
        return Err(
            values.refuse(key, format!("{text} needs TLS: pass --security-dir or --trust, or use HOST:PORT"))
        );
    }
    let address = host_port(text);
    check_host_port(address).map(|()| address).map_err(|why| values.refuse(key, why))
}

/// Returns the advertised peer address. If only the client address is advertised, peers get the same host.
fn peer_advertise(
    values: &Values,
    peer_listen: SocketAddr,
    advertise: Option<&str>,
) -> Result<Option<String>, ConfigError> {
    match advertise.and_then(|address| address.rsplit_once(':')) {
        Some((host, _)) if values.text("peer-advertise").is_none() => {
            Ok(Some(format!("{host}:{}", peer_listen.port())))
        }
        _ => advertised_address(values, "peer-advertise", "peer-listen", peer_listen),
    }
}

fn seeds(values: &Values) -> Result<Vec<String>, ConfigError> {
    let mut seeds: Vec<String> = Vec::new();
    let listed = address_list(values.text("seeds").unwrap_or_default());
    for seed in listed.map_err(|why| values.refuse("seeds", why))? {
        let seed = node_address(values, "seeds", seed)?;
        if !seeds.iter().any(|s| s == seed) {
            seeds.push(seed.to_owned());
        }
    }
    Ok(seeds)
}

fn settings(values: &Values) -> Result<Settings, ConfigError> {
    let failure_timeout_ms = values.duration_ms("failure-timeout", 100, 3_600_000)?;
    let heartbeat_interval_ms = values.duration_ms("heartbeat-interval", 10, 600_000)?;
    let lease_ms = failure_timeout_ms / 5 * 4;
    if heartbeat_interval_ms.saturating_mul(2) > lease_ms {
        return Err(values.refuse(
            "heartbeat-interval",
            format!("{heartbeat_interval_ms}ms is too long: the lease of {lease_ms}ms (0.8 of --failure-timeout) must span two heartbeats"),
        ));
    }
    Ok(Settings {
        num_shards: u32::try_from(values.integer("num-shards", 1, 1_048_576)?).unwrap_or(u32::MAX),
        replication_factor: u32::try_from(values.integer("replication-factor", 1, 7)?).unwrap_or(u32::MAX),
        failure_timeout_ms,
        lease_ms,
        heartbeat_interval_ms,
    })
}

fn timing(values: &Values) -> Result<Timing, ConfigError> {
    let heartbeat_ms = values.duration_ms("raft-heartbeat", 5, 60_000)?;
    let election_max_ms = values.duration_ms("election-timeout", 20, 600_000)?;
    if election_max_ms < heartbeat_ms * 3 {
        return Err(values.refuse(
            "election-timeout",
            format!("{election_max_ms}ms is shorter than three Raft heartbeats of {heartbeat_ms}ms"),
        ));
    }
    // Exactly the default range follows the network, and `Timing` can't get a field to say otherwise. So an explicit timeout that
    // equals the default gets a range that is 1 ms shorter.
    let fixes_default =
        values.is_explicit("election-timeout") && election_max_ms == Timing::default().election_max_ms;
    Ok(Timing {
        heartbeat_ms,
        election_min_ms: election_max_ms / 3 * 2 + u64::from(fixes_default),
        election_max_ms,
        ..Timing::default()
    })
}
