//! The commands that operate a cluster. Each is a thin use of the HTTP API, or of the security directory.
//!
//! All share where the cluster is (`target.rs`), how results are printed (`output.rs`) and the exit codes (`failure.rs`). Results go
//! to stdout, and everything else to stderr.

mod cluster;
mod failure;
mod nodes;
mod output;
mod security;
mod target;
mod tokens;

use std::ffi::OsString;

use clap::{Args, Command, FromArgMatches, Subcommand};

pub use failure::Failure;
use target::Target;

/// In the help: behind `server` and its like, before `help`, which clap has at 999.
const LISTED_AT: usize = 100;

#[derive(Subcommand)]
enum Group {
    /// TLS and roles: set them up, enforce them, rotate the CA
    Security(Invocation<security::Verb>),
    /// Tokens for people and programs
    Tokens(Invocation<tokens::Verb>),
    /// Data nodes
    Nodes(Invocation<nodes::Verb>),
    /// The cluster as a whole
    Cluster(Invocation<cluster::Verb>),
}

#[derive(Args)]
#[command(after_help = failure::EXIT_CODES)]
struct Invocation<Verb: Subcommand> {
    #[command(subcommand)]
    verb: Verb,
    #[command(flatten)]
    target: Target,
}

/// Their grammar.
pub(crate) fn commands() -> Vec<Command> {
    let all = Group::augment_subcommands(Command::default());
    all.get_subcommands().cloned().map(|command| command.display_order(LISTED_AT)).collect()
}

/// Runs the command of `args`, which `grammar` describes. `None` if it is none of these. Bad usage and `--help` end the process.
pub fn run(grammar: Command, args: &[OsString]) -> Option<Result<(), Failure>> {
    args.get(1)?.to_str().filter(|name| Group::has_subcommand(name))?;
    let group = Group::from_arg_matches(&grammar.get_matches_from(args)).unwrap_or_else(|error| error.exit());
    let running = async {
        match group {
            Group::Security(Invocation { verb, target }) => verb.run(&target).await,
            Group::Tokens(Invocation { verb, target }) => verb.run(&target).await,
            Group::Nodes(Invocation { verb, target }) => verb.run(&target).await,
            Group::Cluster(Invocation { verb, target }) => verb.run(&target).await,
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    Some(runtime.map_err(Failure::failed).and_then(|runtime| runtime.block_on(running)))
}
