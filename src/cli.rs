//! The command line parser and its help text, generated from the table of options in `config/options.rs`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Arg, ArgAction, ArgMatches, Command};
use ruvector_cluster_process::arguments::not_utf8;

use crate::config::{Config, ConfigError, ENV_PREFIX, OPTIONS, Sources};

/// The action that the command line selects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Run a control node.
    Server(Box<Config>),
    /// Run a single control node. It uses a temporary directory unless `--data-dir` was given.
    Dev {
        /// The node's configuration. An empty `data_dir` means a temporary directory.
        config: Box<Config>,
    },
    /// Validate a backup and describe its contents.
    Inspect {
        /// The backup file.
        from: PathBuf,
    },
    /// Create a new cluster from a backup, offline.
    Restore {
        /// The backup file.
        from: PathBuf,
        /// The configuration of the new cluster's first control node.
        config: Box<Config>,
    },
}

/// An invalid command line. The process exits with 2, or with 0 for `--help`.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// A syntax error.
    #[error(transparent)]
    Usage(#[from] clap::Error),
    /// An invalid value.
    #[error(transparent)]
    Config(#[from] ConfigError),
}

const ABOUT: &str =
    "Coordinates a sharded vector database: assigns shards to data nodes, and replicates that map with Raft.";

const AFTER_HELP: &str = "\
Select the cluster with --url HOST:PORT,... or --access FILE, or with RUVECTOR_CLUSTER_URL or
RUVECTOR_CLUSTER_ACCESS. Each control node serves a dashboard at /ui/.

Common tasks:
  check the cluster              ruvector-cluster status
  create a collection            ruvector-cluster collections create docs --dimensions 384
  drain a data node              ruvector-cluster nodes drain d4 --wait
  replace a dead control node    ruvector-cluster members add n4 --replaces n3
  why is shard 7 not on d6       ruvector-cluster shards explain 7 --node d6
  split shards as they grow      ruvector-cluster settings set split_bytes=1GiB --all-collections
  keep the settings in git       ruvector-cluster export >cluster.toml
  who changed the policy         ruvector-cluster events --kind policy
  back up                        ruvector-cluster snapshot save backup.snapshot
  restore                        ruvector-cluster snapshot restore --help
  TLS, tokens and roles          ruvector-cluster security init --out sec --url HOST:PORT,...
  the same, with your own CA     ruvector-cluster security request control n1 --trust DOMAIN

Three control nodes on one machine:
  for i in 1 2 3; do
    ruvector-cluster server --node-id n$i --listen 127.0.0.1:700$i --data-dir /tmp/n$i \\
        --seeds 127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003 &
  done";

const INSPECT_HELP: &str = "\
Reads the whole file, verifies every checksum, and checks the invariants of the state.
Also shows what a new cluster needs again: the settings, the policy, and each data node's zone, rack and labels.
Exit codes: 0 the backup is usable, 1 it is not (the error gives the cause and the byte offset), 2 invalid flag.";

const RESTORE_HELP: &str = "\
Use this when a majority of the control nodes have lost their disks. Leave the data nodes running.
  1. Stop all old control nodes permanently.
  2. Restore on one machine, with the options that you will pass to `server` there:
       ruvector-cluster snapshot restore backup.snapshot --node-id n1 --listen 10.0.0.1:7001 --data-dir DIR
  3. Run `ruvector-cluster cluster resume --wait`, and leave it running.
  4. Start that node, and then the other control nodes with empty directories. No shard is served until step 3 has resumed.
Each step prints the next one. Any backup can be restored any number of times.

The data directory must be empty or missing. A backup that is corrupt or has a newer format is rejected.";

const OPTION_HELP: &str = "\
Each option can also be set in the TOML config file (`num_shards = 64`) and in the environment
(RUVECTOR_CLUSTER_NUM_SHARDS=64). Precedence: flag, environment variable, config file, default.
A mistyped RUVECTOR_CLUSTER_ variable, within two edits of an option's, is an error. Other unknown ones are logged.
Durations are numbers with a unit: 500ms, 1.5s, 2m, 1h.

Exit codes: 0 clean shutdown (SIGTERM or SIGINT; a second signal stops the process immediately),
1 failure at startup or at run time, 2 invalid flag, environment variable or config file.
SIGHUP is ignored: the process keeps running when its terminal closes, and does not reload its configuration.";

/// Builds the clap command.
pub fn command() -> Command {
    let server = with_options(Command::new("server").about("Run a control node"));
    let dev = with_options(Command::new("dev").about(
        "Run a single control node on loopback, in a temporary directory, and print its URL as the first line",
    ));
    Command::new("ruvector-cluster")
        .about(ABOUT)
        .version(env!("CARGO_PKG_VERSION"))
        .after_help(AFTER_HELP)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands(crate::admin::commands())
        .subcommands([snapshot(), server, dev])
}

fn snapshot() -> Command {
    let from = || {
        [
            Arg::new(FILE).required_unless_present(FROM).help("A backup file written by `snapshot save`"),
            Arg::new(FROM)
                .long(FROM)
                .value_name("FILE")
                .conflicts_with(FILE)
                .help("The backup file, given as a flag instead"),
        ]
    };
    let inspect = Command::new("inspect")
        .visible_alias("verify")
        .aliases(["show", "status"])
        .args(from())
        .after_help(INSPECT_HELP);
    let inspect = inspect.about("Verify a backup and summarize its contents");
    let restore = Command::new("restore").about("Create a new cluster from a backup, offline").args(from());
    let restore = with_options(restore).after_help(format!("{RESTORE_HELP}\n\n{OPTION_HELP}"));
    Command::new("snapshot")
        .alias("snapshots")
        .about("Save, inspect and restore backups")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(crate::admin::save_command())
        .subcommand(inspect)
        .subcommand(restore)
}

fn with_options(command: Command) -> Command {
    let config =
        Arg::new("config").long("config").value_name("FILE").help("A TOML file with any of these options");
    let command = command.arg(config).after_help(OPTION_HELP);
    OPTIONS.iter().fold(command, |command, spec| {
        let help = match spec.default {
            Some(default) => format!("{} [default: {default}]", spec.help),
            None => spec.help.to_owned(),
        };
        // `--url` is no alias, since it could also mean this node's own address.
        let alias = (spec.key == "seeds").then_some("coordinators");
        let arg = Arg::new(spec.key).long(spec.key).aliases(alias).help(help);
        command.arg(match spec.value {
            Some(name) => {
                arg.value_name(name).action(ArgAction::Set).allow_hyphen_values(true).value_parser(value)
            }
            None => arg.value_name("on|off").num_args(0..=1).require_equals(true).default_missing_value("on"),
        })
    })
}

/// Accepts `-5s` as a value, so that it gets a specific error later. Rejects another option, which suggests an empty shell
/// variable.
fn value(text: &str) -> Result<String, &'static str> {
    if text.starts_with("--") {
        Err("expected a value, but found another option")
    } else {
        Ok(text.to_owned())
    }
}

