//! Answers queries on the content of one shard, which has two parts. The in-memory table has the rows that were flushed to the
//! database. The crate `ruvector-cluster-data-node` holds the *fresh* rows, which are not flushed yet, and knows which of the
//! table's rows are outdated.
//!
//! Searches and counts skip a row that is lost or can't be decoded; the data node library reports the lost ones. A scroll (a paged
//! listing) lists such a row without a value. With a filter, it lists only lost rows that way, and only if their ids don't rule
//! out a match.
//!
//! If the view has a partition, every query sees only that partition's points.
//!
//! A query calls [`View::keep_searching`] before each search and each point that it reads, never while it
//! holds the table's lock. Once the request has ended, the query returns early, and its reply is discarded.

use std::borrow::Cow;
use std::collections::BTreeSet;

use roaring::RoaringBitmap;
use ruvector_cluster_data_node::node::{ShardStore, StoreFault, View};
use ruvector_cluster_data_node::replica::wire::Write;
use ruvector_cluster_data_node::replica::{Key, Value};
use ruvector_cluster_protocol::clock::{Clock as _, SystemClock};
use ruvector_cluster_server::http::Page;
use ruvector_cluster_server::http::raw::states_in;

use super::table::{Candidates, Table};
use super::top::Top;
use super::{DamagedRow, Found, Points};
use crate::filter::{Filter, may_match};
use crate::query::{Payload, Reply, Request, Search, With};
use crate::value;

/// A shard as one query sees it.
pub(super) struct Content<'a, S> {
    pub(super) points: &'a Points,
    pub(super) view: &'a View<'a, S>,
}

/// The result of reading a point.
enum Stored {
    Absent,
    Unreadable,
    /// A valid value.
    Point(Value),
}

