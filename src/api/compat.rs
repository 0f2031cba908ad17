//! Keeps the old names of public functions that were renamed after a release. Each old name is a deprecated wrapper.

use std::sync::Arc;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::app::App;
use super::wakeups::wakeups;
use crate::leader_view::LeaderView;
use crate::metadata::Metadata;

impl App {
    /// The former name of [`App::leader_view`].
    #[deprecated(note = "use `leader_view`")]
    pub fn soft(&self) -> Option<Arc<LeaderView>> {
        self.leader_view()
    }
}

/// The former name of [`wakeups()`].
#[deprecated(note = "use `wakeups`")]
pub fn news(
    state: watch::Receiver<Arc<Metadata>>,
    shutdown: CancellationToken,
) -> (watch::Receiver<()>, impl Future<Output = ()> + Send + 'static) {
    wakeups(state, shutdown)
}
