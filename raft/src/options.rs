//! The settings of a control node that [`NodeConfig`](crate::NodeConfig) can't get fields for, since it is released.

/// Further settings of a control node.
#[derive(Clone, Copy, Debug, Default)]
pub struct NodeOptions {
    /// The node asks never to become a voter.
    pub is_learner_only: bool,
    /// The node asks that no leader raises the command version by itself.
    pub holds_version: bool,
    /// How long a voter must have failed before a spare replaces it, while this node leads. `None` means never.
    pub replace_voter_after_ms: Option<u64>,
}
