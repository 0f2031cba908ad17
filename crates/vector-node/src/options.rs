//! The command-line options that `vector-node` has had since version 0.1.0. The module `command_line` adds the newer ones.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Parser;
use ruvector_cluster_process::arguments::{host_port, listen_address, switch};
use ruvector_cluster_protocol::ids::{NodeId, Thousandths, check_host_port};

/// The maximum number of components of a vector.
pub(crate) const MAX_DIMENSIONS: u32 = 65_536;

const AFTER_HELP: &str = "\
`vector-node import FILE` and `vector-node export FILE` copy points to and from a running cluster. `vector-node backup DIR`
and `vector-node restore DIR` save and restore whole collections. Each has its own --help.

The RUST_LOG environment variable sets the filter for the log on stderr, such as `info` or `vector_node=debug,warn`.

Exit codes: 0 stopped by SIGTERM or SIGINT (a second signal stops the process immediately), 1 failed while starting or
running, 2 a bad flag or environment value. SIGHUP is ignored, so the process keeps running when its terminal closes.";

/// A data node that stores and searches vectors.
#[derive(Clone, Debug, Parser)]
#[command(name = "vector-node", version, after_help = AFTER_HELP)]
pub struct Options {
    /// The node's unique name: 1 to 64 characters from A-Z a-z 0-9 . _ -
    #[arg(long)]
    pub node_id: NodeId,
    /// The address to listen on for clients and other data nodes. Without --access there is no TLS, so use a trusted network.
    #[arg(long, default_value = "127.0.0.1:7100", value_parser = listen_address)]
    pub listen: SocketAddr,
    /// The host:port that clients and other nodes connect to. Defaults to --listen; required if that is a wildcard (0.0.0.0).
    #[arg(long, value_parser = advertised_address)]
    pub advertise: Option<String>,
    /// Comma-separated host:port addresses of control nodes. With gossip, the address of any one node of the cluster is enough.
    #[arg(long, value_delimiter = ',', required_unless_present = "access", value_parser = coordinator)]
    pub coordinators: Vec<String>,
    /// An access file with a join token (join.json), for a secure cluster. It also lists the control nodes. A node that has joined
    /// needs no token, and stays secure without this flag.
    #[arg(long, value_name = "FILE")]
    pub access: Option<PathBuf>,
    /// Your own TLS certificate (PEM), presented to clients that request a server name other than the cluster's.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    pub tls_cert: Option<PathBuf>,
    /// The private key (PEM) of --tls-cert.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
    /// The directory that stores this node's shards. No other node may use it.
    #[arg(long)]
    pub data_dir: PathBuf,
    /// The number of components of each vector in the collection `default`. Must be the same on all data nodes that hold it.
    /// Without this flag, a new node holds only named collections, and any other keeps the settings of its data directory.
    // The field is released, so 0 stands for an absent flag.
    #[arg(long, default_value = "none", hide_default_value = true, value_parser = dimensions)]
    pub dimensions: u32,
    /// The node's zone: a failure domain that contains racks.
    #[arg(long)]
    pub zone: Option<String>,
    /// The node's rack: a failure domain that contains nodes.
    #[arg(long)]
    pub rack: Option<String>,
    /// The node's weight: its share of shard copies relative to other nodes.
    #[arg(long, value_parser = Thousandths::parse)]
    pub capacity: Option<Thousandths>,
    /// Gossip over UDP on the port of --listen. With gossip, the node finds the control nodes from any node's address, and the
    /// leader learns that the node is alive even if its heartbeats don't arrive.
    #[arg(long, value_name = "on|off", default_value = "on", value_parser = gossip)]
    pub gossip: Gossip,
}

/// Whether a node gossips.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Gossip {
    /// Gossip is enabled.
    On,
    /// Gossip is disabled.
    Off,
}

impl Options {
    /// Returns the address that the node advertises.
    ///
    /// # Errors
    /// A message if it can't be determined.
    pub fn advertised(&self) -> Result<String, String> {
        match &self.advertise {
            Some(addr) => Ok(addr.clone()),
            None if self.listen.ip().is_unspecified() => Err(format!(
                "--listen {} is not an address that other nodes can connect to: set --advertise",
                self.listen
            )),
            None => {
                let addr = self.listen.to_string();
                check_host_port(&addr).map_err(|why| format!("--listen {why}, as --advertise"))?;
                Ok(addr)
            }
        }
    }
}

