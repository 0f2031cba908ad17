//! Sends queries to the shards, and merges their replies.
//! Points are read in rounds of a bounded size ([`Round`]).

use std::collections::BTreeSet;

use ruvector_cluster_data_node::node::{DataNode, SearchOptions, Searched};
use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_data_node::replica::wire::Write;
use ruvector_cluster_data_node::unstable::MAX_LOST_KEYS;
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_server::http::{
    ApiError, Reservation, Round, Scroll, Share, Values, Window, count_shards,
};
use serde::Serialize;

use crate::filter::{Filter, may_match};
use crate::query::{Payload, Query, Reply, Request, Response, Search, With};
use crate::store::{Found, Points, nearest_of};

/// The shards of a collection, as one request queries them.
pub(super) struct Shards<'a> {
    pub(super) node: &'a DataNode<Points>,
    pub(super) options: SearchOptions,
    /// Covers the points that were read.
    pub(super) reservation: Reservation,
}

/// The merged result of one search.
pub(super) struct Hits {
    pub(super) found: Vec<Found>,
    pub(super) shards_searched: usize,
    pub(super) shards_missing: Vec<ShardId>,
    /// The lost points that may match.
    pub(super) lost: Vec<Key>,
}

/// The merged result of a count.
#[derive(Serialize)]
pub(super) struct Count {
    pub(super) count: u64,
    /// The lost points that may match. They are not counted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) lost: Vec<Key>,
}

impl Shards<'_> {
    async fn ask(&self, request: Request, options: &SearchOptions) -> Result<Searched<Response>, ApiError> {
        Ok(self.node.try_search_with(Query(request), options).await?)
    }

    pub(super) fn count_of_shards(&self) -> usize {
        count_shards(self.node)
    }

    pub(super) async fn search(&self, searches: Vec<Search>) -> Result<Vec<Hits>, ApiError> {
        let asked: Vec<(usize, Option<Filter>)> =
            searches.iter().map(|search| (search.k, search.filter.clone())).collect();
        let Searched { found, missing, lost, .. } =
            self.ask(Request::Search(searches), &self.options).await?;
        let (mut merged, shards_searched) = (vec![Vec::new(); asked.len()], found.len());
        for Response(reply) in found {
            let Reply::Hits(by_search) = reply else { return Err(mismatch()) };
            merged.iter_mut().zip(by_search).for_each(|(all, hits)| all.extend(hits));
        }
        let hits = merged.into_iter().zip(asked).map(|(found, (k, filter))| Hits {
            found: nearest_of(found, k),
            shards_searched,
            shards_missing: missing.clone(),
            lost: narrow_lost(&lost, |id| may_match(filter.as_ref(), id)),
        });
        Ok(hits.collect())
    }

    pub(super) async fn count(&self, filter: Option<Filter>) -> Result<Count, ApiError> {
        let Searched { found, lost, .. } = self.ask(Request::Count(filter.clone()), &self.options).await?;
        let mut count = 0;
        for Response(reply) in found {
            let Reply::Count(of_shard) = reply else { return Err(mismatch()) };
            count += of_shard;
        }
        Ok(Count { count, lost: narrow_lost(&lost, |id| may_match(filter.as_ref(), id)) })
    }

    /// Returns the lost points of which only their metadata could tell whether they match.
    pub(super) async fn undecided_lost(&self, filter: &Filter) -> Result<Vec<Key>, ApiError> {
        // Without a filter, a count reads no flushed point.
        let Count { lost, .. } = self.count(None).await?;
        Ok(narrow_lost(&lost, |id| filter.matches_id(id).is_none()))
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
        for Response(reply) in self.ask(request, options).await?.found {
            let Reply::Page(page) = reply else { return Err(mismatch()) };
            round.add(page);
        }
        Ok(round)
    }
}

/// Returns the `lost` ids that concern a request. A list that may be cut off is kept whole, since one of the rest may concern it.
fn narrow_lost(lost: &[Key], concerns: impl Fn(&str) -> bool) -> Vec<Key> {
    lost.iter().filter(|id| lost.len() >= MAX_LOST_KEYS || concerns(id)).cloned().collect()
}

pub(super) fn payload_of(with: With, Share { max_bytes, defers }: Share) -> Payload {
    Payload { with, max_bytes, defers }
}

fn mismatch() -> ApiError {
    ApiError::damaged("a shard replied to a different kind of query".to_owned())
}
