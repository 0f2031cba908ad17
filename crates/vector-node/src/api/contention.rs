//! Bounds how long an update or a delete by filter retries the points that other writes keep changing.

use std::time::Duration;

use ruvector_cluster_data_node::node::{GatewayError, RequestError};
use tokio::time::Instant;

use super::batch::ID;

const RETRY_FOR: Duration = Duration::from_secs(10);

/// The retries of one group of points.
#[derive(Default)]
pub(super) struct Contention {
    /// Set by the first retry.
    deadline: Option<Instant>,
}

impl Contention {
    /// Fails once the retries have taken too long. `id` names a point that has changed again.
    pub(super) fn allow_retry(&mut self, id: &str) -> Result<(), RequestError> {
        let now = Instant::now();
        if now < *self.deadline.get_or_insert(now + RETRY_FOR) {
            return Ok(());
        }
        let why = format!("other writes keep changing a point {}", ID.in_parentheses(id));
        Err(GatewayError::Unavailable(why).into())
    }
}
