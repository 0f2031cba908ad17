//! The cluster settings that an operator can change at run time.

use serde::{Deserialize, Serialize};

/// What a data node does once its lease has expired, for example because the control cluster has no quorum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum WithoutQuorum {
    /// The node keeps serving. The other copies of each shard fence a primary that was replaced.
    Serve,
    /// The node stops serving until its lease is renewed.
    #[default]
    Stop,
}