/// Parses a command line and the given environment. Doesn't handle the commands of `admin`.
///
/// # Errors
/// [`CliError`] for invalid input. A request for help or the version is also a [`CliError::Usage`].
pub fn parse(
    args: impl IntoIterator<Item = OsString>,
    environment: BTreeMap<String, String>,
) -> Result<Action, CliError> {
    let args: Vec<OsString> = args.into_iter().collect();
    if let Some(key) = not_utf8(&args, &[]) {
        return Err(ConfigError { key, why: "is not UTF-8".to_owned() }.into());
    }
    let matches = command().try_get_matches_from(args)?;
    match matches.subcommand() {
        Some(("dev", given)) => {
            let dev = [("node-id", "dev"), ("data-dir", DEV_DATA_DIR)];
            let defaults = dev.map(|(k, v)| (k.to_owned(), v.to_owned())).into();
            let sources = sources(given, environment, defaults)?;
            let mut config = Config::from_sources(&sources)?;
            if config.data_dir.as_os_str() == DEV_DATA_DIR {
                config.data_dir = PathBuf::new();
            }
            Ok(Action::Dev { config: Box::new(config) })
        }
        Some(("snapshot", given)) => match given.subcommand() {
            Some(("restore", given)) => {
                let config = Config::from_sources(&sources(given, environment, BTreeMap::new())?)?;
                Ok(Action::Restore { from: from(given), config: Box::new(config) })
            }
            Some(("inspect", given)) => Ok(Action::Inspect { from: from(given) }),
            Some(_) | None => Err(missing("expected a subcommand: inspect or restore")),
        },
        Some(("server", given)) => {
            let config = Config::from_sources(&sources(given, environment, BTreeMap::new())?)?;
            Ok(Action::Server(Box::new(config)))
        }
        Some(_) | None => Err(missing("expected a subcommand: server, dev or snapshot")),
    }
}

fn missing(what: &str) -> CliError {
    command().error(clap::error::ErrorKind::MissingSubcommand, what).into()
}

/// The argument and the flag that name a backup.
const FILE: &str = "FILE";
const FROM: &str = "from";

fn from(given: &ArgMatches) -> PathBuf {
    given.get_one::<String>(FROM).or(given.get_one(FILE)).map(PathBuf::from).unwrap_or_default()
}

/// A placeholder for "a temporary directory" in `dev`'s defaults. No real path contains a NUL.
const DEV_DATA_DIR: &str = "\0";

