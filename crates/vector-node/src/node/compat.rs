//! Keeps the superseded way to run a node.

use tokio_util::sync::CancellationToken;

use super::{NodeError, run_with};
use crate::options::Options;

/// Like [`run_with`], but takes only the options of version 0.1.0.
///
/// # Errors
/// [`NodeError`].
#[deprecated(note = "use `run_with(options.into(), shutdown)`")]
pub async fn run(options: Options, shutdown: CancellationToken) -> Result<(), NodeError> {
    run_with(options.into(), shutdown).await
}
