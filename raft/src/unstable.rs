//! Internals for the project's other crates. They are outside the compatibility promise, and any version may change or remove them.

use std::collections::BTreeMap;

use crate::Node;
pub use crate::fitness::MemberFault;
pub use crate::recover::{Loaded, StateSource};
pub use crate::replay::replay_skipped;
pub use crate::runtime::blocking;
use crate::voters::SwapPolicy;

/// Returns where the node got its state when it started.
#[must_use]
pub fn loaded_state(node: &Node) -> Loaded {
    node.core.loaded
}

/// Returns the faults of this node and of the members that respond to it, by Raft id.
#[must_use]
pub fn member_faults(node: &Node) -> BTreeMap<u64, MemberFault> {
    node.core.faults()
}

/// Returns whether requests from other control nodes arrive at this node now, or no other voter can test that.
pub async fn is_reachable(node: &Node) -> bool {
    node.is_reachable().await
}

/// Lets spares replace dead voters after `after_ms` of silence, while this node leads and the command version `since_version` is
/// in force. `None` means never. Only the first call with a time has an effect.
pub fn replace_dead_voters(node: &Node, after_ms: Option<u64>, since_version: u32) {
    if let Some(after_ms) = after_ms {
        node.core.swap_policy.get_or_init(|| SwapPolicy { after_ms, since_version });
    }
}

/// Announces that the client port closes for a graceful stop, so that the node doesn't report it as blocked.
pub fn announce_stop(node: &Node) {
    node.core.fitness().observe_stop();
}
