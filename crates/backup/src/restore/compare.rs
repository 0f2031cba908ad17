//! Compares an existing collection with its backup, and lists the rows that it lacks. This module changes nothing in the cluster.
//!
//! It asks for the state of each key in the backup. A plain restore must also find the keys that only the collection has. The two
//! have different shards, so their keys come in different orders. They are therefore counted in buckets by their hash, and only
//! the keys of a bucket with a surplus are compared.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use futures::{StreamExt, stream};
use ruvector_cluster_protocol::hashing::hash_of_key;
use ruvector_cluster_server::raw::{Key, RowPage, RowState, digest_of};

use super::destination::Destination;
use super::list::{List, Missing};
use super::source::{Source, batches};
use super::tally::Tally;
use super::target::other_name;
use crate::progress::Progress;

/// They take 1 MiB. With a billion rows, each has about 15,000.
const BUCKETS: usize = 1 << 16;
/// How many buckets with a surplus are compared. One is enough, unless its surplus is a late write of an interrupted restore.
const SUSPECT_BUCKETS: usize = 16;

/// Whether the collection may have rows that are not as in the backup.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OtherRows {
    Allowed,
    Refused,
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct OtherData(String);

struct Comparison<'a, D> {
    source: &'a Source<'a>,
    destination: &'a D,
    other_rows: OtherRows,
    /// For each bucket, how many of the backup's keys the collection has. `None` if the backup has no key in it.
    expected: RefCell<Vec<Option<i64>>>,
    progress: RefCell<Progress>,
}

/// Fills `list`. This reads, and so verifies, every part of the backup.
pub(super) async fn list_missing(
    source: &Source<'_>,
    destination: &impl Destination,
    list: &mut List,
    other_rows: OtherRows,
) -> anyhow::Result<()> {
    let (expected, progress) = (RefCell::new(vec![None; BUCKETS]), RefCell::new(source.progress("compared")));
    let comparison = Comparison { source, destination, other_rows, expected, progress };
    let parts = stream::iter(0..source.parts.len()).map(|part| comparison.compare_part(part));
    let mut parts = parts.buffer_unordered(source.parallel);
    while let Some(compared) = parts.next().await {
        let (missing, tally) = compared?;
        list.append(&missing, tally)?;
    }
    match other_rows {
        OtherRows::Allowed => Ok(()),
        OtherRows::Refused => comparison.refuse_other_keys().await,
    }
}

impl<D: Destination> Comparison<'_, D> {
    async fn compare_part(&self, part: usize) -> anyhow::Result<(Missing, Tally)> {
        let rows = self.source.rows(&self.source.parts[part]).await?;
        self.source.limiter.take(self.source.parts[part].bytes()).await;
        let (mut keys, mut tally) = (BTreeMap::new(), Tally::default());
        for batch in batches(&rows) {
            let states =
                self.destination.states(batch.iter().map(|row| row.key.as_str().into()).collect()).await;
            let states = states.with_context(|| format!("cannot read {}", self.source.choice.name))?;
            for (row, state) in batch.iter().zip(states) {
                let is_present = matches!(state, RowState::Present { .. });
                *self.expected.borrow_mut()[bucket_of(&row.key)].get_or_insert(0) += i64::from(is_present);
                match state {
                    RowState::Absent => keys.extend([(row.key.clone(), None)]),
                    RowState::Lost { stamp } => keys.extend([(row.key.clone(), Some(stamp))]),
                    RowState::Unreadable => tally.unreadable += 1,
                    RowState::Present { digest } => {
                        let is_accepted =
                            self.other_rows == OtherRows::Allowed || digest == digest_of(&row.value);
                        ensure!(is_accepted, self.other_data(&row.key));
                        tally.present += 1;
                    }
                }
            }
            self.progress.borrow_mut().advance(batch.len(), None);
        }
        let are_all_absent =
            !rows.is_empty() && keys.len() == rows.len() && keys.values().all(Option::is_none);
        Ok((Missing { part, keys: (!are_all_absent).then_some(keys) }, tally))
    }

    /// Fails if the collection has a key that the backup lacks.
    async fn refuse_other_keys(&self) -> anyhow::Result<()> {
        self.scan(|key| {
            *self.expected.borrow_mut()[bucket_of(key)].as_mut().ok_or_else(|| self.other_data(key))? -= 1;
            Ok(())
        })
        .await?;
        let has_surplus = |bucket: &usize| self.expected.borrow()[*bucket].is_some_and(i64::is_negative);
        let buckets: BTreeSet<usize> = (0..BUCKETS).filter(has_surplus).take(SUSPECT_BUCKETS).collect();
        if buckets.is_empty() {
            return Ok(());
        }
        let suspects = RefCell::new(BTreeSet::<Key>::new());
        self.scan(|key| {
            suspects.borrow_mut().extend(buckets.contains(&bucket_of(key)).then(|| key.clone()));
            Ok(())
        })
        .await?;
        let (mut suspects, mut progress) = (suspects.into_inner(), self.source.progress("compared"));
        let mut parts = stream::iter(&self.source.parts)
            .map(|part| async move {
                self.source.limiter.take(part.bytes()).await;
                self.source.rows(part).await
            })
            .buffer_unordered(self.source.parallel);
        while let Some(rows) = parts.next().await.transpose()? {
            for row in &rows {
                suspects.remove(row.key.as_str());
            }
            progress.advance(rows.len(), None);
        }
        suspects.first().map_or(Ok(()), |key| Err(self.other_data(key)))
    }

    /// Passes the key of each intact row in the collection, or in the chosen partition, to `visit`.
    async fn scan(&self, visit: impl Fn(&Key) -> anyhow::Result<()>) -> anyhow::Result<()> {
        self.progress.replace(self.source.progress("scanned").of(None));
        let visit_page = async |page: &RowPage| {
            let bytes: usize = page.rows.iter().map(|(key, value)| key.len() + value.len()).sum();
            self.source.limiter.take(bytes as u64).await;
            self.progress.borrow_mut().advance(page.rows.len(), None);
            page.rows.iter().try_for_each(|(key, _)| visit(key))
        };
        self.destination.scan(self.source.choice.partition.as_ref(), self.source.parallel, &visit_page).await
    }

    fn other_data(&self, key: &str) -> anyhow::Error {
        let Source { choice, noun, .. } = self.source;
        let remedy = if choice.partition.is_some() { "delete the partition" } else { "drop or empty it" };
        let text = format!(
            "{} has other data than the backup, such as the {noun} {key:?}: {remedy}, add only what it lacks with \
             --missing, or {}",
            choice.name,
            other_name(choice.saved)
        );
        OtherData(text).into()
    }
}

pub(super) fn bucket_of(key: &str) -> usize {
    (hash_of_key(key) % BUCKETS as u64) as usize
}
