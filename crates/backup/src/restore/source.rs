//! Reads the backup that was chosen for one collection, and divides its rows into requests.
//!
//! With `--partition`, no other rows leave this module, so the rest of a restore takes the partition for the whole backup.

use std::collections::BTreeMap;

use anyhow::Context;
use futures::{StreamExt, TryStreamExt, stream};
use ruvector_cluster_protocol::hashing::{Lineage, Partition};
use serde::de::IgnoredAny;

use super::list::Origin;
use super::partition::{is_within, may_hold};
use crate::catalog::history::is_far_smaller;
use crate::catalog::losses::Backup;
use crate::catalog::select::Choice;
use crate::catalog::{Catalog, Part, complete_in};
use crate::kind::Row;
use crate::manifest::{Plan, plan_name};
use crate::pace::{Limiter, LoadLimits};
use crate::progress::{Progress, print_line};

/// A tenth of a node's limit, so that a request finishes well within the node's deadline of 10 s.
pub(super) const BATCH_ROWS: usize = 1_000;
/// A batch ends with the row that takes it to this size. 1,000 vectors of 384 dimensions fit.
const BATCH_BYTES: u64 = 2 << 20;

/// The partition's rows in the segments that were counted, by their size and checksum. Backups of unchanged data repeat them.
type Counts = BTreeMap<(u64, u32), u64>;

pub(super) struct Source<'a> {
    catalog: &'a Catalog,
    pub(super) choice: Choice<'a>,
    pub(super) parts: Vec<Part>,
    /// How many parts are in memory at once.
    pub(super) parallel: usize,
    pub(super) limiter: Limiter,
    pub(super) noun: &'static str,
}

impl<'a> Source<'a> {
    pub(super) async fn open(
        catalog: &'a Catalog,
        choice: Choice<'a>,
        pace: LoadLimits,
        noun: &'static str,
    ) -> anyhow::Result<Self> {
        let limiter = pace.limiter();
        let parts = catalog.parts(choice.folder, choice.saved, &limiter).await?;
        let mut source = Self { catalog, choice, parts, parallel: pace.parallel, limiter, noun };
        if let Some(partition) = source.choice.partition.clone() {
            source.narrow_to(&partition).await?;
            source.narrow_earlier_to(&partition).await;
        }
        Ok(source)
    }

    async fn lineages(&self, backup: Backup<'_>) -> anyhow::Result<Vec<Lineage>> {
        let name = plan_name(backup.record.id);
        let plan: Plan<IgnoredAny> = backup.folder.read(&self.catalog.store, &name).await?;
        Ok(plan.lineages)
    }

    /// Whether a partition to restore was spread over several shards.
    pub(super) async fn has_spread_partition(&self) -> anyhow::Result<bool> {
        if self.choice.saved.collection.partition_separator.is_none() {
            return Ok(false);
        }
        let lineages = self.lineages(self.choice.backup()).await?;
        let mut spread = lineages.iter().flat_map(|lineage| &lineage.sides).filter_map(|side| side.spread);
        Ok(spread.any(|hash| self.choice.partition.as_ref().is_none_or(|chosen| chosen.hash() == hash)))
    }

    /// Drops the parts that can't have rows of `partition`. Verifies the others, and counts those rows.
    async fn narrow_to(&mut self, partition: &Partition) -> anyhow::Result<()> {
        let lineages = self.lineages(self.choice.backup()).await?;
        self.parts.retain(|part| match part {
            Part::Segment(segment) => may_hold(&segment.parts, &lineages, partition),
            Part::Span(_) => true,
        });
        self.choice.totals.rows = self.count_rows().await?;
        Ok(())
    }

    /// Counts only the rows of `partition` in the earlier backups, since other partitions may have grown or shrunk meanwhile. A
    /// backup that can't be counted must not prevent the restore of another. Goes back only to the peak before a large loss.
    async fn narrow_earlier_to(&mut self, partition: &Partition) {
        let mut earlier = std::mem::take(&mut self.choice.earlier);
        earlier.retain(|backup| {
            backup.record.partition_separator == self.choice.saved.collection.partition_separator
        });
        let name = &self.choice.name;
        let mut progress = Progress::start(&format!("{name}: compared")).counting("earlier backup");
        let mut peak = None;
        let mut known = Counts::new();
        for backup in earlier.into_iter().rev() {
            match self.count_in(backup, partition, &mut known).await {
                Ok(rows) if peak.is_some_and(|peak| rows <= peak) => break,
                Ok(rows) => {
                    // It may have been made during the loss, so the one before it may have even more.
                    if is_far_smaller(self.choice.totals.rows, rows) {
                        peak = Some(rows);
                    }
                    self.choice.earlier.insert(0, Backup { rows, ..backup });
                }
                Err(error) => print_line(&format!(
                    "warning: {name}: cannot tell whether the backup {} has more of the partition: {error:#}",
                    backup.id()
                )),
            }
            progress.advance(1, None);
        }
    }

