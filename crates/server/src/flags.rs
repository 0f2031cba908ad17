//! Defines the flags for a data node's identity, location and security.

use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::path::PathBuf;

use ruvector_cluster_data_node::node::{NodeConfig, NodeGossip, SecurityConfig};
use ruvector_cluster_process::arguments::{
    HAS_CREDENTIALS, duration_ms, host_port, listen_address, size_bytes, switch,
};
use ruvector_cluster_protocol::ids::{NodeId, Thousandths, check_host_port};
use ruvector_cluster_security::{CertificateFiles, OwnCertificate};

use crate::startup::Settings;

/// The environment variable for `--memory-limit`.
const MEMORY_LIMIT_VARIABLE: &str = "RUVECTOR_MEMORY_LIMIT";
/// No node runs in less memory, so a lower limit has probably lost its unit.
const MIN_MEMORY_LIMIT_BYTES: u64 = 1_000_000;

/// The flags of every data node that stores rows.
#[derive(Clone, Debug, clap::Args)]
pub struct NodeFlags {
    /// The node's unique name: 1 to 64 characters from A-Z a-z 0-9 . _ -
    #[arg(long)]
    node_id: NodeId,
    /// The address to listen on for clients and other data nodes.
    #[arg(long, default_value = "127.0.0.1:7100", value_parser = listen_address)]
    pub listen: SocketAddr,
    /// Serves callers beyond loopback without TLS or authentication, unless security is enforced. Not needed if the control
    /// nodes have this flag.
    #[arg(long)]
    insecure_listen: bool,
    /// The host:port that clients and other nodes connect to. Defaults to --listen; required if that is a wildcard (0.0.0.0).
    #[arg(long, value_parser = advertised_address)]
    advertise: Option<String>,
    /// Comma-separated host:port addresses of control nodes. With gossip, the address of any one node of the cluster is enough.
    #[arg(long, value_delimiter = ',', required_unless_present = "access", value_parser = coordinator)]
    #[arg(aliases = ["seeds", "url"])]
    coordinators: Vec<String>,
    #[command(flatten)]
    security: SecurityFlags,
    /// Your own TLS certificate (PEM), presented to clients that request a server name other than the cluster's.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The private key (PEM) of --tls-cert.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// The directory that stores this node's shards. No other node may use it.
    #[arg(long)]
    pub data_dir: PathBuf,
    /// The node's zone: a failure domain that contains racks.
    #[arg(long)]
    zone: Option<String>,
    /// The node's rack: a failure domain that contains nodes.
    #[arg(long)]
    rack: Option<String>,
    /// The node's weight: its share of shard copies relative to other nodes. By default, a new node has 1,
    /// and a known one keeps its weight.
    #[arg(long, value_parser = Thousandths::parse)]
    capacity: Option<Thousandths>,
    /// Gossip over UDP on the port of --listen. With gossip, the node finds the control nodes from any node's address, and the
    /// leader learns that the node is alive even if its heartbeats don't arrive.
    #[arg(long, value_name = "on|off", default_value = "on", value_parser = Gossip::parse)]
    gossip: Gossip,
    /// Lets this data directory replace the node's previous one, even if that held the last copy of some shards. Their data
    /// is lost. Stop the previous process first, and pass this flag for one start only.
    #[arg(long)]
    accept_data_loss: bool,
    /// A label of this node, such as disk=ssd. A collection's placement rules select nodes by their labels. May be repeated.
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label)]
    labels: Vec<(String, String)>,
    /// A memory limit that the node can't see, such as 4GiB on a parent of its container under cgroup v2. The node takes no
    /// new copies when its cgroup gets close to that limit, but does not enforce it.
    #[arg(long, value_name = "SIZE", env = MEMORY_LIMIT_VARIABLE, value_parser = memory_limit)]
    pub memory_limit: Option<NonZeroU64>,
    /// Log searches that take this long, with the slowest node, at most once a minute for each collection. 1s by default.
    #[arg(long = "slow-search", value_name = "DURATION", value_parser = duration_ms)]
    slow_search_ms: Option<u64>,
}

/// The flags with which a data node authenticates.
#[derive(Clone, Debug, clap::Args)]
pub struct SecurityFlags {
    /// An access file with a join token (join.json), for a secure cluster. It also lists the control nodes. A node that has joined
    /// needs no token, and stays secure without this flag.
    #[arg(long, value_name = "FILE")]
    access: Option<PathBuf>,
    #[command(flatten)]
    certificates: CertificateFlags,
}

impl SecurityFlags {
    /// Converts the flags, without reading a file.
    ///
    /// # Errors
    /// As [`CertificateFlags::files`].
    pub fn into_config(self) -> Result<SecurityConfig, String> {
        let mut config = SecurityConfig::default();
        config.certificates = self.certificates.files()?;
        config.access = self.access;
        Ok(config)
    }
}

/// The flags for a data certificate of an external CA.
#[derive(Clone, Debug, clap::Args)]
pub struct CertificateFlags {
    /// The cluster's domain, if your own CA issues its certificates. Needs --ca-file, --cert-file and --key-file, which are
    /// reloaded when they change.
    #[arg(long, value_name = "DOMAIN")]
    trust: Option<String>,
    /// The root certificates (PEM) of your CA.
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// A certificate (PEM) with the DNS names data.DOMAIN and ID.data.DOMAIN, followed by its intermediates.
    #[arg(long, value_name = "FILE")]
    cert_file: Option<PathBuf>,
    /// The private key (PEM) of --cert-file.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
}

