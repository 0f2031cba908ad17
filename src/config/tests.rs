use super::*;

fn sources(flags: &[(&str, &str)], env: &[(&str, &str)], file: Option<&str>) -> Sources {
    let map =
        |pairs: &[(&str, &str)]| pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
    let mut flags: std::collections::BTreeMap<String, String> = map(flags);
    for (key, value) in [("node-id", "n1"), ("data-dir", "/d")] {
        flags.entry(key.to_owned()).or_insert(value.to_owned());
    }
    Sources {
        flags,
        environment: map(env),
        file: file.map(|text| (PathBuf::from("c.toml"), text.to_owned())),
        ..Sources::default()
    }
}

fn refused(flags: &[(&str, &str)], env: &[(&str, &str)], file: Option<&str>) -> ConfigError {
    Config::from_sources(&sources(flags, env, file)).unwrap_err()
}

#[test]
fn precedence_is_flag_environment_file_default() {
    let of = |flags: &[(&str, &str)], env: &[(&str, &str)], file| {
        Config::from_sources(&sources(flags, env, file)).unwrap().settings.num_shards
    };
    let (flag, env, file) =
        ([("num-shards", "1")], [("RUVECTOR_CLUSTER_NUM_SHARDS", "2")], Some("num_shards = 3"));
    assert_eq!(of(&flag, &env, file), 1);
    assert_eq!(of(&[], &env, file), 2);
    assert_eq!(of(&[], &[], file), 3);
    assert_eq!(of(&[], &[], None), 64);
}

#[test]
fn defaults_match_the_documented_values() {
    let config = Config::from_sources(&sources(&[], &[], None)).unwrap();
    assert_eq!(config.listen, "127.0.0.1:7000".parse().unwrap());
    assert_eq!(config.peer_listen, "127.0.0.1:8000".parse().unwrap());
    assert_eq!(config.settings.replication_factor, 3);
    assert_eq!(config.settings.failure_timeout_ms, 5_000);
    assert_eq!(config.settings.lease_ms, 4_000);
    assert_eq!(config.settings.heartbeat_interval_ms, 1_000);
    assert_eq!(config.max_voters, 5);
    assert_eq!((config.seeds.len(), config.bootstrap_expect), (0, None));
}

#[test]
fn zone_has_the_rules_of_a_data_nodes_zone() {
    let of = |flags: &[(&str, &str)], env: &[(&str, &str)], file| {
        Config::from_sources(&sources(flags, env, file)).unwrap().zone
    };
    assert_eq!(of(&[("zone", " eu west ")], &[], None).as_deref(), Some("eu west"));
    assert_eq!(of(&[], &[("RUVECTOR_CLUSTER_ZONE", "b")], None).as_deref(), Some("b"));
    assert_eq!(of(&[], &[], Some("zone = 'c'")).as_deref(), Some("c"));
    assert_eq!(of(&[("zone", "")], &[], None), None);
    assert_eq!(refused(&[("zone", &"z".repeat(65))], &[], None).why, "has up to 64 bytes, not 65");
    assert_eq!(refused(&[("zone", "a\nb")], &[], None).key, "--zone");
}

#[test]
fn an_error_names_the_key_as_it_was_typed() {
    assert_eq!(refused(&[("num-shards", "0")], &[], None).key, "--num-shards");
    let env = [("RUVECTOR_CLUSTER_FAILURE_TIMEOUT", "soon")];
    assert_eq!(refused(&[], &env, None).key, "RUVECTOR_CLUSTER_FAILURE_TIMEOUT");
    assert_eq!(refused(&[], &[], Some("max_voters = 0")).key, "max_voters in c.toml");
    assert_eq!(refused(&[], &[], Some("colour = 1")).key, "colour in c.toml");
    assert_eq!(refused(&[], &[], Some("num_shards = 1.5")).key, "num_shards in c.toml");
    assert_eq!(refused(&[], &[], Some("not toml")).key, "c.toml");
    assert_eq!(refused(&[("node-id", "a b")], &[], None).key, "--node-id");
    assert_eq!(refused(&[("seeds", "a:1,b")], &[], None).key, "--seeds");
    assert_eq!(refused(&[("heartbeat-interval", "3s")], &[], None).key, "--heartbeat-interval");
    assert_eq!(refused(&[("election-timeout", "50ms")], &[], None).key, "--election-timeout");
    assert_eq!(refused(&[("log-format", "xml")], &[], None).key, "--log-format");
    assert_eq!(refused(&[], &[("RUVECTOR_CLUSTER_GOSSIP", "maybe")], None).key, "RUVECTOR_CLUSTER_GOSSIP");
}

