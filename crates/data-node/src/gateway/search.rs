//! Runs a client's search on all shards. One data node receives the search from the client. That node looks up each shard's
//! primary, and makes one call to each node that holds any of the primaries. For a *stale* search, which may return outdated
//! results, the node chooses any in-sync copy of each shard instead. It prefers its own copy, as for a stale read (see the
//! module `stale`). A copy whose index is not ready (a *cold* one) declines, and is asked again after all others.
//!
//! The search of one partition asks only the shards that have its keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::{self, StreamExt};
use http::StatusCode;
use ruvector_cluster_protocol::hashing::{Partition, PartitionHash};
use ruvector_cluster_protocol::ids::{CollectionId, Epoch, NodeId, ShardId};
use ruvector_cluster_protocol::map::CompactMap;
use ruvector_cluster_protocol::wire::NodeAddr;
use tokio::time::{Instant, timeout_at};

use super::damaged_rows::DamageReports;
use super::local::{self, ScopedQuery};
use super::search_options::SearchOptions;
use super::slow_search::{NodeWaits, SearchTimer};
use super::{AbandonOnce, Attempts, Gateway, HOLD_MS, SHARDS_AT_A_TIME, Target, tenant};
use crate::copies::{CopyStore as _, Outcome};
use crate::gateway::fence::Scope;
use crate::gateway::limits::{PERMIT_WAIT, Tenant};
use crate::gateway::request_error::{GatewayError, RequestError};
use crate::peers::peer_error::PeerError;
use crate::peers::read_outcome::ReadOutcome;
use crate::peers::{Consistency, SearchCall};
use crate::replica::Key;
use crate::store::{MAX_LOST_KEYS, ShardStore};

/// How long a partial search waits for a shard whose node is up, but can't serve yet. That covers a handover.
const PARTIAL_WAIT: Duration = Duration::from_millis(500);

/// The result of a search.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Searched<F> {
    /// The result of each shard that was searched, in any order.
    pub found: Vec<F>,
    /// The shard and the node of each result, in the order of `found`.
    pub sources: Vec<(ShardId, NodeId)>,
    /// The shards that a partial search has skipped, in ascending order.
    pub missing: Vec<ShardId>,
    /// The keys that the search has skipped because no copy has their rows intact: the first 100, in ascending order.
    pub lost: Vec<Key>,
}

/// The shards that one node is asked to search.
struct NodeShards {
    at: NodeAddr,
    /// The shards, and the epochs that the search was routed by.
    shards: Vec<(ShardId, Option<Epoch>)>,
    cuts: CutCounts,
    /// The shards that the node should decline if its copy is cold.
    if_warm: BTreeSet<ShardId>,
}

/// The number of cuts of each shard that has any. A copy with another number has other keys, and refuses the search.
type CutCounts = BTreeMap<ShardId, usize>;

/// What a search has learned about where to send its pending shards.
#[derive(Default)]
struct Routes {
    /// The partition that the search is limited to.
    partition: Option<PartitionHash>,
    /// The cuts of the pending shards.
    cuts: CutCounts,
    /// The generation of the map that has those cuts.
    generation: u64,
    /// For a linearizable search: the primaries that refusals have named.
    hints: BTreeMap<ShardId, Target>,
    /// For a stale search: the copies that it has not tried yet. The search backs off only after it has tried them all.
    untried: BTreeMap<ShardId, Vec<NodeAddr>>,
    /// For a stale search: the copies that have declined because they are cold.
    cold: BTreeSet<(ShardId, NodeId)>,
    /// The shards that an overloaded node has rejected since the search last backed off.
    overloaded: BTreeSet<ShardId>,
    /// The shards that were sent to a node that can't decode the query, and that node.
    unsupported: BTreeMap<ShardId, NodeId>,
    damage: DamageReports,
    /// The lost keys of the shards that were searched.
    lost: BTreeSet<Key>,
}

/// What a search does after a round of calls.
#[derive(Debug, PartialEq, Eq)]
enum NextStep {
    /// No shard is pending, or a pending shard has an untried copy.
    Continue,
    BackOff,
    /// All copies were tried, and an overloaded node has rejected a shard that is still pending.
    Overloaded,
    /// All copies were tried, and this node can't decode the query for a shard that is still pending.
    Unsupported(NodeId),
}