impl CertificateFlags {
    /// Returns the files, or `None` if none of the flags is given.
    ///
    /// # Errors
    /// If only some are given, or `--trust` is not a domain.
    pub fn files(&self) -> Result<Option<CertificateFiles>, String> {
        let files = CertificateFiles::from_options(
            self.trust.as_deref(),
            self.ca_file.as_deref(),
            self.cert_file.as_deref(),
            self.key_file.as_deref(),
        );
        files.map_err(|error| error.to_string())
    }
}

/// Whether a node gossips.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Gossip {
    On,
    Off,
}

impl Gossip {
    fn parse(text: &str) -> Result<Self, String> {
        Ok(if switch(text)? { Self::On } else { Self::Off })
    }
}

impl NodeFlags {
    /// Checks that the flags fit together, and converts them.
    ///
    /// # Errors
    /// If the node has no address that others can connect to, a label is repeated, or the security flags are incomplete.
    pub fn into_settings(self) -> Result<Settings, String> {
        let addr = self.advertised()?;
        let mut config = NodeConfig::new(self.node_id, addr, self.coordinators, self.data_dir);
        config.zone = self.zone;
        config.rack = self.rack;
        config.capacity = self.capacity;
        config.gossip = (self.gossip == Gossip::On).then(|| NodeGossip::at(self.listen));
        config.accept_data_loss = self.accept_data_loss;
        config.insecure_listen = self.insecure_listen;
        let mut security = self.security.into_config()?;
        security.own_certificate =
            self.tls_cert.zip(self.tls_key).map(|(certificate, key)| OwnCertificate { certificate, key });
        let mut settings = Settings::new(config, self.labels, security)?;
        settings.slow_search_ms = self.slow_search_ms;
        Ok(settings)
    }

    fn advertised(&self) -> Result<String, String> {
        let listen = self.listen;
        match &self.advertise {
            Some(addr) => Ok(addr.clone()),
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

/// Parses `--memory-limit` into bytes. Refuses a size that is implausibly small.
fn memory_limit(text: &str) -> Result<NonZeroU64, String> {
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

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        flags: NodeFlags,
    }

    fn parse<'a>(words: impl Iterator<Item = &'a str>) -> Result<NodeFlags, clap::Error> {
        Line::try_parse_from(words).map(|line| line.flags)
    }

    #[test]
    fn labels_repeat() {
        let parsed = |flags: &str| {
            parse(
                format!("vector-node --node-id d1 --coordinators a:1 --data-dir D {flags}")
                    .split_whitespace(),
            )
        };
        let labels = parsed("--label disk=ssd --label query=a=b").unwrap().labels;
        assert_eq!(labels, [("disk".into(), "ssd".into()), ("query".into(), "a=b".into())]);
        for flags in ["--label ssd", "--label =ssd"] {
            assert!(parsed(flags).is_err(), "{flags}");
        }
    }

    #[test]
    fn certificate_flags_go_together_and_need_a_dns_label() {
        let settings = |flags: &str| {
            let line = format!("vector-node --coordinators a:1 --data-dir D {flags}");
            parse(line.split_whitespace()).unwrap().into_settings()
        };
        let files = "--ca-file ca.pem --cert-file tls.crt --key-file tls.key";
        let security = settings(&format!("--node-id d1 --trust Vec.Test. {files}")).unwrap().security;
        assert_eq!(
            security.certificates,
            Some(CertificateFiles::new("vec.test", "ca.pem", "tls.crt", "tls.key").unwrap())
        );
        assert_eq!(settings("--node-id D_1").unwrap().security.certificates, None);
        for (flags, cause) in [
            (format!("--node-id d1 {files}"), "also pass --trust"),
            (format!("--node-id d1 --trust vec {files}"), "is not a domain"),
            (format!("--node-id D_1 --trust vec.test {files}"), "DNS label"),
        ] {
            let why = settings(&flags).err().unwrap();
            assert!(why.contains(cause), "{flags}: {why}");
        }
    }

    #[test]
    fn documented_command_line_parses() {
        let line = "vector-node --node-id d1 --listen 127.0.0.1:7101 --coordinators 127.0.0.1:7001,127.0.0.1:7002 \
                    --data-dir DIR --zone z1 --rack r1 --capacity 1.5";
        let flags = parse(line.split_whitespace()).unwrap();
        assert_eq!(flags.coordinators.len(), 2);
        assert_eq!(flags.capacity, Some(Thousandths(1_500)));
        assert_eq!(flags.advertised().unwrap(), "127.0.0.1:7101");
        assert_eq!(flags.gossip, Gossip::On);
        let quiet = format!("{line} --gossip off");
        assert_eq!(parse(quiet.split_whitespace()).unwrap().gossip, Gossip::Off);
    }

    #[test]
    fn addresses_may_be_urls_and_gossip_is_a_switch() {
        let line = "vector-node --node-id d1 --data-dir D --listen http://0.0.0.0:7101/ --advertise http://d1:7101/ \
                    --gossip False --coordinators";
        let flags = parse(line.split_whitespace().chain(["a:1, b:2/ui/"])).unwrap();
        assert_eq!((flags.listen.port(), flags.gossip), (7101, Gossip::Off));
        assert_eq!(flags.advertised().unwrap(), "d1:7101");
        assert_eq!(flags.coordinators, ["a:1", "b:2"]);
    }

    #[test]
    fn unspecified_listen_address_requires_advertise() {
        let line = "vector-node --node-id d1 --listen 0.0.0.0:1 --coordinators a:1 --data-dir D";
        let flags = parse(line.split_whitespace()).unwrap();
        assert!(flags.advertised().unwrap_err().contains("--advertise"));
    }

    #[test]
    fn unreachable_address_is_rejected_with_flag_and_remedy() {
        let parsed = |more: &[&str]| {
            let line = ["vector-node", "--node-id", "d1", "--data-dir", "D"];
            parse(line.iter().chain(more).copied())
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
