//! Sends queries to the shards, and merges their replies.
//!
//! Points are read in *rounds*. Each shard returns its points in id order, up to its share of a size limit. A shard that
//! reaches its share stops early, and may have more points. So the merged result is complete only up to the lowest id at which
//! a shard stopped early, and the next round continues after that id. The size of a round is thus bounded, and a client's
//! paging cursor is just an id, which stays valid whichever copies or shards hold the points.

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_data_node::node::{DataNode, SearchOptions, Searched, ShardStore};
use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_data_node::replica::wire::Write;
use ruvector_cluster_protocol::ids::ShardId;

use super::ApiError;
use super::response::Reservation;
use crate::filter::Filter;
use crate::query::{Payload, Query, Reply, Request, Search, With};
use crate::store::{Found, Points, nearest_of};

/// The size of the points that all shards together return in one round, exceeded by at most one point per shard. It is also the
/// size at which a page of a scroll ends.
const ROUND_BYTES: usize = 16 << 20;

/// A store that the API can query.
pub(crate) trait Store: ShardStore {
    /// Converts a query, if the store supports it.
    fn query(query: Query) -> Option<Self::Query>;
    fn reply(found: Self::Found) -> Reply;
}

impl Store for Points {
    fn query(query: Query) -> Option<Query> {
        Some(query)
    }

    fn reply(found: Self::Found) -> Reply {
        found.0
    }
}

/// Points by id, as in a [`Page`](crate::query::Page).
pub(super) type Values = BTreeMap<Key, Write>;

/// The shards of the cluster, as one request queries them.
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

    fn count_of_shards(&self) -> usize {
        self.node.router().cache().load().map_or(1, |map| map.num_shards as usize).max(1)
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
    pub(super) async fn get(&mut self, mut ids: BTreeSet<Key>, with: With) -> Result<Values, ApiError> {
        let mut values = Values::new();
        while !ids.is_empty() {
            let mut options = self.options.clone();
            options.keys = Some(ids.iter().cloned().collect());
            let payload = Payload { with, max_bytes: ROUND_BYTES / self.count_of_shards().min(ids.len()) };
            let (mut read, complete_until) =
                self.round(Request::Get { ids: ids.clone(), payload }, &options).await?;
            ids.retain(|id| {
                complete_until.as_ref().is_some_and(|until| id > until) && !read.contains_key(id)
            });
            values.append(&mut read);
            self.reservation.grow_to(values.values().map(Write::size_bytes).sum())?;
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
        let (mut page, mut bytes, shards) = (Values::new(), 0, self.count_of_shards());
        loop {
            // Ids are spread evenly. With four standard deviations more than its share, a shard rarely cuts a round short.
            let (wanted, share) = (limit - page.len(), (limit - page.len()).div_ceil(shards));
            let per_shard = wanted.min(share + 4 * share.isqrt() + 4);
            let payload = Payload { with, max_bytes: ROUND_BYTES / shards };
            let request = Request::Scroll { after, limit: per_shard, filter: filter.cloned(), payload };
            let (read, complete_until) = self.round(request, &self.options).await?;
            for (id, value) in
                read.into_iter().take_while(|(id, _)| complete_until.as_ref().is_none_or(|until| id <= until))
            {
                if page.len() == limit || bytes >= ROUND_BYTES {
                    let last = page.keys().next_back().cloned();
                    return Ok((page, last));
                }
                bytes += value.size_bytes();
                self.reservation.grow_to(bytes)?;
                page.insert(id, value);
            }
            if complete_until.is_none() || page.len() == limit || bytes >= ROUND_BYTES {
                return Ok((page, complete_until));
            }
            after = complete_until;
        }
    }

    /// Runs one round. Returns its points, and the id after which some may be missing.
    async fn round(
        &self,
        request: Request,
        options: &SearchOptions,
    ) -> Result<(Values, Option<Key>), ApiError> {
        let (mut values, mut ends) = (Values::new(), Vec::new());
        for reply in self.ask(request, options).await?.0 {
            let Reply::Page(page) = reply else { return Err(mismatch()) };
            ends.extend(page.points.last().filter(|_| page.is_full).map(|last| last.key.clone()));
            values.extend(page.points.into_iter().map(|point| (point.key.clone(), point)));
        }
        Ok((values, ends.into_iter().min()))
    }
}

fn mismatch() -> ApiError {
    ApiError::damaged("a shard replied to a different kind of query".to_owned())
}