fn sources(
    given: &ArgMatches,
    environment: BTreeMap<String, String>,
    defaults: BTreeMap<String, String>,
) -> Result<Sources, ConfigError> {
    let mut flags = BTreeMap::new();
    for spec in OPTIONS {
        let text = given.get_one::<String>(spec.key).cloned();
        flags.extend(text.map(|text| (spec.key.to_owned(), text)));
    }
    let from_env = format!("{ENV_PREFIX}CONFIG");
    let (key, path) = match given.get_one::<String>("config") {
        Some(path) => ("--config".to_owned(), Some(path)),
        None => (from_env.clone(), environment.get(&from_env)),
    };
    let file = match path {
        None => None,
        Some(path) => {
            let text = std::fs::read_to_string(path)
                .map_err(|e| ConfigError { key, why: format!("cannot read {path}: {e}") })?;
            Some((PathBuf::from(path), text))
        }
    };
    Ok(Sources { flags, environment, file, defaults })
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_protocol::origin::AllowedOrigins;

    use super::*;

    fn parsed(args: &[&str]) -> Result<Action, CliError> {
        parse(["ruvector-cluster"].iter().chain(args).map(OsString::from), BTreeMap::new())
    }

    #[test]
    fn clap_command_is_valid() {
        command().debug_assert();
    }

    #[test]
    fn dev_needs_no_options_and_server_needs_a_node_id() {
        let Ok(Action::Dev { config }) = parsed(&["dev"]) else { panic!() };
        assert_eq!((config.node_id.as_str(), config.data_dir.as_os_str().len()), ("dev", 0));
        assert!(matches!(parsed(&["server"]), Err(CliError::Config(e)) if e.key == "--node-id"));
        assert!(matches!(parsed(&["server", "--colour", "1"]), Err(CliError::Usage(_))));
        let negative = parsed(&["dev", "--failure-timeout", "-5s"]);
        assert!(matches!(negative, Err(CliError::Config(e)) if e.key == "--failure-timeout"));
        // Taking `--seeds` as the directory would make the node bootstrap a cluster of its own.
        let missing = parsed(&["server", "--node-id", "n1", "--data-dir", "--seeds=a:1,b:1"]);
        assert!(matches!(missing, Err(CliError::Usage(e)) if e.to_string().contains("--data-dir")));
    }

    #[test]
    fn coordinators_is_another_name_for_seeds() {
        let with = |flag| parsed(&["dev", flag, "a:1,b:1"]);
        assert_eq!(with("--coordinators").unwrap(), with("--seeds").unwrap());
        assert!(matches!(with("--url"), Err(CliError::Usage(_))));
    }

    #[test]
    fn a_switch_may_have_a_value() {
        let open = |switch| parsed(&["dev", switch, "--listen", "10.0.0.1:7000"]).is_ok();
        assert!(
            open("--insecure-listen") && open("--insecure-listen=true") && !open("--insecure-listen=off")
        );
    }

    #[test]
    fn allowed_origins_are_parsed_and_validated() {
        let parse = |origin: &str| {
            let args = ["ruvector-cluster", "dev", "--allow-origin", origin].map(OsString::from);
            super::parse(args, BTreeMap::new()).map(|action| match action {
                Action::Dev { config } => config.allowed_origins,
                other => panic!("{other:?}"),
            })
        };
        assert_eq!(
            parse("https://a.b,http://c:1").unwrap(),
            AllowedOrigins::parse("https://a.b,http://c:1").unwrap()
        );
        assert!(matches!(parse("*"), Err(CliError::Config(e)) if e.key == "--allow-origin"));
    }

    #[test]
    fn restore_takes_a_file_and_node_options() {
        let flags = ["snapshot", "restore", "--from", "b", "--node-id", "n1", "--data-dir", "/d"];
        let Ok(Action::Restore { from, config }) = parsed(&flags) else { panic!() };
        assert_eq!((from, config.node_id.as_str()), (PathBuf::from("b"), "n1"));
        assert!(matches!(parsed(&["snapshot", "restore", "--node-id", "n1"]), Err(CliError::Usage(_))));
        assert!(matches!(parsed(&["snapshot", "restore", "--from", "b"]), Err(CliError::Config(_))));
        let inspected = parsed(&["snapshot", "verify", "--from", "b"]);
        assert!(matches!(inspected, Ok(Action::Inspect { from }) if from.as_os_str() == "b"));
    }

    #[test]
    fn security_dir_is_part_of_the_config() {
        let parsed = parsed(&["dev", "--listen", "10.0.0.1:7001", "--security-dir", "sec"]);
        let Ok(Action::Dev { config }) = parsed else { panic!("{parsed:?}") };
        assert_eq!(config.security.unwrap().dir, Some(PathBuf::from("sec")));
    }

    #[test]
    fn error_names_an_unreadable_config_file() {
        let error = parsed(&["server", "--config", "/nowhere/c.toml"]).unwrap_err().to_string();
        assert!(error.starts_with("--config: cannot read /nowhere/c.toml"), "{error}");
    }

    #[test]
    fn help_lists_every_option_with_its_default() {
        let mut command = command();
        let help = command.find_subcommand_mut("server").unwrap().render_long_help().to_string();
        for spec in OPTIONS {
            assert!(help.contains(&format!("--{}", spec.key)), "{}", spec.key);
        }
        assert!(help.contains("[default: 127.0.0.1:7000]"));
    }
}
