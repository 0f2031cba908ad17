//! The released name of a method that has been renamed.

use std::sync::Arc;

use super::{Coordinator, LeaderView};

impl Coordinator {
    /// The former name of [`Coordinator::leader_view`].
    #[deprecated(note = "use `leader_view`")]
    pub fn soft(&self) -> Option<Arc<LeaderView>> {
        self.leader_view()
    }
}
