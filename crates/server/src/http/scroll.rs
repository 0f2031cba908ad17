//! Assembles one page of a scroll from rounds of the shards' pages. This module does no I/O.

use ruvector_cluster_data_node::node::{DataNode, ShardStore};
use ruvector_cluster_data_node::replica::{Key, Value};
use ruvector_cluster_protocol::ids::CollectionId;
use serde::{Deserialize, Serialize};

use super::cursor::key_of_cursor;
use super::round::ROUND_BYTES;
use super::{ApiError, MAX_ROWS, Reservation, Round, Share, Values};
use crate::json::JsonText;

/// The number of rows in a page, unless the request sets `limit`.
const DEFAULT_LIMIT: usize = 100;
/// The size of the rows in a response, as JSON. The rest is for the cursor and the names of the fields.
const JSON_BYTES: usize = ROUND_BYTES - (4 << 10);

/// The JSON of a page's rows, the keys of its lost rows, and the key to continue after unless all are read.
type Encoded = (Vec<JsonText>, Vec<Key>, Option<Key>);

/// What a round asks of each shard: its first `limit` rows whose key is greater than `after`, and not greater than `upto`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Window {
    /// `None` for the first page.
    pub after: Option<Key>,
    /// `None` for no bound.
    pub upto: Option<Key>,
    /// The maximum number of rows.
    pub limit: usize,
    /// Their maximum size.
    pub share: Share,
}

/// A page in progress. Send each [`window`](Scroll::window) to all shards, and [`add`](Scroll::add) their pages.
pub struct Scroll {
    after: Option<Key>,
    upto: Option<Key>,
    limit: usize,
    page: Values,
    bytes: usize,
    /// No row follows the page.
    is_last: bool,
}

impl Scroll {
    /// Starts a page of at most `limit` rows after the key `after`.
    #[must_use]
    pub fn new(after: Option<Key>, limit: usize) -> Self {
        Self { after, upto: None, limit, page: Values::new(), bytes: 0, is_last: false }
    }

    /// Starts the page that a client's fields ask for.
    ///
    /// # Errors
    /// 422 for an invalid field, and 409 for another collection's cursor.
    pub fn requested(
        cursor: Option<&str>,
        limit: Option<usize>,
        collection: CollectionId,
    ) -> Result<Self, ApiError> {
        let limit = Some(limit.unwrap_or(DEFAULT_LIMIT)).filter(|limit| (1..=MAX_ROWS).contains(limit));
        let limit =
            limit.ok_or_else(|| ApiError::invalid(format!("field `limit` must be 1 to {MAX_ROWS}")))?;
        Ok(Self::new(cursor.map(|cursor| key_of_cursor(cursor, collection)).transpose()?, limit))
    }

    /// Lowers the limit to the rows that fit into a response, if each has about `row_bytes` as JSON. More would be read in vain.
    #[must_use]
    pub fn of_rows_with(self, row_bytes: usize) -> Self {
        Self { limit: self.limit.min(JSON_BYTES.div_ceil(row_bytes.max(1))), ..self }
    }

    /// Checks that the cursor belongs to the handle's partition, if it has one.
    ///
    /// # Errors
    /// 422. Another partition's cursor would silently end or restart the scroll.
    pub fn within<S: ShardStore>(self, node: &DataNode<S>) -> Result<Self, ApiError> {
        if node.partition().zip(self.after.as_ref()).is_some_and(|(partition, key)| !partition.contains(key))
        {
            let why = "field `cursor` belongs to another partition: send the same `partition` for each page";
            return Err(ApiError::invalid(why.to_owned()));
        }
        Ok(self)
    }

    /// Returns the next request to `shards` shards, or `None` once the page is complete.
    #[must_use]
    pub fn window(&self, shards: usize) -> Option<Window> {
        let wanted = self.limit - self.page.len();
        // Keys are spread evenly. With four standard deviations more than its share, a shard rarely cuts a round short.
        let share = wanted.div_ceil(shards);
        (!self.is_last && wanted > 0 && self.bytes < ROUND_BYTES).then(|| Window {
            after: self.after.clone(),
            upto: self.upto.clone(),
            limit: wanted.min(share + 4 * share.isqrt() + 4),
            share: if self.upto.is_some() {
                Share::of_known_sizes(shards)
            } else {
                Share::of_unknown_sizes(shards)
            },
        })
    }

