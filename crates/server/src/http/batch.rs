//! Validates and executes a batch request, which either writes or deletes several rows. An error names the row that caused the
//! failure, and says which part of the batch was written.

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_data_node::node::{BatchError, DataNode, RequestError, ShardStore};
use ruvector_cluster_data_node::replica::{Key, Value};
use ruvector_cluster_protocol::ids::Epoch;
use serde::Serialize;

use super::{ApiError, List};
use crate::fields::MAX_ROWS;

/// Maximum length of a key.
pub const MAX_KEY_BYTES: usize = 512;
/// Characters of a key that the text of an error shows.
const SHOWN_CHARS: usize = 64;

/// What an API calls a row's key, such as "id".
#[derive(Clone, Copy, Debug)]
pub struct KeyName(pub &'static str);

impl KeyName {
    /// Checks the length of a key.
    ///
    /// # Errors
    /// 422.
    pub fn check(self, key: &str) -> Result<(), ApiError> {
        if key.is_empty() || key.len() > MAX_KEY_BYTES {
            let article = if self.0.starts_with(['a', 'e', 'i', 'o']) { "an" } else { "a" };
            return Err(ApiError::invalid(format!(
                "{article} {} must have 1 to {MAX_KEY_BYTES} bytes, but this one has {}",
                self.0,
                key.len()
            )));
        }
        Ok(())
    }

    /// Formats a key as `(id "a")`.
    #[must_use]
    pub fn in_parentheses(self, key: &str) -> String {
        let shown: String = key.chars().take(SHOWN_CHARS).collect();
        format!("({} {shown:?}{})", self.0, if shown.len() < key.len() { "..." } else { "" })
    }
}

/// The progress of a failed batch. All keys in neither list were written or deleted.
#[derive(Debug, Serialize)]
pub(super) struct Progress {
    /// The keys whose write or delete had no effect, in the order of the request.
    not_done: Vec<Key>,
    /// The keys whose write or delete may have taken effect.
    unknown: Vec<Key>,
}

/// A validated batch.
pub struct Batch {
    /// The name of the request field that holds the batch.
    field: &'static str,
    /// "written" or "deleted", for error messages.
    verb: &'static str,
    key_name: KeyName,
    /// In the order of the request, with duplicates.
    keys: Vec<Key>,
    writes: BTreeMap<Key, Option<Value>>,
}

impl Batch {
    /// Starts a batch for the `count` elements of `field`.
    ///
    /// # Errors
    /// If they are too many.
    pub fn new(
        field: &'static str,
        key_name: KeyName,
        verb: &'static str,
        count: usize,
    ) -> Result<Self, ApiError> {
        if count > MAX_ROWS {
            let detail = format!("a request may have at most {MAX_ROWS} {field}, but this one has {count}");
            return Err(ApiError::invalid(detail).of_items(field, None).nothing_was(verb));
        }
        Ok(Self { field, verb, key_name, keys: Vec::with_capacity(count), writes: BTreeMap::new() })
    }

    /// Creates a batch that deletes `keys`. The keys of a read have the same limits.
    ///
    /// # Errors
    /// For the first key that is not valid.
    pub fn of_keys(
        field: &'static str,
        key_name: KeyName,
        verb: &'static str,
        keys: List<String>,
    ) -> Result<Self, ApiError> {
        let mut batch = Self::new(field, key_name, verb, keys.count)?;
        keys.items.iter().try_for_each(|key| batch.push(key, || Ok(None)))?;
        Ok(batch)
    }

    /// Adds a write, or a delete if `value` returns `None`. It replaces an earlier one of the same key.
    ///
    /// # Errors
    /// If the key is not valid, and those of `value`.
    pub fn push(
        &mut self,
        key: &str,
        value: impl FnOnce() -> Result<Option<Value>, ApiError>,
    ) -> Result<(), ApiError> {
        let value = self.key_name.check(key).and_then(|()| value());
        let value = value.map_err(|error| self.refusal_at(self.keys.len(), key, error))?;
        let key = Key::from(key);
        self.keys.push(key.clone());
        self.writes.insert(key, value);
        Ok(())
    }

    /// Returns the keys in the order of the request, with duplicates.
    #[must_use]
    pub fn keys(&self) -> &[Key] {
        &self.keys
    }

    /// Iterates over the distinct rows that are written.
    pub fn rows(&self) -> impl Iterator<Item = (&Key, &Value)> {
        self.writes.iter().filter_map(|(key, value)| Some((key, value.as_ref()?)))
    }

    /// Checks each key's partition, as [`Batch::write`] does.
    ///
    /// # Errors
    /// Those of [`DataNode::check_key`], naming the first such row.
    pub fn check_partitions<S: ShardStore>(&self, node: &DataNode<S>) -> Result<(), ApiError> {
        self.keys.iter().enumerate().try_for_each(|(index, key)| match node.check_key(key) {
            Err(RequestError::InvalidPartition(why)) => {
                Err(self.refusal_at(index, key, ApiError::invalid(why)))
            }
            checked => checked.map_err(ApiError::from),
        })
    }

    /// Turns the error of one of the [`rows`](Batch::rows) into that of the batch.
    #[must_use]
    pub fn refusal_of(&self, key: &Key, error: ApiError) -> ApiError {
        self.refusal_at(self.keys.iter().rposition(|one| one == key).unwrap_or_default(), key, error)
    }

    /// Turns an error of the rows in combination into that of the batch.
    #[must_use]
    pub fn refusal_of_all(&self, error: ApiError) -> ApiError {
        error.of_items(self.field, None).nothing_was(self.verb)
    }

    fn refusal_at(&self, index: usize, key: &str, error: ApiError) -> ApiError {
        let error = error.of_items(self.field, Some(index)).nothing_was(self.verb);
        error.reworded(|why| format!("{}: {why}", self.row_name(index, key)))
    }

    /// Formats a row as `points[7] (id "a")`.
    fn row_name(&self, index: usize, key: &str) -> String {
        format!("{}[{index}] {}", self.field, self.key_name.in_parentheses(key))
    }

    /// Executes the batch. Returns the number of rows in the request, and the epoch if all belong to one shard.
    ///
    /// # Errors
    /// Those of [`DataNode::try_write_batch`], with the progress.
    pub async fn write<S: ShardStore>(
        mut self,
        node: &DataNode<S>,
        epoch: Option<Epoch>,
    ) -> Result<(usize, Option<Epoch>), ApiError> {
        self.check_partitions(node)?;
        let writes = std::mem::take(&mut self.writes).into_iter().collect();
        match node.try_write_batch(writes, epoch).await {
            Ok(epoch) => Ok((self.keys.len(), epoch)),
            Err(failed) => Err(self.explain(failed)),
        }
    }

    fn explain(&self, failed: BatchError) -> ApiError {
        let is_tried = matches!(
            failed.error,
            RequestError::Failed(_) | RequestError::TokenRefused | RequestError::Fenced { .. }
        );
        let error = ApiError::from(failed.error);
        if !is_tried {
            return error;
        }
        let (not_done, unknown) = (self.positions(&failed.not_written), self.positions(&failed.unknown));
        let (all, verb) = (self.keys.len(), self.verb);
        let mut summary = format!("{verb}: {} of {all}", all - not_done.len() - unknown.len());
        for (what, positions) in [(format!("not {verb}"), &not_done), ("unknown".to_owned(), &unknown)] {
            if let Some(&first) = positions.first() {
                let row = self.row_name(first, &self.keys[first]);
                summary += &format!("; {what}: {}, first {row}", positions.len());
            }
        }
        summary.extend(failed.why_unknown.map(|why| format!("; {why}")));
        let keys = |positions: Vec<usize>| positions.into_iter().map(|at| self.keys[at].clone()).collect();
        let progress = Progress { not_done: keys(not_done), unknown: keys(unknown) };
        error.reworded(|why| format!("{why}; {summary}")).with_progress(progress)
    }

    /// Returns the indexes of `keys` in the request.
    fn positions(&self, keys: &[Key]) -> Vec<usize> {
        let keys: BTreeSet<&Key> = keys.iter().collect();
        (0..self.keys.len()).filter(|at| keys.contains(&self.keys[*at])).collect()
    }
}

/// Deletes without a condition. If an outcome is unknown for a known reason, the error names that.
///
/// # Errors
/// Those of [`DataNode::try_write_batch`].
pub async fn delete_keys<S: ShardStore>(
    node: &DataNode<S>,
    keys: Vec<Key>,
    epoch: Option<Epoch>,
) -> Result<Option<Epoch>, ApiError> {
    node.try_write_batch(keys.into_iter().map(|key| (key, None)).collect(), epoch).await.map_err(|failed| {
        let reason = failed.why_unknown.map(|why| format!("; {why}")).unwrap_or_default();
        ApiError::from(failed.error).reworded(|error| format!("{error}{reason}"))
    })
}