fn advertised_address(addr: &str) -> Result<String, String> {
    let addr = host_port(addr);
    check_host_port(addr).map(|()| addr.to_owned())
}

fn dimensions(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(count @ 1..=MAX_DIMENSIONS) => Ok(count),
        _ if text == "none" => Ok(0),
        _ => Err(format!("expected an integer from 1 to {MAX_DIMENSIONS}")),
    }
}

fn gossip(text: &str) -> Result<Gossip, String> {
    switch(text).map(|is_on| if is_on { Gossip::On } else { Gossip::Off })
}

/// Parses a control node's address. Host names and URLs are accepted as given. An IP address must be one that can be connected
/// to.
fn coordinator(addr: &str) -> Result<String, String> {
    let addr = addr.trim().trim_end_matches("/ui/").trim_end_matches("/ui");
    if host_port(addr).parse::<SocketAddr>().is_ok() {
        check_host_port(host_port(addr))?;
    }
    Ok(addr.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documented_command_line_parses() {
        let line = "vector-node --node-id d1 --listen 127.0.0.1:7101 --coordinators 127.0.0.1:7001,127.0.0.1:7002 \
                    --data-dir DIR --dimensions 64 --zone z1 --rack r1 --capacity 1.5";
        let options = Options::try_parse_from(line.split_whitespace()).unwrap();
        assert_eq!(options.coordinators.len(), 2);
        assert_eq!(options.capacity, Some(Thousandths(1_500)));
        assert_eq!(options.advertised().unwrap(), "127.0.0.1:7101");
        assert_eq!(options.gossip, Gossip::On);
        let quiet = format!("{line} --gossip off");
        assert_eq!(Options::try_parse_from(quiet.split_whitespace()).unwrap().gossip, Gossip::Off);
    }

    #[test]
    fn addresses_may_be_urls_and_gossip_is_a_switch() {
        let line = "vector-node --node-id d1 --data-dir D --dimensions 4 --listen http://0.0.0.0:7101/ --advertise http://d1:7101/ \
                    --gossip False --coordinators";
        let options = Options::try_parse_from(line.split_whitespace().chain(["a:1, b:2/ui/"])).unwrap();
        assert_eq!((options.listen.port(), options.gossip), (7101, Gossip::Off));
        assert_eq!(options.advertised().unwrap(), "d1:7101");
        assert_eq!(options.coordinators, ["a:1", "b:2"]);
    }

    #[test]
    fn unspecified_listen_address_requires_advertise() {
        let line =
            "vector-node --node-id d1 --listen 0.0.0.0:1 --coordinators a:1 --data-dir D --dimensions 4";
        let options = Options::try_parse_from(line.split_whitespace()).unwrap();
        assert!(options.advertised().unwrap_err().contains("--advertise"));
    }

    #[test]
    fn unreachable_address_is_rejected_with_flag_and_remedy() {
        let parsed = |more: &[&str]| {
            let line = ["vector-node", "--node-id", "d1", "--data-dir", "D", "--dimensions", "4"];
            Options::try_parse_from(line.iter().chain(more))
        };
        for (flag, addr) in [
            ("--advertise", "0.0.0.0:7101"),
            ("--advertise", "[::]:7101"),
            ("--advertise", "10.0.0.1:0"),
            ("--advertise", "10.0.0.1"),
            ("--coordinators", "0.0.0.0:7001"),
            ("--coordinators", "127.0.0.1:7001,http://[::]:7001"),
        ] {
            let others: &[&str] = if flag == "--advertise" { &["--coordinators", "a:1"] } else { &[] };
            let refused = parsed(&[&[flag, addr], others].concat()).unwrap_err().to_string();
            assert!(refused.contains(flag), "{refused}");
            assert!(
                refused.contains("at which others reach the node") || refused.contains("is not HOST:PORT"),
                "{refused}"
            );
        }
        let known = "a:1,http://b:2/,https://c/d,10.0.0.1:7001,e";
        assert_eq!(parsed(&["--coordinators", known]).unwrap().coordinators.join(","), known);
        let any_port = parsed(&["--coordinators", "a:1", "--listen", "127.0.0.1:0"]).unwrap();
        assert!(any_port.advertised().unwrap_err().contains("port 0"));
    }
}