impl Routes {
    /// Returns the routes of a new search, and its shards.
    fn start(
        map: &CompactMap,
        scope: &Scope,
        options: &SearchOptions,
    ) -> Result<(Self, BTreeSet<ShardId>), RequestError> {
        let partition = scope.partition.as_ref().map(Partition::hash);
        let mut routes = Self { partition, ..Self::default() };
        let shards = routes.plan(map, options.shards(map, scope.view(map)?, partition)?);
        Ok((routes, shards))
    }

    /// Records the cuts of `shards`, and returns the shards.
    fn plan(&mut self, map: &CompactMap, shards: BTreeSet<ShardId>) -> BTreeSet<ShardId> {
        self.generation = map.version().generation;
        self.cuts = shards
            .iter()
            .map(|shard| (*shard, map.cut_count(*shard)))
            .filter(|(_, count)| *count > 0)
            .collect();
        shards
    }

    /// Replaces each pending shard that has split by its parts. A shard that was searched before its cut covers both halves.
    ///
    /// Returns `None` after a restore of the control nodes, and the search must then start again. Their map may lack cuts, so a
    /// pending shard would also cover keys that were already searched.
    fn follow_cuts(&mut self, map: &CompactMap, pending: &BTreeSet<ShardId>) -> Option<BTreeSet<ShardId>> {
        if map.version().generation != self.generation {
            return None;
        }
        let parts_of = |shard: &ShardId| {
            let cut_count = self.cuts.get(shard).copied().unwrap_or(0);
            match self.partition {
                Some(hash) => map.parts_of_partition(*shard, cut_count, hash),
                None => map.parts_of(*shard, cut_count),
            }
        };
        let parts = pending.iter().flat_map(parts_of).collect();
        Some(self.plan(map, parts))
    }

    /// Records why a node has not searched some of the `asked` shards. Returns the results of the others.
    fn record<F>(
        &mut self,
        asked: &NodeShards,
        answer: NodeAnswer<F>,
        attempts: &mut Attempts,
    ) -> Vec<(ShardId, F)> {
        let (ids, mut found) = (asked.shards.iter().map(|(shard, _)| *shard), Vec::new());
        match answer {
            NodeAnswer::Overloaded => self.overloaded.extend(ids),
            NodeAnswer::Unsupported => self.unsupported.extend(ids.map(|id| (id, asked.at.node.clone()))),
            NodeAnswer::Searched(outcomes) => {
                for (&(shard, epoch), outcome) in asked.shards.iter().zip(outcomes) {
                    if matches!(outcome, ReadOutcome::Cold) {
                        self.try_last(shard, &asked.at);
                    }
                    if let ReadOutcome::Done { lost, .. } = &outcome {
                        self.lost.extend(lost.iter().cloned());
                    }
                    let (outcome, damaged) = outcome.into_parts();
                    self.damage.add(shard, damaged);
                    if let Outcome::Done { body, .. } = outcome {
                        found.push((shard, body));
                    } else if let Some(epoch) = epoch
                        && let Some(next) = (Target { at: asked.at.clone(), epoch }).after(&outcome)
                    {
                        attempts.hint = Some(next.clone());
                        self.hints.insert(shard, next);
                    }
                }
            }
        }
        found
    }

    /// Records that a copy is cold.
    fn try_last(&mut self, shard: ShardId, at: &NodeAddr) {
        if self.cold.insert((shard, at.node.clone())) {
            self.untried.entry(shard).or_default().insert(0, at.clone());
        }
    }

    /// Whether the copy on `node` may decline, since it has not done so yet, and another one is left.
    fn may_decline(&self, shard: ShardId, node: &NodeId) -> bool {
        self.untried.get(&shard).is_some_and(|nodes| !nodes.is_empty())
            && !self.cold.contains(&(shard, node.clone()))
    }

