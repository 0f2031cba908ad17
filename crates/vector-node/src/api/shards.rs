//! Sends queries to the shards, and merges their replies.
//! Points are read in rounds of a bounded size ([`Round`]).

use std::collections::BTreeSet;

use ruvector_cluster_data_node::node::{DataNode, SearchOptions, Searched, ShardStore};
use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_data_node::replica::wire::Write;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_server::http::{
    ApiError, Reservation, Round, Scroll, Share, Values, Window, count_shards,
};

use crate::filter::Filter;
use crate::query::{Payload, Query, Reply, Request, Search, With};
use crate::store::{Found, Points, StoreOptions, nearest_of};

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

/// The shards of a collection, as one request queries them.
pub(super) struct Shards<'a, S: Store> {
    pub(super) node: &'a DataNode<S>,
    pub(super) options: SearchOptions,
    /// Covers the points that were read.
    pub(super) reservation: Reservation,
}

/// The merged result of one search.
pub(super) struct Hits {
    pub(super) found: Vec<Found>,
    pub(super) shards_searched: usize,
    pub(super) shards_missing: Vec<ShardId>,
}

impl<S: Store> Shards<'_, S> {
    async fn ask(
        &self,
        request: Request,
        options: &SearchOptions,
    ) -> Result<(Vec<Reply>, Vec<ShardId>), ApiError> {
        let query = S::query(Query(request)).ok_or_else(unsupported_by_store)?;
        let Searched { found, missing, .. } = self.node.try_search_with(query, options).await?;
        Ok((found.into_iter().map(S::reply).collect(), missing))
    }

    pub(super) fn count_of_shards(&self) -> usize {
        count_shards(self.node)
    }

    pub(super) async fn search(&self, searches: Vec<Search>) -> Result<Vec<Hits>, ApiError> {
        let limits: Vec<usize> = searches.iter().map(|search| search.k).collect();
        let (replies, shards_missing) = self.ask(Request::Search(searches), &self.options).await?;
        let (mut merged, shards_searched) = (vec![Vec::new(); limits.len()], replies.len());
        for reply in replies {
            let Reply::Hits(by_search) = reply else { return Err(mismatch()) };
            merged.iter_mut().zip(by_search).for_each(|(all, hits)| all.extend(hits));
        }
        let hits = |(found, k)| Hits {
            found: nearest_of(found, k),
            shards_searched,
            shards_missing: shards_missing.clone(),
        };
        Ok(merged.into_iter().zip(limits).map(hits).collect())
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
        let mut groups =
            vec![(payload_of(with, Share::of_unknown_sizes(self.count_of_shards().min(ids.len()))), ids)];
        while let Some((payload, mut ids)) = groups.pop() {
            if ids.is_empty() {
                continue;
            }
            let mut options = self.options.clone();
            options.keys = Some(ids.iter().cloned().collect());
            let mut round = self.round(Request::Get { ids: ids.clone(), payload }, &options).await?;
            ids.retain(|id| round.may_lack(id));
            groups.push((payload, ids));
            groups.extend(
                round
                    .deferred_groups()
                    .into_iter()
                    .map(|ids| (payload_of(with, Share::of_known_sizes(1)), ids)),
            );
            bytes += round.read.values().map(Write::size_bytes).sum::<usize>();
            self.reservation.grow_to(bytes)?;
            values.append(&mut round.read);
        }
        Ok(values)
    }

    /// Reads a page of the matching points. Also returns the id to continue after, unless all are read.
    pub(super) async fn scroll(
        &mut self,
        mut scroll: Scroll,
        filter: Option<&Filter>,
        with: With,
    ) -> Result<(Values, Option<Key>), ApiError> {
        while let Some(Window { after, upto, limit, share }) = scroll.window(self.count_of_shards()) {
            let request = Request::Scroll {
                after,
                upto,
                limit,
                filter: filter.cloned(),
                payload: payload_of(with, share),
            };
            let round = self.round(request, &self.options).await?;
            scroll.add(round, &mut self.reservation)?;
        }
        Ok(scroll.finish())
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

pub(super) fn payload_of(with: With, Share { max_bytes, defers }: Share) -> Payload {
    Payload { with, max_bytes, defers }
}

/// The program that embeds this API uses the store of version 0.1.0.
fn unsupported_by_store() -> ApiError {
    let detail =
        "this node supports only single searches without a filter or `with`: build it on `store::Points`";
    ApiError::unsupported(detail.to_owned())
}

fn mismatch() -> ApiError {
    ApiError::damaged("a shard replied to a different kind of query".to_owned())
}
