//! The table of a control node's options. Flags, environment variables, keys of the config file, help text and errors are all
//! derived from this table.

/// One option.
#[derive(Clone, Copy, Debug)]
pub struct OptionSpec {
    /// The flag without its dashes. The file key has `_` for `-`. The environment variable is that in upper case, after
    /// `RUVECTOR_CLUSTER_`.
    pub key: &'static str,
    /// The value's placeholder in the help. `None` for a switch.
    pub value: Option<&'static str>,
    /// The default as shown in the help, if there is one.
    pub default: Option<&'static str>,
    /// The help text, one sentence.
    pub help: &'static str,
}

const fn option(
    key: &'static str,
    value: &'static str,
    default: Option<&'static str>,
    help: &'static str,
) -> OptionSpec {
    OptionSpec { key, value: Some(value), default, help }
}

/// All options, in the order of the help.
pub const OPTIONS: &[OptionSpec] = &[
    option("node-id", "ID", None, "This control node's name: 1 to 64 characters from A-Z a-z 0-9 . _ -"),
    option("data-dir", "DIR", None, "Directory for the Raft log and state; created if missing"),
    option("listen", "IP:PORT", Some("127.0.0.1:7000"), "Address for the client API and metrics"),
    option(
        "peer-listen",
        "IP:PORT",
        None,
        "Address for Raft and other traffic between control nodes [default: the port of --listen + 1000]",
    ),
    option("advertise", "HOST:PORT", None, "Client address to advertise [default: --listen]"),
    option("peer-advertise", "HOST:PORT", None, "Peer address to advertise [default: --peer-listen]"),
    option(
        "seeds",
        "HOST:PORT,...",
        None,
        "Client addresses of the control nodes, optionally including this one [default: a single-node cluster]",
    ),
    option(
        "bootstrap-expect",
        "N",
        None,
        "Number of control nodes that bootstrap the cluster [default: the number of distinct seeds, including this node]",
    ),
    option(
        "gossip",
        "on|off",
        Some("on"),
        "Gossip over UDP on the peer port, to discover nodes from a single seed and to detect live nodes that can't reach the leader",
    ),
    option(
        "num-shards",
        "N",
        Some("64"),
        "Number of shards at bootstrap, 1 to 1048576; splits add more later",
    ),
    option(
        "replication-factor",
        "N",
        Some("3"),
        "Number of copies of each shard at bootstrap, 1 to 7; `settings set` changes it later",
    ),
    option(
        "failure-timeout",
        "DURATION",
        Some("5s"),
        "A data node is declared down after this long without a heartbeat; `settings set` changes it after bootstrap",
    ),
    option(
        "heartbeat-interval",
        "DURATION",
        Some("1s"),
        "How often data nodes send heartbeats; fixed at bootstrap",
    ),
    option(
        "zone",
        "ZONE",
        None,
        "This control node's zone, named as for the data nodes; it may change at a restart",
    ),
    option("max-voters", "N", Some("5"), "Maximum number of voters; further control nodes stay learners"),
    option(
        "replace-voter-after",
        "DURATION|off",
        Some("10m"),
        "A caught-up learner takes the place of a voter that has failed for this long; that voter becomes a learner",
    ),
    OptionSpec {
        key: "learner-only",
        value: None,
        default: None,
        help: "Never vote, not even as a spare; for a distant control node",
    },
    option(
        "upgrade",
        "auto|manual",
        Some("auto"),
        "While any control node has manual, the command version rises only at `cluster upgrade`, so a downgrade stays possible",
    ),
    option(
        "election-timeout",
        "DURATION",
        Some("150ms"),
        "Followers replace a silent leader after 1.7 to 2 times this long, and a killed one at once; at least three times --raft-heartbeat. \
         Unless set, it grows with the round trip between control nodes",
    ),
    option("raft-heartbeat", "DURATION", Some("30ms"), "How often the Raft leader sends heartbeats"),
    option(
        "security-dir",
        "DIR",
        None,
        "The `control` directory that `security init` created; enables TLS, tokens and roles",
    ),
    option(
        "trust",
        "DOMAIN",
        None,
        "The domain under which your own CA names the nodes; with the next three options, enables TLS, tokens and roles",
    ),
    option("ca-file", "FILE", None, "The PEM root certificates of your own CA"),
    option(
        "cert-file",
        "FILE",
        None,
        "This node's PEM certificate from that CA, followed by its intermediates; reloaded when it changes",
    ),
    option("key-file", "FILE", None, "The PEM private key for --cert-file"),
    option(
        "tls-cert",
        "FILE",
        None,
        "Your own PEM certificate, for clients that request a server name (SNI) other than the cluster's",
    ),
    option("tls-key", "FILE", None, "The PEM private key for --tls-cert"),
    OptionSpec {
        key: "open-metrics",
        value: None,
        default: None,
        help: "Serve /metrics without requiring a token or TLS",
    },
    OptionSpec {
        key: "insecure-listen",
        value: None,
        default: None,
        help: "Serve callers beyond loopback without TLS or authentication, unless security is enforced; the data nodes then do so too",
    },
    option(
        "allow-origin",
        "ORIGIN,...",
        None,
        "Origins, such as https://ui.example.com, whose web pages may use this node; the cluster's own origin is always allowed",
    ),
    option(
        "log",
        "FILTER",
        Some("info,openraft=error,openraft::raft=off,sled=warn,chitchat=warn"),
        "Filter for the log on stderr, such as `info` or `ruvector_cluster=debug,warn`",
    ),
    option("log-format", "FORMAT", Some("text"), "Log format: `text` or `json`"),
];

/// The prefix of all environment variables.
pub const ENV_PREFIX: &str = "RUVECTOR_CLUSTER_";

impl OptionSpec {
    /// Returns the option's environment variable.
    pub fn env(&self) -> String {
        format!("{ENV_PREFIX}{}", self.key.replace('-', "_").to_ascii_uppercase())
    }

    /// Returns the option's key in the TOML file.
    pub fn file_key(&self) -> String {
        self.key.replace('-', "_")
    }
}
