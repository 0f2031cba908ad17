//! The command-line options that `vector-node` has had since version 0.1.0. The module `command_line` adds the newer ones.

/// The maximum number of components of a vector.
pub(crate) const MAX_DIMENSIONS: u32 = 65_536;

const AFTER_HELP: &str = "\
`vector-node import FILE` and `vector-node export FILE` copy points to and from a running cluster. `vector-node backup TARGET`
and `vector-node restore TARGET` save and restore whole collections, and `vector-node backups` lists and verifies backups.
Each has its own --help.

The RUST_LOG environment variable sets the filter for the log on stderr, such as `info` or `vector_node=debug,warn`.

Exit codes: 0 stopped by SIGTERM or SIGINT (a second signal stops the process immediately), 1 failed while starting or
running, 2 a bad flag or environment value. SIGHUP is ignored, so the process keeps running when its terminal closes.";

ruvector_cluster_server::node_options! {
    /// A data node that stores and searches vectors.
    #[command(name = "vector-node", version, after_help = AFTER_HELP)]
    pub struct Options {
        /// The number of components of each vector in the collection `default`. Must be the same on all data nodes that hold it.
        /// Without this flag, a new node holds only named collections, and any other keeps the settings of its data directory.
        // The field is released, so 0 stands for an absent flag.
        #[arg(long, default_value = "none", hide_default_value = true, value_parser = dimensions)]
        pub dimensions: u32,
    }
}

fn dimensions(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(count @ 1..=MAX_DIMENSIONS) => Ok(count),
        _ if text == "none" => Ok(0),
        _ => Err(format!("expected an integer from 1 to {MAX_DIMENSIONS}")),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use ruvector_cluster_protocol::ids::Thousandths;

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
