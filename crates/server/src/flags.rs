//! Defines the flags for a data node's identity, location and security.

use std::net::SocketAddr;
use std::num::NonZeroU64;

use ruvector_cluster_process::arguments::{HAS_CREDENTIALS, host_port, size_bytes};
use ruvector_cluster_protocol::ids::check_host_port;

/// The environment variable for `--memory-limit`.
pub const MEMORY_LIMIT_VARIABLE: &str = "RUVECTOR_MEMORY_LIMIT";
/// No node runs in less memory, so a lower limit has probably lost its unit.
const MIN_MEMORY_LIMIT_BYTES: u64 = 1_000_000;

/// Defines a `clap` parser with these flags and the given fields, and its enum `Gossip`.
///
/// This is a macro because the options of `vector-node` are a released struct, whose fields can't move into a nested one.
#[macro_export]
macro_rules! node_options {
    ($(#[$($attribute:tt)*])* $visibility:vis struct $name:ident { $($field:tt)* }) => {
        #[derive(Clone, Debug, clap::Parser)]
        $(#[$($attribute)*])*
        $visibility struct $name {
            /// The node's unique name: 1 to 64 characters from A-Z a-z 0-9 . _ -
            #[arg(long)]
            pub node_id: ruvector_cluster_protocol::ids::NodeId,
            /// The address to listen on for clients and other data nodes.
            #[arg(long, default_value = "127.0.0.1:7100", value_parser = ruvector_cluster_process::arguments::listen_address)]
            pub listen: std::net::SocketAddr,
            /// Serves callers beyond loopback without TLS or authentication, unless security is enforced. Not needed if the control
            /// nodes have this flag.
            #[arg(long)]
            pub insecure_listen: bool,
            /// The host:port that clients and other nodes connect to. Defaults to --listen; required if that is a wildcard (0.0.0.0).
            #[arg(long, value_parser = $crate::flags::advertised_address)]
            pub advertise: Option<String>,
            /// Comma-separated host:port addresses of control nodes. With gossip, the address of any one node of the cluster is enough.
            #[arg(long, value_delimiter = ',', required_unless_present = "access", value_parser = $crate::flags::coordinator)]
            #[arg(aliases = ["seeds", "url"])]
            pub coordinators: Vec<String>,
            /// An access file with a join token (join.json), for a secure cluster. It also lists the control nodes. A node that has joined
            /// needs no token, and stays secure without this flag.
            #[arg(long, value_name = "FILE")]
            pub access: Option<std::path::PathBuf>,
            /// Your own TLS certificate (PEM), presented to clients that request a server name other than the cluster's.
            #[arg(long, value_name = "FILE", requires = "tls_key")]
            pub tls_cert: Option<std::path::PathBuf>,
            /// The private key (PEM) of --tls-cert.
            #[arg(long, value_name = "FILE", requires = "tls_cert")]
            pub tls_key: Option<std::path::PathBuf>,
            /// The directory that stores this node's shards. No other node may use it.
            #[arg(long)]
            pub data_dir: std::path::PathBuf,
            /// The node's zone: a failure domain that contains racks.
            #[arg(long)]
            pub zone: Option<String>,
            /// The node's rack: a failure domain that contains nodes.
            #[arg(long)]
            pub rack: Option<String>,
            /// The node's weight: its share of shard copies relative to other nodes. By default, a new node has 1,
            /// and a known one keeps its weight.
            #[arg(long, value_parser = ruvector_cluster_protocol::ids::Thousandths::parse)]
            pub capacity: Option<ruvector_cluster_protocol::ids::Thousandths>,
            /// Gossip over UDP on the port of --listen. With gossip, the node finds the control nodes from any node's address, and the
            /// leader learns that the node is alive even if its heartbeats don't arrive.
            #[arg(long, value_name = "on|off", default_value = "on", value_parser = Gossip::parse)]
            pub gossip: Gossip,
            $($field)*
        }

        /// Whether a node gossips.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
        $visibility enum Gossip {
            /// Gossip is enabled.
            On,
            /// Gossip is disabled.
            Off,
        }

        impl Gossip {
            fn parse(text: &str) -> Result<Self, String> {
                let is_on = ruvector_cluster_process::arguments::switch(text)?;
                Ok(if is_on { Self::On } else { Self::Off })
            }
        }

        impl $name {
            /// Returns the address that the node advertises.
            ///
            /// # Errors
            /// A message if it can't be determined.
            $visibility fn advertised(&self) -> Result<String, String> {
                $crate::flags::advertised(self.advertise.as_deref(), self.listen)
            }

            /// Converts the flags, together with those of `--label` and `--accept-data-loss`.
            pub(crate) fn settings(
                self,
                labels: Vec<(String, String)>,
                accept_data_loss: bool,
            ) -> Result<$crate::startup::Settings, String> {
                use ruvector_cluster_data_node::node::{NodeConfig, NodeGossip};

                let addr = self.advertised()?;
                let mut config = NodeConfig::new(self.node_id, addr, self.coordinators, self.data_dir);
                (config.zone, config.rack, config.capacity) = (self.zone, self.rack, self.capacity);
                config.gossip = (self.gossip == Gossip::On).then(|| NodeGossip::at(self.listen));
                config.accept_data_loss = accept_data_loss;
                config.insecure_listen = self.insecure_listen;
                $crate::startup::Settings::new(config, labels, self.access, self.tls_cert.zip(self.tls_key))
            }
        }
    };
}

/// Returns the address that a node with these values of `--advertise` and `--listen` advertises.
///
/// # Errors
/// A message if it can't be determined.
pub fn advertised(advertise: Option<&str>, listen: SocketAddr) -> Result<String, String> {
    match advertise {
        Some(addr) => Ok(addr.to_owned()),
        None if listen.ip().is_unspecified() => Err(format!(
            "--listen {listen} is not an address that other nodes can connect to: set --advertise"
        )),
        None => {
            let addr = listen.to_string();
            check_host_port(&addr).map_err(|why| format!("--listen {why}, as --advertise"))?;
            Ok(addr)
        }
    }
}

/// Parses `--advertise`.
///
/// # Errors
/// If others can't connect to the address.
pub fn advertised_address(addr: &str) -> Result<String, String> {
    let addr = host_port(addr);
    check_host_port(addr).map(|()| addr.to_owned())
}

/// Parses a control node's address. Host names and URLs are accepted as given. An IP address must be one that can be connected
/// to.
///
/// # Errors
/// If it has credentials, or nobody can connect to the IP address.
pub fn coordinator(addr: &str) -> Result<String, String> {
    if addr.contains('@') {
        return Err(HAS_CREDENTIALS.to_owned());
    }
    let addr = addr.trim().trim_end_matches("/ui/").trim_end_matches("/ui");
    if host_port(addr).parse::<SocketAddr>().is_ok() {
        check_host_port(host_port(addr))?;
    }
    Ok(addr.to_owned())
}

/// Parses `--memory-limit` into bytes.
///
/// # Errors
/// If it is not a size, or is implausibly small.
pub fn memory_limit(text: &str) -> Result<NonZeroU64, String> {
    let bytes = NonZeroU64::new(size_bytes(text)?).filter(|bytes| bytes.get() >= MIN_MEMORY_LIMIT_BYTES);
    bytes
        .ok_or_else(|| format!("{text:?} is less than 1MB: give a size with its unit, such as 512MiB or 4GB"))
}

/// Parses `--label`.
///
/// # Errors
/// If the key or the `=` is missing.
pub fn label(text: &str) -> Result<(String, String), String> {
    let parts = text.split_once('=').filter(|(key, _)| !key.is_empty());
    let (key, value) = parts.ok_or("expected KEY=VALUE, such as disk=ssd")?;
    Ok((key.to_owned(), value.to_owned()))
}
