//! Runs a client's search on all shards. One data node receives the search from the client. That node looks up each shard's
//! primary, and makes one call to each node that holds any of the primaries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::{self, StreamExt};
use http::StatusCode;
use ruvector_cluster_protocol::ids::{Epoch, NodeId, ShardId};
use tokio::time::{Instant, timeout_at};

use super::{Attempts, Gateway, HOLD_MS, SHARDS_AT_A_TIME, Target, unavailable};
use crate::copies::Outcome;
use crate::node::limits::PERMIT_WAIT;
use crate::node::node_store;
use crate::node::peer_error::PeerError;
use crate::node::peers::SearchCall;
use crate::node::request_error::{GatewayError, RequestError};
use crate::node::store::ShardStore;

/// The shards of one primary.
struct PrimaryShards {
    addr: String,
    /// The shards, and the epochs that the search was routed by.
    shards: Vec<(ShardId, Option<Epoch>)>,
}

/// The result of a call to one node.
enum NodeAnswer<F> {
    Searched(Vec<(Target, ShardId, Outcome<F>)>),
    /// The node has too many searches.
    Overloaded,
}

impl<S: ShardStore> Gateway<S> {
    /// Searches all shards, and returns each shard's result. Never returns partial results.
    ///
    /// # Errors
    /// [`RequestError::Overloaded`] if this node or another has too many searches; [`GatewayError::Unavailable`] if a shard could
    /// not be searched in time.
    pub(in crate::node) async fn search(&self, query: S::Query) -> Result<Vec<S::Found>, RequestError> {
        let _permit = self.limits.searches.take()?;
        let mut attempts = Attempts::new(&self.server_state);
        let count = self.num_shards(&attempts).await?;
        let mut pending: Vec<ShardId> = (0..count).map(ShardId).collect();
        let mut hints: BTreeMap<ShardId, Target> = BTreeMap::new();
        let mut found = Vec::new();
        let query = Arc::new(query);
        while !pending.is_empty() && !attempts.is_over() {
            let Ok(permit) = timeout_at(attempts.deadline, self.limits.running_searches.take_waiting()).await
            else {
                break;
            };
            let permit = permit?;
            attempts.hint = None;
            let (deadline, left_ms) = (attempts.deadline, attempts.left_ms());
            let calls =
                self.by_primary(&pending, &mut hints, &mut attempts)?.into_iter().map(|(node, at)| {
                    let query = query.clone();
                    async move { self.search_node(node, at, query, deadline, left_ms).await }
                });
            let answers = join_all(calls).await;
            drop(permit);
            for answer in answers {
                let NodeAnswer::Searched(outcomes) = answer else {
                    if attempts.have_lasted(PERMIT_WAIT) {
                        return Err(RequestError::Overloaded("searches"));
                    }
                    continue;
                };
                for (target, shard, outcome) in outcomes {
                    if let Some(next) = target.after(&outcome) {
                        attempts.hint = Some(next.clone());
                        hints.insert(shard, next);
                    }
                    if let Outcome::Done { body, .. } = outcome {
                        found.push(body);
                        pending.retain(|other| *other != shard);
                    }
                }
            }
            if !pending.is_empty() {
                self.wait_for_map(&mut attempts).await;
            }
        }
        match pending.first() {
            Some(shard) => Err(unavailable(*shard).into()),
            None => Ok(found),
        }
    }

    /// Groups the shards that currently have a primary by that node.
    fn by_primary(
        &self,
        shards: &[ShardId],
        hints: &mut BTreeMap<ShardId, Target>,
        attempts: &mut Attempts,
    ) -> Result<BTreeMap<NodeId, PrimaryShards>, GatewayError> {
        let mut by_node: BTreeMap<NodeId, PrimaryShards> = BTreeMap::new();
        for shard in shards {
            attempts.hint = hints.remove(shard);
            if let Some(target) = self.target(*shard, attempts, None)? {
                let led = by_node
                    .entry(target.node)
                    .or_insert(PrimaryShards { addr: target.addr, shards: Vec::new() });
                led.shards.push((*shard, Some(target.epoch)));
            }
        }
        Ok(by_node)
    }

    /// Searches shards on this node for another node, and returns their outcomes in order.
    pub(in crate::node) async fn search_here(
        &self,
        shards: Vec<(ShardId, Option<Epoch>)>,
        query: Arc<S::Query>,
    ) -> Vec<Outcome<S::Found>> {
        self.search_until(shards, query, Instant::now() + Duration::from_millis(HOLD_MS)).await
    }

    /// Searches shards on this node. A shard that is not searched by `deadline` counts as unavailable.
    async fn search_until(
        &self,
        shards: Vec<(ShardId, Option<Epoch>)>,
        query: Arc<S::Query>,
        deadline: Instant,
    ) -> Vec<Outcome<S::Found>> {
        let each = shards.into_iter().map(|(shard, epoch)| {
            let search = node_store::search(&self.copies, &self.threads, shard, epoch, query.clone());
            async move { timeout_at(deadline, search).await.unwrap_or(Outcome::Unavailable) }
        });
        stream::iter(each).buffered(SHARDS_AT_A_TIME).collect().await
    }

    async fn search_node(
        &self,
        node: NodeId,
        PrimaryShards { addr, shards }: PrimaryShards,
        query: Arc<S::Query>,
        deadline: Instant,
        left_ms: u64,
    ) -> NodeAnswer<S::Found> {
        let searched = shards.clone();
        let outcomes = if node == self.node {
            self.search_until(shards, query, deadline).await
        } else {
            let call = SearchCall { query: &*query, shards };
            match self.peers.search(&node, &addr, &call, left_ms.min(HOLD_MS / 2)).await {
                Ok(outcomes) => outcomes,
                Err(PeerError::Status(StatusCode::TOO_MANY_REQUESTS)) => return NodeAnswer::Overloaded,
                Err(_) => searched.iter().map(|_| Outcome::Unavailable).collect(),
            }
        };
        let target = |epoch: Option<Epoch>| Target {
            node: node.clone(),
            addr: addr.clone(),
            epoch: epoch.unwrap_or_default(),
        };
        let outcomes = searched.into_iter().zip(outcomes);
        NodeAnswer::Searched(
            outcomes.map(|((shard, epoch), outcome)| (target(epoch), shard, outcome)).collect(),
        )
    }
}