    /// Like [`Scroll::window`], for a page of about `max_bytes` that ends with the first round that yields a row.
    pub(super) fn window_of_first_rows(&self, shards: usize, max_bytes: usize) -> Option<Window> {
        let window = self.window(shards).filter(|_| self.page.is_empty())?;
        // A single shard exceeds the size by only one row, so it need not defer any.
        let share =
            Share { max_bytes: max_bytes.div_ceil(shards), defers: window.share.defers && shards > 1 };
        Some(Window { share, ..window })
    }

    /// Adds the shards' responses to the last window.
    ///
    /// # Errors
    /// Those of [`Reservation::grow_to`].
    pub fn add(&mut self, mut round: Round, reservation: &mut Reservation) -> Result<(), ApiError> {
        round.end_at(self.upto.take());
        while self.page.len() < self.limit
            && self.bytes < ROUND_BYTES
            && let Some(row) = round.pop_first()
        {
            self.bytes += row.size_bytes();
            reservation.grow_to(self.bytes)?;
            self.after = Some(row.key.clone());
            self.page.insert(row.key.clone(), row);
        }
        self.upto = round.end_of_first(self.limit - self.page.len(), ROUND_BYTES.saturating_sub(self.bytes));
        if self.upto.is_none() {
            self.is_last = round.complete_until.is_none();
            self.after = round.complete_until;
        }
        Ok(())
    }

    /// Returns the rows, and the key to continue after unless all are read.
    #[must_use]
    pub fn finish(self) -> (Values, Option<Key>) {
        (self.page, self.after)
    }

    /// Encodes the result of [`Scroll::finish`] for a client. JSON can be several times as large as the stored rows, so the page
    /// ends before the row that would make the response too large, unless that is its first.
    ///
    /// # Errors
    /// Those of `json_of`.
    pub fn encode<T: Serialize>(
        (page, last): (Values, Option<Key>),
        json_of: impl Fn(&Key, &Value) -> Result<T, ApiError>,
    ) -> Result<Encoded, ApiError> {
        let (mut rows, mut lost, mut bytes, mut previous) = (Vec::new(), Vec::new(), 0, None);
        for (key, row) in page {
            let json = match &row.value {
                Some(value) => JsonText::of(&json_of(&key, value)?),
                None => JsonText::of(&key),
            };
            let json = json.map_err(|error| ApiError::damaged(error.to_string()))?;
            bytes += json.get().len() + ",".len();
            if bytes > JSON_BYTES && previous.is_some() {
                return Ok((rows, lost, previous));
            }
            if row.value.is_some() {
                rows.push(json)
            } else {
                lost.push(key.clone())
            }
            previous = Some(key);
        }
        Ok((rows, lost, last))
    }
}

/// Returns the number of shards in the handle's collection or partition, and at least 1.
pub fn count_shards<S: ShardStore>(node: &DataNode<S>) -> usize {
    let map = node.router().cache().load();
    let collection = map.as_ref().and_then(|map| map.collection_by_id(node.collection_id()));
    let count = collection.map(|collection| match node.partition() {
        Some(partition) => collection.shards_of_partition(partition.hash()).len(),
        None => collection.shard_count(),
    });
    count.unwrap_or(1).max(1)
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_data_node::replica::wire::Write;

    use super::*;

    /// Encodes a last page whose rows grow to these sizes in MiB. A row without a size is lost.
    fn encode(sizes: &[Option<usize>]) -> (usize, Vec<Key>, Option<Key>) {
        let row = |(at, size): (usize, &Option<usize>)| {
            let (key, value) = (Key::from(at.to_string()), size.map(|size| Value::from(vec![0_u8; size])));
            (key.clone(), Write { position: Default::default(), key, value })
        };
        let page: Values = sizes.iter().enumerate().map(row).collect();
        let encoded = Scroll::encode((page, None), |_, value| Ok("x".repeat(value.len() << 20)));
        let Ok((rows, lost, last)) = encoded else { panic!("a string can be encoded") };
        (rows.len(), lost, last)
    }

    #[test]
    fn page_ends_before_its_json_exceeds_the_limit() {
        assert_eq!(encode(&[Some(1), None]), (1, vec!["1".into()], None));
        assert_eq!(encode(&[Some(8), None, Some(8), None]), (1, vec!["1".into()], Some("1".into())));
        assert_eq!(encode(&[Some(17), Some(0)]), (1, Vec::new(), Some("0".into())));
    }
}