#[test]
fn mistyped_name_is_rejected_with_a_suggestion() {
    let env = refused(&[], &[("RUVECTOR_CLUSTER_NUM_SHARD", "12")], None);
    assert_eq!(env.key, "RUVECTOR_CLUSTER_NUM_SHARD");
    let remedy = "did you mean RUVECTOR_CLUSTER_NUM_SHARDS? Rename the variable, or unset it";
    assert!(env.why.ends_with(remedy), "{env}");
    let file = refused(&[], &[], Some("num_shard = 12"));
    assert_eq!(file.key, "num_shard in c.toml");
    assert!(file.why.contains("did you mean num_shards?"), "{file}");
    assert!(!refused(&[], &[], Some("colour = 1")).why.contains("did you mean"));
    assert_eq!(refused(&[], &[("RUVECTOR_CLUSTER_CONFG", "c")], None).key, "RUVECTOR_CLUSTER_CONFG");
}

#[test]
fn variables_of_other_programs_are_not_taken_for_typos() {
    let of_kubernetes = ["SERVICE_HOST", "SERVICE_PORT", "SERVICE_PORT_HTTP", "PORT", "PORT_7000_TCP_ADDR"];
    let of_scripts = ["MUTANT", "ACCESS", "URL", "TOKEN", "BIN", "FAIL_POINTS", "OVERLOAD_SECONDS"];
    let names: Vec<String> =
        of_kubernetes.iter().chain(&of_scripts).map(|name| format!("{ENV_PREFIX}{name}")).collect();
    let set: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), "1")).collect();
    let sources = sources(&[], &set, None);
    assert!(Config::from_sources(&sources).is_ok());
    let unknown = unknown_variables(&sources.environment);
    assert_eq!(unknown, ["RUVECTOR_CLUSTER_BIN", "RUVECTOR_CLUSTER_OVERLOAD_SECONDS"]);
}

/// A service's name may extend this program's in any way, even so that it looks like an option.
#[test]
fn kubernetes_service_variables_are_accepted() {
    let of_options = OPTIONS.iter().map(|spec| spec.env()[ENV_PREFIX.len()..].to_owned() + "_");
    let services = of_options.chain(["".to_owned(), "0_".to_owned(), "LO_".to_owned()]);
    let set_for_each = [
        "SERVICE_HOST",
        "SERVICE_PORT",
        "SERVICE_PORT_LOG",
        "PORT",
        "PORT_7000_TCP",
        "PORT_7000_TCP_PROTO",
        "PORT_7000_TCP_PORT",
        "PORT_7000_TCP_ADDR",
        "PORT_8000_UDP_ADDR",
    ];
    for service in services {
        for name in set_for_each.map(|set| format!("{ENV_PREFIX}{service}{set}")) {
            let sources = sources(&[], &[(&name, "tcp://10.96.0.7:7000")], None);
            assert!(Config::from_sources(&sources).is_ok(), "{name}");
            assert!(unknown_variables(&sources.environment).is_empty(), "{name}");
        }
    }
}

#[test]
fn mistyped_log_filter_is_rejected() {
    assert_eq!(refused(&[("log", "inof")], &[], None).key, "--log");
    assert_eq!(refused(&[], &[], Some("log = \"info,raft=debgu\"")).key, "log in c.toml");
    for filter in ["raft=debug,info", "off", "ruvector_cluster::api=trace,warn"] {
        assert!(Config::from_sources(&sources(&[("log", filter)], &[], None)).is_ok(), "{filter}");
    }
}