    /// Decides how to continue with the `pending` shards. Once all their copies were tried, each may be tried again.
    fn next_step(&mut self, pending: &BTreeSet<ShardId>) -> NextStep {
        let has_untried = |shard: &ShardId| self.untried.get(shard).is_some_and(|nodes| !nodes.is_empty());
        if pending.is_empty() || pending.iter().any(has_untried) {
            return NextStep::Continue;
        }
        self.untried.clear();
        let overloaded = std::mem::take(&mut self.overloaded);
        if let Some(node) = pending.iter().find_map(|shard| self.unsupported.remove(shard)) {
            NextStep::Unsupported(node)
        } else if pending.is_disjoint(&overloaded) {
            NextStep::BackOff
        } else {
            NextStep::Overloaded
        }
    }
}

/// The result of a call to one node.
enum NodeAnswer<F> {
    /// The outcome of each shard of the call, in order. Empty if the call failed.
    Searched(Vec<ReadOutcome<F>>),
    /// The node has too many searches.
    Overloaded,
    /// The node can't decode the query.
    Unsupported,
}

impl<S: ShardStore> Gateway<S> {
    /// Searches the shards that `options` selects, and returns each shard's result.
    ///
    /// # Errors
    /// [`RequestError::Overloaded`] if this node or another has too many searches; [`RequestError::Unsupported`];
    /// [`GatewayError::Unavailable`] if a shard could not be searched in time, or has lost a row that the query
    /// needs, unless the search is partial.
    pub(crate) async fn search(
        &self,
        scope: &Scope,
        query: S::Query,
        options: &SearchOptions,
    ) -> Result<Searched<S::Found>, RequestError> {
        options.keys.iter().flatten().try_for_each(|key| scope.check_key(key))?;
        let (held, running) = self.limits.of_searches(options.consistency());
        let mut attempts = Attempts::new(scope, &self.server_state);
        let (tenant, mut routes, mut pending) = {
            let map = self.map(&attempts).await?;
            let (routes, shards) = Routes::start(&map, scope, options)?;
            (tenant::of_search(&map, scope, shards.iter().copied()), routes, shards)
        };
        let _permit = held.take(tenant)?;
        let mut timer = SearchTimer::start(self, scope.id());
        let scoped = Arc::new(ScopedQuery::new(query, scope));
        let (mut found, mut sources) = (Vec::new(), Vec::new());
        // A node that has stopped would skip every shard.
        let may_skip = || options.partial && !self.lease.has_stopped();
        while !pending.is_empty() && !attempts.is_over() {
            let waiting = running.short.take_waiting(tenant);
            let Ok(permit) = timeout_at(attempts.deadline, waiting).await else { break };
            let permit = permit?;
            let asked = self.by_node(&pending, options, &mut routes, &mut attempts)?;
            timer.attempts += 1;
            let calls = asked
                .values()
                .map(|shards| self.search_node(shards, &scoped, options, &attempts, &timer.waits));
            let answers = running.run(tenant, permit, join_all(calls)).await;
            for (shards, answer) in asked.values().zip(answers) {
                for (shard, body) in routes.record(shards, answer?, &mut attempts) {
                    found.push(body);
                    sources.push((shard, shards.at.node.clone()));
                    pending.remove(&shard);
                }
            }
            let was_refused =
                asked.values().flat_map(|node| &node.shards).any(|(id, _)| pending.contains(id));
            let next_step = routes.next_step(&pending);
            if next_step != NextStep::Continue && !options.partial {
                self.check_not_lost(&scoped.query, &pending, &mut routes.damage)?;
                self.check_minimums(&pending, &attempts)?;
            }
            match next_step {
                NextStep::Continue => {}
                NextStep::Unsupported(node) => return Err(RequestError::Unsupported(node)),
                _ if may_skip() && (!was_refused || attempts.have_lasted(PARTIAL_WAIT)) => break,
                NextStep::Overloaded if attempts.have_lasted(PERMIT_WAIT) => {
                    return Err(RequestError::Overloaded("searches"));
                }
                NextStep::Overloaded | NextStep::BackOff => self.wait_for_map(&mut attempts).await,
            }
            if !pending.is_empty() {
                let map = self.map(&attempts).await?;
                if let Some(parts) = scope.view(&map).map(|_| routes.follow_cuts(&map, &pending))? {
                    pending = parts;
                } else {
                    (routes, pending) = Routes::start(&map, scope, options)?;
                    (found, sources) = (Vec::new(), Vec::new());
                }
            }
        }
        let lost = routes.lost.into_iter().take(MAX_LOST_KEYS).collect();
        match pending.first() {
            Some(shard) if !may_skip() => {
                scope.partition.iter().for_each(|own| routes.damage.conceal_others(own));
                let unrepaired = routes.damage.unrepaired(*shard);
                Err(unrepaired
                    .unwrap_or_else(|| self.unavailable(scope, *shard, options.consistency()))
                    .into())
            }
            Some(_) | None => Ok(Searched { found, sources, missing: pending.into_iter().collect(), lost }),
        }
    }

