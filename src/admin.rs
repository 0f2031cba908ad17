//! The admin commands of the `ruvector-cluster` command line. Most are thin wrappers around the HTTP API. The others work on the
//! security directory, which holds the cluster's CA files.
//!
//! The commands share the connection options (`target.rs`), the output modes (`output.rs`) and the exit codes (`failure.rs`).
//! Results go to stdout, and everything else goes to stderr.

mod aliases;
mod caveats;
mod cluster;
mod cluster_file;
mod collections;
mod connected;
mod debug;
mod drain;
mod events;
mod failure;
mod finding;
mod guesses;
mod health;
mod maintenance;
mod members;
mod migrations;
mod new_file;
mod node_edit;
mod node_set;
mod nodes;
mod output;
mod policy;
mod probe;
mod rebalance;
mod repeated;
mod revocation;
mod route;
mod security;
mod settings;
mod shards;
mod snapshot;
mod splits;
mod status;
mod target;
mod terminal;
mod tokens;
mod verify;
mod waiting;

use std::ffi::OsString;

use clap::{Args, Command, FromArgMatches, Subcommand};
use ruvector_cluster_process::arguments::exit_if_secret;

pub use failure::Failure;
use new_file::unless_interrupted;
use target::Target;

#[derive(Subcommand)]
enum Group {
    /// Show an overview: problems and their remedies, all nodes, and migrations (start here)
    #[command(after_help = "\
It lists up to 12 data nodes and 12 collections, unhealthy ones first; `-o wide` lists all.
If it omits data nodes, it names the one with the fullest memory.")]
    Status(Target),
    /// Show problems and their remedies, or wait until the cluster is healthy
    Health(Single<health::Health>),
    /// Show the event log: what changed, and who changed it
    Events(Single<events::Events>),
    /// Manage data nodes: list, update, drain, put into maintenance, remove
    Nodes(Invocation<nodes::Verb>),
    /// Manage collections, the named sets of shards: list, create, change, drop, undrop
    Collections(Invocation<collections::Verb>),
    /// Manage the aliases of collections: list, create, switch, remove
    Aliases(Invocation<aliases::Verb>),
    /// List or split shards, explain their placement, or force a primary
    Shards(Invocation<shards::Verb>),
    /// Manage migrations of shard copies between data nodes: list, start, cancel, watch
    Migrations(Invocation<migrations::Verb>),
    /// Control automatic rebalancing: plan, run, pause, resume, set the policy
    Rebalance(Invocation<rebalance::Verb>),
    /// List the shards and data nodes whose load is far above the mean
    #[command(after_help = "WORK/S is the time of work per second. It is shown if all data nodes report it.")]
    Hotspots(Target),
    /// Look up the shard and the data nodes for each key, or the shards of a partition
    Route(Single<route::Lookup>),
    /// Manage control nodes (the Raft members): list, add, replace, remove
    Members(Invocation<members::Verb>),
    /// Transfer leadership to another control node
    Leader(Invocation<members::Leader>),
    /// Show or change the cluster's settings: the replication factor, automatic splits, timeouts, and the rebalancing policy
    Settings(Invocation<settings::Verb>),
    /// Print the settings, the policy, the collections and the operator's labels as a TOML file
    Export(Single<cluster_file::Export>),
    /// Compare a file like that of `export` with the cluster; exits with 3 if they differ
    Diff(Single<cluster_file::Comparison>),
    /// Make the cluster equal to a file like that of `export`
    Apply(Single<cluster_file::Apply>),
    /// Resume the cluster after a restore
    Cluster(Invocation<cluster::Verb>),
    /// Set up and enforce TLS and roles, with the built-in CA or your own
    Security(Invocation<security::Verb>),
    /// Create, list and revoke access tokens
    Tokens(Invocation<tokens::Verb>),
    /// Collect diagnostics for a bug report
    Debug(Invocation<debug::Verb>),
    /// Print a shell completion script
    #[command(
        after_help = "In bash or zsh: source <(ruvector-cluster completion SHELL)\nIn fish: ruvector-cluster completion fish | source"
    )]
    Completion {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Print this program's version
    Version,
}

#[derive(Args)]
struct Invocation<Verb: Subcommand> {
    #[command(subcommand)]
    verb: Verb,
    #[command(flatten)]
    target: Target,
}

