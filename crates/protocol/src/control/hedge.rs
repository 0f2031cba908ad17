//! Hedged calls: an attempt that times out stays in flight while the next control node is tried, and the first final response
//! counts. A short attempt timeout then skips a hung control node quickly, without failing the call if all nodes are merely slow.

use std::task::Poll;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::attempt::Attempt;

/// The attempts of one call that have timed out, with the indices of their control nodes. It keeps only the oldest for each node,
/// which bounds the number of open connections.
#[derive(Default)]
pub(super) struct LateAttempts<'a>(Vec<(usize, BoxFuture<'a, Attempt>)>);

impl<'a> LateAttempts<'a> {
    /// Returns the result of `attempt` at the control node `by`, or the final response to a late attempt, whichever comes first.
    /// Returns `None` if there is neither at `until`, and then keeps `attempt` in flight.
    pub(super) async fn race(
        &mut self,
        by: usize,
        mut attempt: BoxFuture<'a, Attempt>,
        until: Instant,
    ) -> Option<(usize, Attempt)> {
        let first = tokio::select! {
            biased;
            result = &mut attempt => Some((by, result)),
            late = self.wait(until) => late,
        };
        if first.is_none() && self.0.iter().all(|(other, _)| *other != by) {
            self.0.push((by, attempt));
        }
        first
    }

    /// Waits for a final response to a late attempt. Returns `None` at `until`.
    pub(super) async fn wait(&mut self, until: Instant) -> Option<(usize, Attempt)> {
        let response = std::future::poll_fn(|context| {
            let mut response = None;
            self.0.retain_mut(|(by, attempt)| {
                let Poll::Ready(result) = attempt.poll_unpin(context) else { return true };
                if matches!(result, Attempt::Answer(_) | Attempt::Refused(_)) {
                    response.get_or_insert((*by, result));
                }
                false
            });
            response.map_or(Poll::Pending, Poll::Ready)
        });
        tokio::time::timeout_at(until, response).await.ok()
    }
}