    /// Fails if one of the `pending` shards has lost a row that `query` needs.
    fn check_not_lost(
        &self,
        query: &S::Query,
        pending: &BTreeSet<ShardId>,
        damage: &mut DamageReports,
    ) -> Result<(), GatewayError> {
        let Some(keys) = S::keys_of(query) else { return Ok(()) };
        pending.iter().for_each(|shard| damage.add(*shard, self.lost_rows(*shard, &keys)));
        damage.check_not_lost(pending.iter().copied())
    }

    /// Groups the shards by the node to ask next. Omits a shard that has no such node.
    fn by_node(
        &self,
        shards: &BTreeSet<ShardId>,
        options: &SearchOptions,
        routes: &mut Routes,
        attempts: &mut Attempts,
    ) -> Result<BTreeMap<NodeId, NodeShards>, GatewayError> {
        let mut by_node: BTreeMap<NodeId, NodeShards> = BTreeMap::new();
        for &shard in shards {
            attempts.hint = routes.hints.remove(&shard);
            let next = match options.consistency() {
                Consistency::Linearizable => self
                    .target(shard, attempts, None)?
                    .filter(|target| !(options.partial && self.is_suspected(&target.at)))
                    .map(|target| (target.at, Some(target.epoch))),
                Consistency::Stale => {
                    let untried =
                        routes.untried.entry(shard).or_insert_with(|| self.copies_to_try(shard, attempts));
                    untried.pop().map(|at| (at, None))
                }
            };
            if let Some((at, epoch)) = next {
                let asked = by_node.entry(at.node.clone()).or_insert(NodeShards {
                    at,
                    shards: Vec::new(),
                    cuts: CutCounts::new(),
                    if_warm: BTreeSet::new(),
                });
                asked.if_warm.extend(routes.may_decline(shard, &asked.at.node).then_some(shard));
                asked.shards.push((shard, epoch));
                asked.cuts.extend(routes.cuts.get_key_value(&shard));
            }
        }
        Ok(by_node)
    }

    /// Searches shards on this node for another node, and returns their outcomes in order.
    pub(crate) async fn search_here(
        &self,
        call: SearchCall<S::Query>,
    ) -> Result<Vec<ReadOutcome<S::Found>>, RequestError> {
        let SearchCall {
            query,
            partition,
            shards,
            cuts,
            if_warm,
            consistency,
            partial,
            for_write,
            fence,
            ..
        } = call;
        let options =
            SearchOptions { stale: consistency == Consistency::Stale, partial, keys: None, piece: None };
        let deadline = Instant::now() + Duration::from_millis(HOLD_MS);
        let collection = fence.as_ref().map_or(CollectionId::DEFAULT, |fence| fence.collection);
        let scoped = Arc::new(ScopedQuery { query, collection, partition, for_write });
        let ids: Vec<ShardId> = shards.iter().map(|(shard, _)| *shard).collect();
        self.collections()
            .fenced_for(&ids, fence.as_ref(), || {
                self.search_until(shards, (&cuts, &if_warm), &scoped, &options, deadline)
            })
            .await
    }