impl<S: ShardStore> Content<'_, S> {
    pub(super) fn answer(&self, request: &Request) -> Result<Reply, StoreFault> {
        match request {
            Request::Search(searches) => {
                let wanted = searches.iter().take_while(|_| self.view.keep_searching());
                wanted.map(|search| self.search(search)).collect::<Result<_, _>>().map(Reply::Hits)
            }
            Request::Count(filter) => {
                let table = self.points.memory.query();
                let (slots, unchecked) = self.select(&table, filter.as_ref());
                let mut count = slots.len();
                drop(table);
                self.check(&unchecked, filter.as_ref(), |_, _| count += 1)?;
                Ok(Reply::Count(count))
            }
            Request::Get { ids, payload } => {
                let table = self.points.memory.query();
                let may_have = |id: &&Key| !self.view.is_current(id) || table.shared_id(id).is_some();
                let ids: Vec<Key> =
                    ids.iter().filter(|id| self.covers(id)).filter(may_have).cloned().collect();
                drop(table);
                self.page(ids, usize::MAX, None, *payload).map(Reply::Page)
            }
            Request::States(ids) => states_in(self.view, ids).map(Reply::States),
            Request::Scroll { after, upto, limit, filter, payload } => {
                // An import begins with a scroll of one point, to find its collection. No query follows that.
                if *limit > 1 {
                    self.points.memory.expect_queries();
                }
                let ids = self.all_candidates(after.clone(), *limit, filter.as_ref());
                let ids = ids.take_while(|id| upto.as_ref().is_none_or(|upto| id <= upto));
                self.page(ids, *limit, filter.as_ref(), *payload).map(Reply::Page)
            }
        }
    }

    pub(super) fn search(&self, search: &Search) -> Result<Vec<Found>, StoreFault> {
        let Points { metric, dimensions, .. } = self.points;
        if search.vector.len() != *dimensions {
            return Err(
                format!("the query has {} dimensions instead of {dimensions}", search.vector.len()).into()
            );
        }
        let (query, mut wanted) = (metric.prepare(search.vector.clone()), search.k);
        loop {
            let (top, is_settled) = self.search_among(search, &query, wanted)?;
            if is_settled || !self.view.keep_searching() {
                return Ok(top.into_hits());
            }
            // A quantized candidate was unreadable or has just changed, so a point that it displaced may be a hit.
            wanted = wanted.saturating_mul(2);
        }
    }

    /// Returns the best hits among the candidates for the `wanted` nearest points, and whether no other point can be better.
    fn search_among(&self, search: &Search, query: &[f32], wanted: usize) -> Result<(Top, bool), StoreFault> {
        let (metric, filter, mut top) = (self.points.metric, search.filter.as_ref(), Top::new(search.k));
        let table = self.points.memory.query();
        let (slots, unchecked) = self.select(&table, filter);
        let Candidates { points, are_exact, cutoff } =
            table.nearest(search, wanted, query, &slots, self.view.partition());
        drop(table);
        let score = |components: &[u8]| metric.score(query, &metric.prepare(value::floats(components)));
        self.check(&unchecked, filter, |id, components| top.offer(score(components), id))?;
        for (lowest, id) in points {
            if !top.may_take(lowest) {
                break;
            } else if are_exact {
                top.offer(lowest, &id);
            } else {
                self.check(&[id], filter, |id, components| top.offer(score(components), id))?;
            }
        }
        let is_settled = are_exact || search.k == 0 || top.is_settled_at(cutoff);
        Ok((top, is_settled))
    }

    /// Returns the slots of the matching points, as far as the table can tell, and the ids of the points that it can't judge.
    fn select<'t>(&self, table: &'t Table, filter: Option<&Filter>) -> (Cow<'t, RoaringBitmap>, Vec<Key>) {
        let (slots, undecided) = self.select_flushed(table, filter);
        (slots, self.fresh_ids().chain(undecided.iter().map(|slot| table.id(slot))).cloned().collect())
    }

    /// Like [`Table::select`], for the rows of the table that are current.
    fn select_flushed<'t>(
        &self,
        table: &'t Table,
        filter: Option<&Filter>,
    ) -> (Cow<'t, RoaringBitmap>, RoaringBitmap) {
        table.select(self.view.partition(), filter, self.view.outdated_keys().filter(|id| self.covers(id)))
    }

    fn fresh_ids(&self) -> impl Iterator<Item = &Key> {
        self.view.fresh().iter().map(|row| &row.key).filter(|id| self.covers(id))
    }

    /// Whether the query may see this point.
    fn covers(&self, id: &str) -> bool {
        self.view.partition().is_none_or(|partition| partition.contains(id))
    }

    /// Reads points, and calls `visit` with the id and the components of each one that matches.
    fn check(
        &self,
        ids: &[Key],
        filter: Option<&Filter>,
        mut visit: impl FnMut(&Key, &[u8]),
    ) -> Result<(), StoreFault> {
        for id in ids.iter().take_while(|_| self.view.keep_searching()) {
            let Stored::Point(value) = self.point(id)? else { continue };
            let (components, metadata) = value::parts(&value)?;
            if filter.is_none_or(|filter| filter.matches(id, metadata)) {
                visit(id, components);
            }
        }
        Ok(())
    }

    /// Iterates over the ids after `after` whose points may match, for a page of `limit` points.
    fn all_candidates(
        &self,
        mut after: Option<Key>,
        limit: usize,
        filter: Option<&Filter>,
    ) -> impl Iterator<Item = Key> {
        // Some candidates may turn out not to match, so each step selects twice as many as the one before.
        let mut count = Some(limit.saturating_add(1));
        let steps = std::iter::from_fn(move || {
            let asked = count?;
            let candidates = self.candidates(after.as_ref(), asked, filter);
            count = (candidates.len() == asked).then(|| asked.saturating_mul(2));
            after = candidates.last().cloned();
            Some(candidates)
        });
        steps.flatten()
    }

    /// Returns the first `limit` ids after `after` whose points may match, in ascending order.
    fn candidates(&self, after: Option<&Key>, limit: usize, filter: Option<&Filter>) -> Vec<Key> {
        let table = self.points.memory.read();
        let (slots, undecided) = self.select_flushed(&table, filter);
        let slots = slots.into_owned() | undecided;
        let flushed = table.first_ids(self.view.partition(), &slots, after, limit).into_iter();
        let fresh = self.fresh_ids().filter(|id| Some(*id) > after);
        let lost = self
            .view
            .lost_keys()
            .iter()
            .filter(|id| Some(*id) > after && self.covers(id) && may_match(filter, id));
        let ids: BTreeSet<&Key> = flushed.chain(fresh.take(limit)).chain(lost.take(limit)).collect();
        ids.into_iter().take(limit).cloned().collect()
    }

    /// Reads up to `limit` of `ids` that exist and match. A point is checked as it is read, since it may have changed after it was selected.
    fn page(
        &self,
        ids: impl IntoIterator<Item = Key>,
        limit: usize,
        filter: Option<&Filter>,
        payload: Payload,
    ) -> Result<Page, StoreFault> {
        let Payload { with: With { vector, metadata }, max_bytes, defers } = payload;
        let (mut points, mut deferred, mut bytes) = (Vec::new(), Vec::new(), 0);
        for key in ids.into_iter().take_while(|_| self.view.keep_searching()) {
            let listed = points.len() + deferred.len();
            if (bytes >= max_bytes || listed >= limit) && listed > 0 {
                return Ok(Page { rows: points, deferred, is_full: true });
            }
            let size = self.size_bytes(&key, payload.with);
            if defers && (bytes + size >= max_bytes || !deferred.is_empty()) {
                // The first deferred point is checked, so that no round is spent only on points that don't match.
                if filter.is_some() && deferred.is_empty() && !self.is_lost(&key) {
                    self.check(&[key], filter, |id, _| deferred.push((id.clone(), size)))?;
                } else {
                    deferred.push((key, size));
                }
                continue;
            }
            let position = self.view.stamp(&key).unwrap_or_default();
            let value = match self.point(&key)? {
                Stored::Absent => continue,
                Stored::Unreadable if filter.is_some() && !self.is_lost(&key) => continue,
                Stored::Unreadable => None,
                Stored::Point(value) => {
                    let (components, text) = value::parts(&value)?;
                    if filter.is_some_and(|filter| !filter.matches(&key, text)) {
                        continue;
                    }
                    Some(match (vector, metadata) {
                        (true, true) => value,
                        _ => value::join(
                            if vector { components } else { &[] },
                            if metadata { text } else { &[] },
                        )?,
                    })
                }
            };
            let point = Write { position, key, value };
            bytes += point.size_bytes();
            points.push(point);
        }
        Ok(Page { rows: points, deferred, is_full: false })
    }

    /// Returns the size that a point would have in a page, without reading it.
    fn size_bytes(&self, id: &str, with: With) -> usize {
        let dimensions = self.points.dimensions;
        let whole = match with.metadata {
            true => self.view.size_bytes(id),
            false => id.len() as u64 + value::encoded_bytes(dimensions, ""),
        };
        (whole as usize).saturating_sub(if with.vector { 0 } else { dimensions * 4 })
    }

    fn is_lost(&self, id: &Key) -> bool {
        self.view.lost_keys().binary_search(id).is_ok()
    }

    /// Reads the current state of a point.
    fn point(&self, id: &Key) -> Result<Stored, StoreFault> {
        let fresh = self.view.fresh();
        let value = match fresh.binary_search_by(|row| row.key.cmp(id)) {
            Ok(at) => Ok(Some(fresh[at].value.clone())),
            Err(_) if self.view.is_current(id) => self.points.get(id),
            Err(_) if self.is_lost(id) => return Ok(Stored::Unreadable),
            Err(_) => Ok(None),
        };
        let error = match value {
            Ok(None) => return Ok(Stored::Absent),
            Ok(Some(value)) => match self.points.parts(id, &value) {
                Ok(_) => return Ok(Stored::Point(value)),
                Err(error) => error,
            },
            Err(fault) => *fault.downcast::<DamagedRow>()?,
        };
        if let Some(times) = self.points.unreadable.came(SystemClock.boot_ms()) {
            tracing::error!(%error, times, "a query met an unreadable vector");
        }
        Ok(Stored::Unreadable)
    }
}
