//! The retry policy of all commands: which failures are retried, where, and for how long.

use http::{HeaderMap, StatusCode};
use ruvector_cluster_protocol::control::Backoff;
use ruvector_cluster_protocol::unstable::retry_delay_ms;
use ruvector_cluster_protocol::wire::Problem;
use tokio::time::{Duration, Instant, sleep};

use super::RequestError;
use crate::progress::print_line;

/// The bound of the random delay before a retry doubles from the first value to the second.
const FIRST_DELAY_MS: u64 = 100;
const MAX_DELAY_MS: u64 = 2_000;

/// What may follow a failed attempt. Each duration is the delay that the server has requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    /// Every node would reject the request.
    Never,
    /// This node can't serve the request, so another one gets it at once.
    WrongNode,
    /// The same node gets it again. A detour would only add to the load of an overloaded node.
    After(Duration),
    /// The next node gets it.
    Elsewhere(Duration),
}

/// Classifies an error response. Only a node's response has a `problem`.
pub(super) fn classify(status: StatusCode, headers: &HeaderMap, problem: Option<&Problem>) -> Retry {
    let delay = Duration::from_millis(retry_delay_ms(headers));
    match status.as_u16() {
        404 | 421 => Retry::WrongNode,
        425 | 429 => Retry::After(delay),
        408 | 503 | 504 => Retry::Elsewhere(delay),
        // A proxy has lost its node. A node's own 502 is final, since the request may have crashed a sidecar's program.
        502.. if problem.is_none() => Retry::Elsewhere(delay),
        _ => Retry::Never,
    }
}

/// A failed attempt.
pub(super) struct Failure {
    pub(super) error: RequestError,
    pub(super) retry: Retry,
}

impl Failure {
    pub(super) fn is_transient(&self) -> bool {
        matches!(self.error, RequestError::Transient(_))
    }

    /// Chooses among the failures of several nodes: the last transient one, since that node may yet succeed, or else the last.
    pub(super) fn most_hopeful(failures: Vec<Self>) -> Option<Self> {
        failures.into_iter().max_by_key(Self::is_transient)
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        let retry = match error {
            RequestError::Rejected { .. } | RequestError::PartlyFenced { .. } => Retry::Never,
            RequestError::Untrusted(_) => Retry::WrongNode,
            RequestError::Transient(_) => Retry::Elsewhere(Duration::ZERO),
        };
        Self { error, retry }
    }
}

/// The retries of one request. Their time limit starts with the first failure.
pub(super) struct Retries {
    limit: Duration,
    started: Instant,
    first_failure: Option<Instant>,
    backoff: Backoff,
}

impl Retries {
    pub(super) fn within(limit: Duration) -> Self {
        let backoff = Backoff::new(FIRST_DELAY_MS, MAX_DELAY_MS);
        Self { limit, started: Instant::now(), first_failure: None, backoff }
    }

    /// Waits until the next attempt is due. Fails if there must be none.
    pub(super) async fn wait(&mut self, failure: Failure) -> Result<(), RequestError> {
        let why = match failure.error {
            RequestError::Transient(why) => why,
            error => return Err(error),
        };
        let (is_first, limit) = (self.first_failure.is_none(), self.limit);
        let left = limit.saturating_sub(self.first_failure.get_or_insert_with(Instant::now).elapsed());
        if left.is_zero() {
            let remedy = "check --url and the cluster's health, or raise --retry-for";
            let elapsed_s = self.started.elapsed().as_secs_f64();
            return Err(RequestError::Transient(format!("{why}; gave up after {elapsed_s:.1} s: {remedy}")));
        }
        if is_first {
            print_line(&format!("warning: {why}; retrying for up to {limit:?}"));
        }
        let requested = match failure.retry {
            Retry::After(delay) | Retry::Elsewhere(delay) => delay,
            Retry::Never | Retry::WrongNode => Duration::ZERO,
        };
        sleep(left.min(requested + Duration::from_millis(self.backoff.next_ms()))).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use http::header::RETRY_AFTER;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn retry_waits_for_the_requested_delay_within_its_limit() {
        let mut headers = HeaderMap::new();
        headers.insert(RETRY_AFTER, "3".parse().unwrap());
        let retry = classify(StatusCode::TOO_MANY_REQUESTS, &headers, None);
        assert_eq!(retry, Retry::After(Duration::from_secs(3)));
        let overloaded = || Failure { error: RequestError::Transient("overloaded".to_owned()), retry };
        let (mut retries, started) = (Retries::within(Duration::from_secs(4)), Instant::now());
        for elapsed_s in [3, 4] {
            retries.wait(overloaded()).await.unwrap();
            assert_eq!(started.elapsed().as_secs(), elapsed_s);
        }
        assert!(retries.wait(overloaded()).await.is_err());
    }
}