    /// Searches shards on this node. A shard that is not searched by `deadline` counts as unavailable.
    async fn search_until(
        &self,
        shards: Vec<(ShardId, Option<Epoch>)>,
        (cuts, if_warm): (&CutCounts, &BTreeSet<ShardId>),
        scoped: &Arc<ScopedQuery<S::Query>>,
        options: &SearchOptions,
        deadline: Instant,
    ) -> Vec<ReadOutcome<S::Found>> {
        let (consistency, max_wait) = (options.consistency(), options.partial.then_some(PARTIAL_WAIT));
        let tenant = Tenant::new((), scoped.collection, (), &scoped.partition);
        let (threads, query) = (self.threads.search(tenant), &scoped.query);
        let each = shards.into_iter().map(|(shard, epoch)| {
            let routed = (shard, epoch, cuts.get(&shard).copied().unwrap_or(0));
            let search = local::search(&self.copies, &threads, routed, scoped.clone(), consistency, max_wait);
            let is_cold = || self.copies.store(shard).and_then(|store| store.search_backlog()) > Some(0);
            // A query for certain keys needs no index.
            let declines = if_warm.contains(&shard) && is_cold() && S::keys_of(query).is_none();
            async move {
                if declines {
                    return ReadOutcome::Cold;
                }
                let Ok(outcome) = timeout_at(deadline, search).await else { return ReadOutcome::NO_RESPONSE };
                ReadOutcome::of_search(outcome, || self.damaged_rows(shard, S::keys_of(query).as_deref()))
            }
        });
        stream::iter(each).buffered(SHARDS_AT_A_TIME).collect().await
    }

    async fn search_node(
        &self,
        NodeShards { at, shards, cuts, if_warm }: &NodeShards,
        scoped: &Arc<ScopedQuery<S::Query>>,
        options: &SearchOptions,
        attempts: &Attempts,
        waits: &NodeWaits,
    ) -> Result<NodeAnswer<S::Found>, RequestError> {
        let _timer = waits.start(&at.node);
        let fence = attempts.scope.fence();
        if at.node == self.node {
            let search =
                || self.search_until(shards.clone(), (cuts, if_warm), scoped, options, attempts.deadline);
            return self.collections().fenced(fence, search).await.map(NodeAnswer::Searched);
        }
        let call = SearchCall {
            query: &scoped.query,
            partition: scoped.partition.clone(),
            shards: shards.clone(),
            cuts: cuts.clone(),
            if_warm: if_warm.clone(),
            consistency: options.consistency(),
            partial: options.partial,
            for_write: scoped.for_write,
            fence: fence.cloned(),
            layout: self.peers.layout_hash(),
            authority: self.peers.authority_of(&attempts.scope.caller),
        };
        // Giving up early helps only a search that can do without this node. Any other would run there a second time.
        let (abandon, timeout_ms) = match options.stale || options.partial {
            true => (AbandonOnce::Suspected, attempts.left_ms().min(HOLD_MS / 2)),
            false => (AbandonOnce::Superseded, attempts.left_ms()),
        };
        let search = self.peers.search(&at.node, &at.addr, &call, timeout_ms);
        let response = self.forward(at, shards, abandon, search).await;
        attempts.scope.check(response.as_ref())?;
        Ok(match response {
            Some(Ok(outcomes)) => NodeAnswer::Searched(outcomes),
            Some(Err(PeerError::Status(StatusCode::TOO_MANY_REQUESTS))) => NodeAnswer::Overloaded,
            Some(Err(PeerError::Status(StatusCode::BAD_REQUEST))) => NodeAnswer::Unsupported,
            None | Some(Err(_)) => NodeAnswer::Searched(Vec::new()),
        })
    }
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_protocol::wire::CollectionRecord;
    use serde_json::json;

    use super::*;

    const ID: CollectionId = CollectionId(1);

    /// Returns a map with the first `count` of five cuts, some of which spread the partition `big`.
    fn map_after(count: usize) -> CompactMap {
        let mut record = CollectionRecord::default();
        (record.id, record.num_shards, record.partition_separator) = (ID, 1, "/".parse().ok());
        let row = json!({"epoch": 1, "primary": null, "replicas": [], "in_sync": []});
        let big = Some(PartitionHash::of("big"));
        let cuts =
            [(1, 2, big), (1, 3, None), (2, 4, big), (4, 5, None), (3, 6, big)].map(|(from, id, spread)| {
                let mut cut = row.clone();
                (cut["id"], cut["from"], cut["spread"]) = (json!(id), json!(from), json!(spread));
                cut
            });
        let map = json!({
            "generation": 1, "revision": count, "cluster_id": "c", "key_hash": "xxh64", "shard_hash": "jump",
            "num_shards": 1, "replication_factor": 1, "nodes": {}, "shards": [row],
            "partitioned": [{"record": record, "shards": [row], "split_off": cuts[..count]}],
        });
        CompactMap::from_full(serde_json::from_value(map).unwrap())
    }

