//! Deprecated aliases that keep renamed modules reachable under the names of earlier releases. The project itself does not use
//! them.

pub mod coordinator;

/// The former name of [`crate::engine::leader_view`].
#[deprecated(note = "use `leader_view`")]
pub mod soft {
    pub use crate::engine::leader_view::*;
}

/// The former name of [`crate::state_machine`].
#[deprecated(note = "use `state_machine`")]
pub mod machine {
    pub use crate::state_machine::*;
}
