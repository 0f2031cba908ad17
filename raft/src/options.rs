//! The settings of a control node that [`NodeConfig`](crate::NodeConfig) can't get fields for, since it is released.

/// Further settings of a control node.
#[derive(Clone, Copy, Debug, Default)]
pub struct NodeOptions {
    /// The node asks never to become a voter.
    pub is_learner_only: bool,
    /// The node asks that no leader raises the command version by itself.
    pub holds_version: bool,
    /// When a spare replaces a voter while this node leads. `None` means never.
    pub swap_policy: Option<SwapPolicy>,
}

/// When a spare takes the slot of a failed voter.
#[derive(Clone, Copy, Debug)]
pub struct SwapPolicy {
    /// How long the voter must have failed.
    pub after_ms: u64,
    /// The command version that must be in force. An older leader that completes a swap removes the voter.
    pub since_version: u32,
}
