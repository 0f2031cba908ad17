//! Defines the complete command line of `vector-node`. It combines the options of version 0.1.0 (the struct `Options`) with the
//! options of later versions.

use clap::Parser;

use crate::options::Options;

/// A data node whose shards are ruvector-core databases.
// `Options` is released and exhaustive, so newer options are fields of this type.
#[derive(Clone, Debug, Parser)]
#[command(name = "vector-node", version)]
#[non_exhaustive]
pub struct CommandLine {
    /// The options of version 0.1.0.
    #[command(flatten)]
    pub options: Options,
    /// Lets this data directory replace the node's previous one, even if that held the last copy of some shards. Their vectors
    /// are lost. Pass this flag for one start only.
    #[arg(long)]
    pub accept_data_loss: bool,
}

impl From<Options> for CommandLine {
    fn from(options: Options) -> Self {
        Self { options, accept_data_loss: false }
    }
}