#[derive(Args)]
struct Single<Verb: Args> {
    #[command(flatten)]
    verb: Verb,
    #[command(flatten)]
    target: Target,
}

/// Builds the clap definitions of the admin commands.
pub(crate) fn commands() -> Vec<Command> {
    Group::augment_subcommands(Command::default()).get_subcommands().cloned().map(with_exit_codes).collect()
}

/// Builds the clap definition of `snapshot save`.
pub(crate) fn save_command() -> Command {
    with_exit_codes(
        Single::<snapshot::Save>::augment_args(Command::new("save"))
            .about("Save a backup of the running cluster, and verify it"),
    )
}

fn with_exit_codes(command: Command) -> Command {
    let own = command.get_after_help().map(|own| format!("{own}\n\n")).unwrap_or_default();
    command.after_help(own + failure::EXIT_CODES)
}

/// Parses `args` with `grammar` and runs the command. Returns `None` if it is not an admin command. Bad usage and `--help` exit
/// the process.
pub fn run(grammar: Command, args: &[OsString]) -> Option<Result<(), Failure>> {
    let args = guesses::resolve(&grammar, args);
    if let Some(refusal) = guesses::refusal(&args) {
        return Some(Err(Failure::new(failure::Exit::Usage, refusal)));
    }
    let name = args.get(1)?.to_str()?;
    let is_save = name == "snapshot" && args.get(2).is_some_and(|verb| verb == "save");
    if !is_save && !Group::has_subcommand(name) {
        return None;
    }
    let matches = grammar.clone().try_get_matches_from(args).inspect_err(exit_if_secret);
    let matches = matches.unwrap_or_else(|error| error.exit());
    let running = async {
        let Some(("snapshot", Some((_, save)))) =
            matches.subcommand().map(|(name, given)| (name, given.subcommand()))
        else {
            return Group::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()).run(grammar).await;
        };
        let Single::<snapshot::Save> { verb, target } =
            Single::from_arg_matches(save).unwrap_or_else(|error| error.exit());
        unless_interrupted(verb.run(&target)).await
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    Some(runtime.map_err(Failure::failed).and_then(|runtime| runtime.block_on(running)))
}

impl Group {
    async fn run(self, mut grammar: Command) -> Result<(), Failure> {
        match self {
            Self::Status(target) => status::run(&target).await,
            Self::Hotspots(target) => rebalance::hotspots(&target).await,
            Self::Health(Single { verb, target }) => verb.run(&target).await,
            Self::Events(Single { verb, target }) => verb.run(&target).await,
            Self::Route(Single { verb, target }) => verb.run(&target).await,
            Self::Nodes(Invocation { verb, target }) => verb.run(&target).await,
            Self::Collections(Invocation { verb, target }) => verb.run(&target).await,
            Self::Aliases(Invocation { verb, target }) => verb.run(&target).await,
            Self::Shards(Invocation { verb, target }) => verb.run(&target).await,
            Self::Migrations(Invocation { verb, target }) => verb.run(&target).await,
            Self::Rebalance(Invocation { verb, target }) => verb.run(&target).await,
            Self::Members(Invocation { verb, target }) => verb.run(&target).await,
            Self::Leader(Invocation { verb, target }) => verb.run(&target).await,
            Self::Settings(Invocation { verb, target }) => verb.run(&target).await,
            Self::Export(Single { verb, target }) => verb.run(&target).await,
            Self::Diff(Single { verb, target }) => verb.run(&target).await,
            Self::Apply(Single { verb, target }) => verb.run(&target).await,
            Self::Cluster(Invocation { verb, target }) => verb.run(&target).await,
            Self::Security(Invocation { verb, target }) => verb.run(&target).await,
            Self::Tokens(Invocation { verb, target }) => verb.run(&target).await,
            Self::Debug(Invocation { verb, target }) => unless_interrupted(verb.run(&target)).await,
            Self::Version => output::write(grammar.render_version().as_bytes()).map(drop),
            Self::Completion { shell } => {
                let mut script = Vec::new();
                clap_complete::generate(shell, &mut grammar, env!("CARGO_PKG_NAME"), &mut script);
                output::write(&script).map(drop)
            }
        }
    }
}