#[test]
fn advertised_addresses_need_a_host_and_a_port() {
    for key in ["advertise", "peer-advertise", "seeds"] {
        for addr in ["0.0.0.0:7000", "[::]:7000", "10.0.0.1:0"] {
            let error = refused(&[(key, addr)], &[], None);
            assert_eq!(error.key, format!("--{key}"));
            assert!(
                error.why.ends_with("give the address and port at which others reach the node"),
                "{error}"
            );
        }
    }
}

#[test]
fn dead_voters_are_replaced_after_ten_minutes_unless_that_is_off() {
    let of = |flags: &[(&str, &str)]| Config::from_sources(&sources(flags, &[], None)).unwrap();
    assert_eq!(of(&[]).replace_voter_after_ms, Some(REPLACE_VOTER_AFTER_MS));
    assert_eq!(of(&[("replace-voter-after", "90s")]).replace_voter_after_ms, Some(90_000));
    assert_eq!(of(&[("replace-voter-after", "off")]).replace_voter_after_ms, None);
    for bad in ["0s", "never", ""] {
        assert_eq!(refused(&[("replace-voter-after", bad)], &[], None).key, "--replace-voter-after");
    }
}

#[test]
fn gossip_is_on_unless_it_is_switched_off() {
    let of = |flags: &[(&str, &str)], file| Config::from_sources(&sources(flags, &[], file)).unwrap().gossip;
    assert!(of(&[], None));
    assert!(!of(&[("gossip", "off")], None));
    assert!(!of(&[], Some("gossip = \"off\"")));
}

#[test]
fn all_switches_take_the_same_words_from_each_source() {
    let environment = [("RUVECTOR_CLUSTER_INSECURE_LISTEN", "On")];
    let given = sources(&[("listen", "10.0.0.1:7000")], &environment, Some("gossip = false"));
    assert!(!Config::from_sources(&given).unwrap().gossip);
}

#[test]
fn addresses_may_be_urls() {
    let flags = [
        ("listen", "http://127.0.0.1:7001/"),
        ("advertise", "http://a:1/"),
        ("seeds", "http://a:1/, a:1 http://b:2/ui/"),
    ];
    let config = Config::from_sources(&sources(&flags, &[], None)).unwrap();
    assert_eq!((config.listen.port(), config.peer_advertise.as_deref()), (7001, Some("a:8001")));
    assert_eq!(config.seeds, ["a:1", "b:2"]);
    assert!(refused(&[("seeds", "https://a:1")], &[], None).why.contains("--security-dir"));
    let secure = sources(&[("seeds", "https://a:1"), ("security-dir", "sec")], &[], None);
    assert_eq!(Config::from_sources(&secure).unwrap().seeds, ["a:1"]);
}

#[test]
fn missing_required_option_is_named() {
    let error = Config::from_sources(&Sources::default()).unwrap_err();
    assert_eq!((error.key.as_str(), error.why.as_str()), ("--node-id", "is required"));
}

#[test]
fn non_loopback_listener_needs_insecure_listen() {
    assert_eq!(refused(&[("listen", "10.0.0.1:7000")], &[], None).key, "--listen");
    assert_eq!(refused(&[("peer-listen", "10.0.0.1:8000")], &[], None).key, "--peer-listen");
    let open = [("listen", "10.0.0.1:7000"), ("insecure-listen", "true")];
    assert!(Config::from_sources(&sources(&open, &[], None)).is_ok());
}

#[test]
fn unspecified_listener_needs_an_advertised_address() {
    let open = [("listen", "0.0.0.0:7000"), ("insecure-listen", "true")];
    assert_eq!(refused(&open, &[], None).key, "--advertise");
    assert_eq!(refused(&[open[0], open[1], ("advertise", "0.0.0.0:7000")], &[], None).key, "--advertise");
    let advertised = [open[0], open[1], ("advertise", "db.example:7000")];
    let config = Config::from_sources(&sources(&advertised, &[], None)).unwrap();
    assert_eq!(config.advertise.as_deref(), Some("db.example:7000"));
    assert_eq!(config.peer_advertise.as_deref(), Some("db.example:8000"));
}

