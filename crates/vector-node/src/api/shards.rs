//! Sends queries to the shards, and merges their replies.
//!
//! Points are read in rounds of a bounded size (module `round`). A client's paging cursor is just an id, which stays valid
//! whichever copies or shards hold the points.

mod round;

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_data_node::node::{DataNode, SearchOptions, Searched, ShardStore};
use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_data_node::replica::wire::Write;
use ruvector_cluster_protocol::ids::ShardId;

use super::ApiError;
use super::response::Reservation;
use crate::filter::Filter;
use crate::query::{Query, Reply, Request, Search, With};
use crate::store::{Found, Points, StoreOptions, nearest_of};
use round::{ROUND_BYTES, Round};

/// A store that the API can query.
pub(crate) trait Store: ShardStore {
    /// Converts a query, if the store supports it.
    fn query(query: Query) -> Option<Self::Query>;
    fn reply(found: Self::Found) -> Reply;
    fn options(options: &Self::Options) -> StoreOptions;
}

impl Store for Points {
    fn query(query: Query) -> Option<Query> {
        Some(query)
    }

    fn reply(found: Self::Found) -> Reply {
        found.0
    }

    fn options(options: &StoreOptions) -> StoreOptions {
        options.clone()
    }
}

/// Points by id, as in a [`Page`](crate::query::Page).
pub(super) type Values = BTreeMap<Key, Write>;

/// The shards of a collection, as one request queries them.
pub(super) struct Shards<'a, S: Store> {
    pub(super) node: &'a DataNode<S>,
    pub(super) options: SearchOptions,
    /// Covers the points that were read.
    pub(super) reservation: Reservation,
}

/// The merged result of some searches.
pub(super) struct Hits {
    pub(super) by_search: Vec<Vec<Found>>,
    pub(super) shards_searched: usize,
    pub(super) shards_missing: Vec<ShardId>,
}

impl<S: Store> Shards<'_, S> {
    async fn ask(
        &self,
        request: Request,
        options: &SearchOptions,
    ) -> Result<(Vec<Reply>, Vec<ShardId>), ApiError> {
        let query = S::query(Query(request)).ok_or_else(ApiError::unsupported_by_store)?;
        let Searched { found, missing, .. } = self.node.try_search_with(query, options).await?;
        Ok((found.into_iter().map(S::reply).collect(), missing))
    }

    pub(super) fn count_of_shards(&self) -> usize {
        let map = self.node.router().cache().load();
        map.and_then(|map| Some(map.collection_by_id(self.node.collection_id())?.shard_count()))
            .unwrap_or(1)
            .max(1)
    }

    pub(super) async fn search(&self, searches: &[Search]) -> Result<Hits, ApiError> {
        let (replies, shards_missing) = self.ask(Request::Search(searches.to_vec()), &self.options).await?;
        let (mut merged, shards_searched) = (vec![Vec::new(); searches.len()], replies.len());
        for reply in replies {
            let Reply::Hits(by_search) = reply else { return Err(mismatch()) };
            merged.iter_mut().zip(by_search).for_each(|(all, hits)| all.extend(hits));
        }
        let by_search =
            merged.into_iter().zip(searches).map(|(hits, search)| nearest_of(hits, search.k)).collect();
        Ok(Hits { by_search, shards_searched, shards_missing })
    }

    pub(super) async fn count(&self, filter: Option<Filter>) -> Result<u64, ApiError> {
        let (replies, _) = self.ask(Request::Count(filter), &self.options).await?;
        replies
            .into_iter()
            .map(|reply| if let Reply::Count(count) = reply { Ok(count) } else { Err(mismatch()) })
            .sum()
    }

    /// Reads those of `ids` that exist.
    pub(super) async fn get(&mut self, ids: BTreeSet<Key>, with: With) -> Result<Values, ApiError> {
        let (mut values, mut bytes) = (Values::new(), 0);
        let mut groups = vec![(round::shared(with, self.count_of_shards().min(ids.len())), ids)];
        while let Some((payload, mut ids)) = groups.pop() {
            if ids.is_empty() {
                continue;
            }
            let mut options = self.options.clone();
            options.keys = Some(ids.iter().cloned().collect());
            let mut round = self.round(Request::Get { ids: ids.clone(), payload }, &options).await?;
            ids.retain(|id| round.may_lack(id));
            groups.push((payload, ids));
            groups.extend(round.deferred_groups().into_iter().map(|ids| (round::sized(with, 1), ids)));
            bytes += round.read.values().map(Write::size_bytes).sum::<usize>();
            self.reservation.grow_to(bytes)?;
            values.append(&mut round.read);
        }
        Ok(values)
    }

    /// Reads the first `limit` matching points after the id `after`. Also returns the id to continue after, unless all are read.
    pub(super) async fn scroll(
        &mut self,
        mut after: Option<Key>,
        limit: usize,
        filter: Option<&Filter>,
        with: With,
    ) -> Result<(Values, Option<Key>), ApiError> {
        let (mut page, mut bytes, mut upto, shards) = (Values::new(), 0, None, self.count_of_shards());
        loop {
            // Ids are spread evenly. With four standard deviations more than its share, a shard rarely cuts a round short.
            let (wanted, share) = (limit - page.len(), (limit - page.len()).div_ceil(shards));
            let request = Request::Scroll {
                after: after.clone(),
                upto: upto.clone(),
                limit: wanted.min(share + 4 * share.isqrt() + 4),
                filter: filter.cloned(),
                payload: if upto.is_some() {
                    round::sized(with, shards)
                } else {
                    round::shared(with, shards)
                },
            };
            let mut round = self.round(request, &self.options).await?;
            round.end_at(upto);
            while page.len() < limit
                && bytes < ROUND_BYTES
                && let Some(point) = round.pop_first()
            {
                bytes += point.size_bytes();
                self.reservation.grow_to(bytes)?;
                after = Some(point.key.clone());
                page.insert(point.key.clone(), point);
            }
            upto = round.end_of_first(limit - page.len(), ROUND_BYTES.saturating_sub(bytes));
            if upto.is_none() {
                let Some(end) = round.complete_until else { return Ok((page, None)) };
                after = Some(end);
            }
            if page.len() == limit || bytes >= ROUND_BYTES {
                return Ok((page, after));
            }
        }
    }

    async fn round(&self, request: Request, options: &SearchOptions) -> Result<Round, ApiError> {
        let mut round = Round::default();
        for reply in self.ask(request, options).await?.0 {
            let Reply::Page(page) = reply else { return Err(mismatch()) };
            round.add(page);
        }
        Ok(round)
    }
}

fn mismatch() -> ApiError {
    ApiError::damaged("a shard replied to a different kind of query".to_owned())
}
