//! Spreads a workload's requests over nodes, and retries them as a load balancer would.
//!
//! Invariant: every failed attempt enters the [`RequestLog`], so a successful retry never hides a failure.

use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::client::NodeClient;
use crate::requests::{FailedAttempt, Kind, RequestLog, Sample};

/// When a failed request is sent again. A retry goes to the next node.
#[derive(Clone, Copy, Debug)]
pub enum Retry {
    /// Never.
    Never,
    /// Once, without a pause.
    Once,
    /// Like `Once`, but only if the request went to the node that [`Balancer::expect_restart_of`] named last.
    OnceIfRestarting,
    /// Until it succeeds.
    Until {
        /// No attempt starts later than this after the first.
        timeout: Duration,
        /// The pause before each retry.
        pause: Duration,
    },
}

struct Nodes<N> {
    all: Vec<N>,
    restarting: Option<String>,
    /// Replaces the balancer's own policy until the next restart is expected.
    during_kill: Option<Retry>,
}

/// Sends requests to nodes of type `N`, such as addresses. Clones share the nodes and the log.
#[derive(Clone)]
pub struct Balancer<N> {
    nodes: Arc<Mutex<Nodes<N>>>,
    retry: Retry,
    log: RequestLog,
}

impl<N: Clone + Display> Balancer<N> {
    /// Creates a balancer with an empty log.
    pub fn new(nodes: Vec<N>, retry: Retry) -> Self {
        let nodes = Arc::new(Mutex::new(Nodes { all: nodes, restarting: None, during_kill: None }));
        Self { nodes, retry, log: RequestLog::default() }
    }

    fn nodes(&self) -> MutexGuard<'_, Nodes<N>> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the log of all attempts.
    pub fn log(&self) -> &RequestLog {
        &self.log
    }

    /// Replaces the nodes, from the next attempt on.
    pub fn set_nodes(&self, nodes: Vec<N>) {
        self.nodes().all = nodes;
    }

    /// Names the node for [`Retry::OnceIfRestarting`]. Call this before that node is stopped.
    pub fn expect_restart_of(&self, node: &N) {
        let mut nodes = self.nodes();
        nodes.restarting = Some(node.to_string());
        nodes.during_kill = None;
    }

    /// Uses `retry` until the next restart is expected. A kill also fails the requests that other nodes have forwarded.
    pub fn expect_kill(&self, retry: Retry) {
        self.nodes().during_kill = Some(retry);
    }

    fn node(&self, turn: usize) -> Option<N> {
        let all = &self.nodes().all;
        turn.checked_rem(all.len()).map(|index| all[index].clone())
    }

    /// Calls `attempt` with node number `turn`, modulo the number of nodes, and for retries with the following ones.
    ///
    /// # Errors
    /// The node and the error of the last attempt.
    pub async fn send<T, F>(&self, kind: Kind, turn: usize, attempt: impl Fn(N) -> F) -> Result<T, String>
    where
        F: Future<Output = Result<T, String>>,
    {
        let (started, mut retries) = (Instant::now(), 0);
        loop {
            let (node, sent) = (self.node(turn + retries), Instant::now());
            let (target, result) = match node {
                Some(node) => (node.to_string(), attempt(node).await),
                None => ("no node".to_owned(), Err("none is available".to_owned())),
            };
            let reason = match result {
                Ok(response) => {
                    self.log.record_success(Sample::new(kind, started));
                    return Ok(response);
                }
                Err(reason) => reason,
            };
            let retry = self.nodes().during_kill.unwrap_or(self.retry);
            let is_retried = match retry {
                Retry::Never => false,
                Retry::Once => retries == 0,
                Retry::OnceIfRestarting => retries == 0 && self.nodes().restarting.as_ref() == Some(&target),
                Retry::Until { timeout, pause } => started.elapsed() + pause <= timeout,
            };
            self.log.record_failure(FailedAttempt {
                is_retried,
                ..FailedAttempt::new(kind, &target, sent, &reason)
            });
            if !is_retried {
                return Err(format!("{target}: {reason}"));
            }
            if let Retry::Until { pause, .. } = retry {
                sleep(pause).await;
            }
            retries += 1;
        }
    }
}

/// An HTTP request of a workload.
#[derive(Clone, Debug)]
pub struct Operation {
    kind: Kind,
    method: &'static str,
    path: String,
    body: Option<Value>,
    idempotency_key: Option<String>,
}

impl Operation {
    /// Creates a GET request.
    pub fn read(path: impl Into<String>) -> Self {
        Self { kind: Kind::Read, method: "GET", path: path.into(), body: None, idempotency_key: None }
    }

    /// Creates a write request.
    pub fn write(method: &'static str, path: impl Into<String>, body: Value) -> Self {
        Self { kind: Kind::Write, method, body: Some(body), ..Self::read(path) }
    }

    /// Creates a request that writes one point.
    pub fn write_point(point: Value) -> Self {
        Self::write("POST", "/v1/vectors", serde_json::json!({ "points": [point] }))
    }

    /// Creates a search request.
    pub fn search(body: Value) -> Self {
        Self { kind: Kind::Search, ..Self::write("POST", "/v1/search", body) }
    }

    /// Adds an `Idempotency-Key`, which all attempts share.
    #[must_use]
    pub fn with_key(self, key: String) -> Self {
        Self { idempotency_key: Some(key), ..self }
    }
}

impl Balancer<NodeClient> {
    /// Sends `operation` as [`Self::send`] does. Any status other than 200 is a failure. Returns the response body, or `None` if
    /// the request failed. The log then has the reason.
    pub async fn request(&self, turn: usize, operation: Operation) -> Option<Value> {
        let Operation { kind, method, path, body, idempotency_key } = &operation;
        let header = idempotency_key.as_deref().map(|key| ("Idempotency-Key", key));
        let attempt = |node: NodeClient| async move {
            match node.send(method, path, header.as_slice(), body.as_ref()).await {
                Ok(response) if response.status == 200 => Ok(response.body),
                Ok(response) => Err(format!("{method} {path}: {} {}", response.status, response.body)),
                Err(error) => Err(format!("{method} {path}: {error}")),
            }
        };
        self.send(*kind, turn, attempt).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends a request that only node `c` serves. Returns the numbers of failed attempts and of errors.
    async fn outcome(retry: Retry, turn: usize) -> (usize, usize) {
        let balancer = Balancer::new(vec!["a", "b", "c", "d"], retry);
        balancer.expect_restart_of(&"b");
        let attempt = async |node| if node == "c" { Ok(()) } else { Err("503".to_owned()) };
        let result = balancer.send(Kind::Read, turn, attempt).await;
        let log = balancer.log();
        assert_eq!(log.total(), usize::from(result.is_ok()));
        (log.failures().len(), log.errors().len())
    }

    #[tokio::test(start_paused = true)]
    async fn each_policy_retries_only_as_often_as_it_allows() {
        assert_eq!(outcome(Retry::Never, 1).await, (1, 1));
        assert_eq!(outcome(Retry::Once, 1).await, (1, 0));
        assert_eq!(outcome(Retry::Once, 0).await, (2, 1));
        assert_eq!(outcome(Retry::OnceIfRestarting, 1).await, (1, 0));
        assert_eq!(outcome(Retry::OnceIfRestarting, 0).await, (1, 1));
        let until =
            |seconds| Retry::Until { timeout: Duration::from_secs(seconds), pause: Duration::from_secs(2) };
        assert_eq!(outcome(until(7), 3).await, (3, 0));
        assert_eq!(outcome(until(3), 3).await, (2, 1));
    }
}
