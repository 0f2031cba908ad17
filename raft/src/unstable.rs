//! Internals for the project's other crates. They are outside the compatibility promise, and any version may change or remove them.

use crate::Node;
pub use crate::recover::{Loaded, StateSource};
pub use crate::replay::replay_skipped;
pub use crate::runtime::blocking;

/// Returns where the node got its state when it started.
#[must_use]
pub fn loaded_state(node: &Node) -> Loaded {
    node.core.loaded
}