    /// Regression: the search followed the cuts a second time, and returned a half's keys twice.
    #[test]
    fn search_starts_again_if_a_restore_takes_cuts_out_of_the_map() {
        let mut restored = map_after(0).to_full();
        restored.map.generation += 1;
        let restored = CompactMap::from_full(restored);
        for partition in [None, Some(PartitionHash::of("big"))] {
            let mut routes = Routes { partition, ..Routes::default() };
            routes.plan(&map_after(1), [ShardId(1), ShardId(2)].into());
            assert_eq!(routes.follow_cuts(&restored, &[ShardId(1)].into()), None);
        }
    }

    #[test]
    fn search_of_a_partition_follows_later_cuts_only_to_the_keys_that_it_lacks() {
        let new = map_after(5);
        let now = new.collection_by_id(ID).unwrap();
        for old in (0..=5).map(map_after) {
            let then = old.collection_by_id(ID).unwrap();
            for name in ["big", "a", "b", "c"] {
                let partition = Some(PartitionHash::of(name));
                let keys: Vec<String> = (0..200).map(|n| format!("{name}/{n}")).collect();
                let shards = SearchOptions::default().shards(&old, then, partition).unwrap();
                assert_eq!(shards, BTreeSet::from_iter(keys.iter().map(|key| then.shard_of_key(key))));
                for &refusing in &shards {
                    let mut routes = Routes { partition, ..Routes::default() };
                    routes.plan(&old, shards.clone());
                    let lacking = keys.iter().filter(|key| then.shard_of_key(key) == refusing);
                    let expected = BTreeSet::from_iter(lacking.map(|key| now.shard_of_key(key)));
                    assert_eq!(
                        routes.follow_cuts(&new, &[refusing].into()),
                        Some(expected),
                        "{name} in {refusing}"
                    );
                }
            }
        }
    }

    #[test]
    fn cold_copies_are_asked_again_last_and_then_serve() {
        let at = |name| NodeAddr { node: NodeId::new(name).unwrap(), addr: "h:1".to_owned() };
        let (mut routes, shard, mut declined) = (Routes::default(), ShardId(0), Vec::new());
        assert!(!routes.may_decline(shard, &at("d1").node), "a primary or an only copy");
        routes.untried.insert(shard, vec![at("d2"), at("d1")]);
        let serving = loop {
            assert_eq!(routes.next_step(&[shard].into()), NextStep::Continue);
            let next = routes.untried.get_mut(&shard).unwrap().pop().unwrap();
            if !routes.may_decline(shard, &next.node) {
                break next;
            }
            routes.try_last(shard, &next);
            declined.push(next);
        };
        assert_eq!((declined, serving), (vec![at("d1"), at("d2")], at("d1")));
    }

    #[test]
    fn stale_search_tries_every_copy_before_it_reports_overload() {
        let (mut routes, shard) = (Routes::default(), ShardId(0));
        let other = NodeAddr { node: NodeId::new("d2").unwrap(), addr: "h:1".to_owned() };
        routes.overloaded.insert(shard);
        routes.untried.insert(shard, vec![other]);
        assert_eq!(routes.next_step(&[shard].into()), NextStep::Continue);
        routes.untried.insert(shard, Vec::new());
        assert_eq!(routes.next_step(&[shard].into()), NextStep::Overloaded);
        routes.overloaded.insert(shard);
        assert_eq!(
            routes.next_step(&[ShardId(1)].into()),
            NextStep::BackOff,
            "another copy has served the shard"
        );
    }

    #[test]
    fn stale_search_tries_every_copy_before_it_reports_an_older_node() {
        let (mut routes, shard, older) = (Routes::default(), ShardId(0), NodeId::new("d1").unwrap());
        routes.unsupported.insert(shard, older.clone());
        routes
            .untried
            .insert(shard, vec![NodeAddr { node: NodeId::new("d2").unwrap(), addr: "h:1".to_owned() }]);
        assert_eq!(routes.next_step(&[shard].into()), NextStep::Continue);
        routes.untried.insert(shard, Vec::new());
        assert_eq!(routes.next_step(&[shard].into()), NextStep::Unsupported(older));
    }
}
