//! Runs a client's search on all shards. One data node receives the search from the client. That node looks up each shard's
//! primary, and makes one call to each node that holds any of the primaries. A stale search chooses an in-sync copy of each shard
//! instead, in the same order as a stale read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::{self, StreamExt};
use http::StatusCode;
use ruvector_cluster_protocol::ids::{Epoch, NodeId, ShardId};
use ruvector_cluster_protocol::wire::NodeAddr;
use tokio::time::{Instant, timeout_at};

use super::{AbandonOnce, Attempts, Gateway, HOLD_MS, SHARDS_AT_A_TIME, Target};
use crate::copies::Outcome;
use crate::node::limits::PERMIT_WAIT;
use crate::node::node_store;
use crate::node::peer_error::PeerError;
use crate::node::peers::{Consistency, SearchCall};
use crate::node::request_error::{GatewayError, RequestError};
use crate::node::store::ShardStore;

/// The shards that one node is asked to search.
struct NodeShards {
    at: NodeAddr,
    /// The shards, and the epochs that the search was routed by.
    shards: Vec<(ShardId, Option<Epoch>)>,
}

/// What a search has learned about where to send its pending shards.
#[derive(Default)]
struct Routes {
    /// For a linearizable search: the primaries that refusals have named.
    hints: BTreeMap<ShardId, Target>,
    /// For a stale search: the copies that it has not tried yet. The search backs off only after it has tried them all.
    untried: BTreeMap<ShardId, Vec<NodeAddr>>,
    /// The shards that an overloaded node has rejected since the search last backed off.
    overloaded: BTreeSet<ShardId>,
}

/// What a search does after a round of calls.
#[derive(Debug, PartialEq, Eq)]
enum NextStep {
    /// No shard is pending, or a pending shard has an untried copy.
    Continue,
    BackOff,
    /// All copies were tried, and an overloaded node has rejected a shard that is still pending.
    Overloaded,
}

impl Routes {
    /// Decides how to continue with the `pending` shards. Once all their copies were tried, each may be tried again.
    fn next_step(&mut self, pending: &[ShardId]) -> NextStep {
        let has_untried = |shard: &ShardId| self.untried.get(shard).is_some_and(|nodes| !nodes.is_empty());
        if pending.is_empty() || pending.iter().any(has_untried) {
            return NextStep::Continue;
        }
        self.untried.clear();
        let overloaded = std::mem::take(&mut self.overloaded);
        if pending.iter().any(|shard| overloaded.contains(shard)) {
            NextStep::Overloaded
        } else {
            NextStep::BackOff
        }
    }
}

/// The result of a call to one node.
enum NodeAnswer<F> {
    Searched(Vec<(Target, ShardId, Outcome<F>)>),
    /// The node has too many searches, and has rejected these shards.
    Overloaded(Vec<ShardId>),
}

impl<S: ShardStore> Gateway<S> {
    /// Searches all shards, and returns each shard's result. Never returns partial results.
    ///
    /// # Errors
    /// [`RequestError::Overloaded`] if this node or another has too many searches; [`GatewayError::Unavailable`] if a shard could
    /// not be searched in time.
    pub(in crate::node) async fn search(
        &self,
        query: S::Query,
        consistency: Consistency,
    ) -> Result<Vec<S::Found>, RequestError> {
        let (held, running) = match consistency {
            Consistency::Linearizable => (&self.limits.searches, &self.limits.running_searches),
            Consistency::Stale => (&self.limits.stale_searches, &self.limits.running_stale_searches),
        };
        let _permit = held.take()?;
        let mut attempts = Attempts::new(&self.server_state);
        let count = self.num_shards(&attempts).await?;
        let mut pending: Vec<ShardId> = (0..count).map(ShardId).collect();
        let (mut routes, mut found, query) = (Routes::default(), Vec::new(), Arc::new(query));
        while !pending.is_empty() && !attempts.is_over() {
            let Ok(permit) = timeout_at(attempts.deadline, running.take_waiting()).await else { break };
            let permit = permit?;
            let by_node = self.by_node(&pending, consistency, &mut routes, &mut attempts)?;
            let calls =
                by_node.into_values().map(|shards| self.search_node(shards, &query, consistency, &attempts));
            let answers = join_all(calls).await;
            drop(permit);
            for answer in answers {
                let outcomes = match answer {
                    NodeAnswer::Searched(outcomes) => outcomes,
                    NodeAnswer::Overloaded(shards) => {
                        routes.overloaded.extend(shards);
                        continue;
                    }
                };
                for (target, shard, outcome) in outcomes {
                    if let Some(next) =
                        target.after(&outcome).filter(|_| consistency == Consistency::Linearizable)
                    {
                        attempts.hint = Some(next.clone());
                        routes.hints.insert(shard, next);
                    }
                    if let Outcome::Done { body, .. } = outcome {
                        found.push(body);
                        pending.retain(|other| *other != shard);
                    }
                }
            }
            match routes.next_step(&pending) {
                NextStep::Continue => {}
                NextStep::Overloaded if attempts.have_lasted(PERMIT_WAIT) => {
                    return Err(RequestError::Overloaded("searches"));
                }
                NextStep::Overloaded | NextStep::BackOff => self.wait_for_map(&mut attempts).await,
            }
        }
        match pending.first() {
            Some(shard) => Err(self.unavailable(*shard, consistency).into()),
            None => Ok(found),
        }
    }