    /// Reads only the segments that `partition` may share with others. The manifest has the counts of the rest.
    async fn count_in(
        &self,
        backup: Backup<'_>,
        partition: &Partition,
        known: &mut Counts,
    ) -> anyhow::Result<u64> {
        let (saved, _) = complete_in(backup.folder, backup.record).context("it is incomplete")?;
        let lineages = self.lineages(backup).await?;
        let parts = self.catalog.parts(backup.folder, saved, &self.limiter).await?;
        let count = async |part: &Part| match part {
            Part::Segment(segment) if !may_hold(&segment.parts, &lineages, partition) => Ok(0),
            Part::Segment(segment) if is_within(&segment.parts, partition) => Ok(segment.rows),
            Part::Segment(segment) if known.contains_key(&(segment.bytes, segment.crc32)) => {
                Ok(known[&(segment.bytes, segment.crc32)])
            }
            Part::Segment(_) | Part::Span(_) => {
                self.limiter.take(part.bytes()).await;
                let rows = self.catalog.rows(backup.folder, part).await?;
                anyhow::Ok(rows.iter().filter(|row| partition.contains(&row.key)).count() as u64)
            }
        };
        let counts: Vec<u64> = stream::iter(&parts).map(count).buffered(self.parallel).try_collect().await?;
        for (part, rows) in parts.iter().zip(&counts) {
            if let Part::Segment(segment) = part {
                known.insert((segment.bytes, segment.crc32), *rows);
            }
        }
        Ok(counts.into_iter().sum())
    }

    async fn count_rows(&self) -> anyhow::Result<u64> {
        let counts = stream::iter(&self.parts).map(|part| async move {
            self.limiter.take(part.bytes()).await;
            self.rows(part).await.map(|rows| rows.len())
        });
        let (mut counts, mut progress) =
            (counts.buffer_unordered(self.parallel), self.progress("verified").of(None));
        while let Some(count) = counts.try_next().await? {
            progress.advance(count, None);
        }
        Ok(progress.points())
    }

    pub(super) fn origin(&self) -> Origin {
        Origin {
            backup: self.choice.folder.header.id.clone(),
            token: self.choice.saved.token.clone(),
            partition: self.choice.partition.clone(),
        }
    }

    pub(super) async fn rows(&self, part: &Part) -> anyhow::Result<Vec<Row>> {
        let mut rows = self.catalog.rows(self.choice.folder, part).await?;
        if let Some(partition) = &self.choice.partition {
            rows.retain(|row| partition.contains(&row.key));
        }
        Ok(rows)
    }

    /// Starts the reports of a pass over all rows.
    pub(super) fn progress(&self, verb: &str) -> Progress {
        Progress::start(&format!("{}: {verb}", self.choice.name))
            .counting(self.noun)
            .of(Some(self.choice.totals.rows))
    }

    /// Fails at the first damaged part.
    pub(super) async fn verify(&self) -> anyhow::Result<()> {
        if self.choice.partition.is_some() {
            // Counting its rows has verified them.
            return Ok(());
        }
        let checks = stream::iter(&self.parts)
            .map(|part| self.catalog.verify(self.choice.folder, part, &self.limiter));
        let (mut checks, mut progress) = (checks.buffer_unordered(self.parallel), self.progress("verified"));
        while let Some(count) = checks.next().await {
            progress.advance(count?, None);
        }
        Ok(())
    }
}

/// Divides `rows` into the batches of one request each.
pub(super) fn batches(rows: &[Row]) -> impl Iterator<Item = &[Row]> {
    let (mut count, mut bytes) = (0, 0);
    rows.split_inclusive(move |row| {
        (count, bytes) = (count + 1, bytes + bytes_of(std::slice::from_ref(row)));
        let is_full = count == BATCH_ROWS || bytes >= BATCH_BYTES;
        if is_full {
            (count, bytes) = (0, 0);
        }
        is_full
    })
}

pub(super) fn bytes_of(rows: &[Row]) -> u64 {
    rows.iter().map(|row| (row.key.len() + row.value.len()) as u64).sum()
}
