//! Connects the coordinator to this control node's Raft node, clock and security directory.

use std::sync::Arc;

use async_trait::async_trait;
use axum::Router;
use axum::extract::Request;
use axum::middleware::map_request;
use futures::FutureExt;
use futures::future::BoxFuture;
use ruvector_cluster_raft::{Leadership, LeadershipState, MemberRole, Node, ProposeError, ReadError};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::driver::{Host, Voter};
use crate::engine::coordinator::{LocalFacts, SecurityDirectory};
use crate::engine::metadata::{Command, LogEntry, Outcome};
use crate::proposer;
use crate::security::Security;
use crate::state_machine::LogClock;

pub(super) struct ControlNode {
    pub(super) node: Node,
    pub(super) clock: Arc<LogClock>,
    pub(super) security: Option<Arc<Security>>,
    pub(super) requests: Requests,
}

/// Waits for as long as a request that arrives now waits for a thread.
pub(crate) type Queue = Arc<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

/// Where a control node serves its requests.
pub(super) struct Requests {
    /// `None` if they share the node's own runtime.
    queue: Option<Queue>,
    threads: usize,
}

impl Requests {
    pub(super) fn new(clients: Option<Handle>, simulated: Option<Queue>) -> Self {
        let threads = clients.as_ref().map_or(1, |clients| clients.metrics().num_workers());
        // A task from another runtime joins the global queue, which a busy runtime serves last.
        let queue_of =
            |clients: Handle| -> Queue { Arc::new(move || clients.spawn(async {}).map(drop).boxed()) };
        Self { queue: simulated.or(clients.map(queue_of)), threads }
    }
}

/// Makes each request of `router` wait in `queue` first.
pub(super) fn behind(router: Router, queue: Queue) -> Router {
    router.layer(map_request(move |request: Request| queue().map(|()| request)))
}

#[async_trait]
impl Host for ControlNode {
    fn name(&self) -> &str {
        self.node.name()
    }

    fn leadership(&self) -> watch::Receiver<LeadershipState> {
        self.node.leadership()
    }

    fn local_facts(&self) -> LocalFacts {
        // A membership change can hold the lock for minutes, so nothing here waits for it.
        let members =
            self.node.hold_members().now_or_never().and_then(|_| proposer::seen_members(&self.node));
        LocalFacts {
            members: members.map(|(_, seen)| seen),
            clock_offset: self.clock.has_caught_up().then(|| self.clock.judge()).flatten(),
            security: self.security.as_deref().map(directory),
        }
    }

    fn voters(&self) -> Vec<Voter> {
        let working = self.node.working_members();
        let voters = self.node.members().into_iter().filter(|member| member.role == MemberRole::Voter);
        let voters = voters.map(|member| Voter {
            is_working: working.contains(&member.info.raft_id),
            is_leader: member.info.raft_id == self.node.raft_id(),
            name: member.info.name,
            zone: member.info.zone,
        });
        voters.collect()
    }

    async fn propose(&self, leadership: Leadership, entry: &LogEntry) -> Result<Outcome, ProposeError> {
        // Requests for membership changes record the members too. Holding the lock from the check to the commit
        // keeps an older view from following a newer one.
        let _members = match &entry.command {
            Command::RecordMembers(command) => {
                let held = self.node.hold_members().now_or_never();
                let is_current =
                    proposer::seen_members(&self.node).is_some_and(|(_, seen)| seen == command.seen);
                Some(held.filter(|_| is_current).ok_or(ProposeError::Overloaded)?)
            }
            _ => None,
        };
        proposer::propose_log_entry(&self.node, Some(leadership), entry).await
    }

    async fn confirm(&self, leadership: Leadership) -> Result<(), ReadError> {
        self.node.confirm(leadership).await.map(drop)
    }

    async fn is_reachable(&self) -> bool {
        self.node.is_reachable().await
    }

    fn request_threads(&self) -> usize {
        self.requests.threads
    }

    async fn queue_like_a_request(&self) {
        if let Some(queue) = &self.requests.queue {
            queue().await;
        }
    }
}

fn directory(security: &Security) -> SecurityDirectory {
    let dir = security.dir();
    let stage = dir.as_ref().map(|dir| dir.authority.stage());
    SecurityDirectory {
        first: security.first_tokens(),
        made_ms: dir.as_ref().map_or(0, |dir| dir.authority.made_ms()),
        only_ca: stage.filter(|stage| stage.finished).map(|stage| stage.generation),
        external: security.credentials().external().map(|external| external.trust),
    }
}