#[test]
fn peer_port_overflow_requires_peer_listen() {
    assert_eq!(refused(&[("listen", "127.0.0.1:65000")], &[], None).key, "--peer-listen");
}

#[test]
fn seeds_are_split_and_deduplicated() {
    let config = Config::from_sources(&sources(&[], &[], Some(r#"seeds = ["a:1", "b:2", "a:1"]"#))).unwrap();
    assert_eq!(config.seeds, ["a:1", "b:2"]);
}

#[test]
fn durations_have_units() {
    for (text, ms) in [("500ms", 500), ("5s", 5_000), ("2m", 120_000), ("1h", 3_600_000), ("1.5 s", 1_500)] {
        assert_eq!(parse_duration_ms(text), Ok(ms));
    }
    for bad in ["5", "s", "-1s", "1,5s", "1h30", "", "99999999999999999999s", "18446744073709551615h"] {
        assert!(parse_duration_ms(bad).is_err(), "{bad}");
    }
}

#[test]
fn only_an_unset_election_timeout_follows_the_network() {
    let timing = |flags| Config::from_sources(&sources(flags, &[], None)).unwrap().timing;
    assert_eq!(timing(&[]), Timing::default());
    let explicit = timing(&[("election-timeout", "150ms")]);
    assert_eq!(explicit.election_max_ms, 150);
    assert_ne!(explicit, Timing::default());
}

const CERTIFICATE_FLAGS: [(&str, &str); 4] =
    [("trust", "vec.test"), ("ca-file", "ca.pem"), ("cert-file", "tls.crt"), ("key-file", "tls.key")];

#[test]
fn certificate_options_come_from_any_source_and_allow_any_listener() {
    let flags = [("trust", " Vec.Test. "), ("listen", "10.0.0.1:7000"), ("seeds", "https://a:1")];
    let environment = [("RUVECTOR_CLUSTER_CA_FILE", "ca.pem")];
    let file = "cert_file = 'tls.crt'\nkey_file = 'tls.key'";
    let config = Config::from_sources(&sources(&flags, &environment, Some(file))).unwrap();
    let files = ruvector_cluster_security::CertificateFiles::new("vec.test", "ca.pem", "tls.crt", "tls.key");
    assert_eq!(config.security, Some(SecurityOptions::with_certificates(files.unwrap())));
}

#[test]
fn certificate_options_combine_with_a_directory_and_an_own_certificate() {
    let mut flags = CERTIFICATE_FLAGS.to_vec();
    flags.extend([("tls-cert", "own.crt"), ("tls-key", "own.key")]);
    let options = Config::from_sources(&sources(&flags, &[], None)).unwrap().security.unwrap();
    assert!(options.own_certificate.is_some() && options.dir.is_none());
    flags.push(("security-dir", "sec"));
    let options = Config::from_sources(&sources(&flags, &[], None)).unwrap().security.unwrap();
    assert!(options.certificates.is_some() && options.dir.is_some());
}

#[test]
fn wrong_certificate_options_are_named() {
    let incomplete =
        refused(&[CERTIFICATE_FLAGS[1], CERTIFICATE_FLAGS[2], ("listen", "10.0.0.1:7000")], &[], None);
    assert_eq!(incomplete.key, "--ca-file");
    assert!(incomplete.why.ends_with("also pass --trust and --key-file"), "{incomplete}");
    for (key, value, why) in
        [("trust", "acme", "is not a domain"), ("node-id", "N_1", "lower-case DNS label")]
    {
        let mut flags = CERTIFICATE_FLAGS.to_vec();
        flags.retain(|(other, _)| *other != key);
        flags.push((key, value));
        let error = refused(&flags, &[], None);
        assert_eq!(error.key, format!("--{key}"));
        assert!(error.why.contains(why), "{error}");
    }
}
