//! A deprecated alias that keeps a renamed method of the coordinator reachable under the name of earlier releases.

use std::sync::Arc;

use super::{Coordinator, LeaderView};

impl Coordinator {
    /// The former name of [`Coordinator::leader_view`].
    #[deprecated(note = "use `leader_view`")]
    pub fn soft(&self) -> Option<Arc<LeaderView>> {
        self.leader_view()
    }
}