    /// Groups the shards by the node to ask next. Omits a shard that has no such node.
    fn by_node(
        &self,
        shards: &[ShardId],
        consistency: Consistency,
        routes: &mut Routes,
        attempts: &mut Attempts,
    ) -> Result<BTreeMap<NodeId, NodeShards>, GatewayError> {
        let mut by_node: BTreeMap<NodeId, NodeShards> = BTreeMap::new();
        for &shard in shards {
            attempts.hint = routes.hints.remove(&shard);
            let next = match consistency {
                Consistency::Linearizable => {
                    self.target(shard, attempts, None)?.map(|target| (target.at, Some(target.epoch)))
                }
                Consistency::Stale => {
                    let untried =
                        routes.untried.entry(shard).or_insert_with(|| self.copies_to_try(shard, attempts));
                    untried.pop().map(|at| (at, None))
                }
            };
            if let Some((at, epoch)) = next {
                let asked = by_node.entry(at.node.clone()).or_insert(NodeShards { at, shards: Vec::new() });
                asked.shards.push((shard, epoch));
            }
        }
        Ok(by_node)
    }

    /// Searches shards on this node for another node, and returns their outcomes in order.
    pub(in crate::node) async fn search_here(
        &self,
        shards: Vec<(ShardId, Option<Epoch>)>,
        query: Arc<S::Query>,
        consistency: Consistency,
    ) -> Vec<Outcome<S::Found>> {
        self.search_until(shards, query, consistency, Instant::now() + Duration::from_millis(HOLD_MS)).await
    }

    /// Searches shards on this node. A shard that is not searched by `deadline` counts as unavailable.
    async fn search_until(
        &self,
        shards: Vec<(ShardId, Option<Epoch>)>,
        query: Arc<S::Query>,
        consistency: Consistency,
        deadline: Instant,
    ) -> Vec<Outcome<S::Found>> {
        let each = shards.into_iter().map(|(shard, epoch)| {
            let search =
                node_store::search(&self.copies, &self.threads, shard, epoch, query.clone(), consistency);
            async move { timeout_at(deadline, search).await.unwrap_or(Outcome::Unavailable) }
        });
        stream::iter(each).buffered(SHARDS_AT_A_TIME).collect().await
    }

    async fn search_node(
        &self,
        NodeShards { at, shards }: NodeShards,
        query: &Arc<S::Query>,
        consistency: Consistency,
        attempts: &Attempts,
    ) -> NodeAnswer<S::Found> {
        let searched = shards.clone();
        let outcomes = if at.node == self.node {
            self.search_until(shards, query.clone(), consistency, attempts.deadline).await
        } else {
            let call = SearchCall { query: &**query, shards, consistency };
            let search = self.peers.search(&at.node, &at.addr, &call, attempts.left_ms().min(HOLD_MS / 2));
            let abandon = match consistency {
                Consistency::Linearizable => AbandonOnce::Superseded,
                Consistency::Stale => AbandonOnce::Suspected,
            };
            match self.forward(&at, &searched, abandon, search).await {
                Some(Ok(outcomes)) => outcomes,
                Some(Err(PeerError::Status(StatusCode::TOO_MANY_REQUESTS))) => {
                    return NodeAnswer::Overloaded(searched.iter().map(|(shard, _)| *shard).collect());
                }
                None | Some(Err(_)) => searched.iter().map(|_| Outcome::Unavailable).collect(),
            }
        };
        let target = |epoch: Option<Epoch>| Target { at: at.clone(), epoch: epoch.unwrap_or_default() };
        let outcomes = searched.into_iter().zip(outcomes);
        NodeAnswer::Searched(
            outcomes.map(|((shard, epoch), outcome)| (target(epoch), shard, outcome)).collect(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_search_tries_every_copy_before_it_reports_overload() {
        let (mut routes, shard) = (Routes::default(), ShardId(0));
        let other = NodeAddr { node: NodeId::new("d2").unwrap(), addr: "h:1".to_owned() };
        routes.overloaded.insert(shard);
        routes.untried.insert(shard, vec![other]);
        assert_eq!(routes.next_step(&[shard]), NextStep::Continue);
        routes.untried.insert(shard, Vec::new());
        assert_eq!(routes.next_step(&[shard]), NextStep::Overloaded);
        routes.overloaded.insert(shard);
        assert_eq!(routes.next_step(&[ShardId(1)]), NextStep::BackOff, "another copy has served the shard");
    }
}
