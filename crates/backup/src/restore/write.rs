//! Writes the missing rows of one collection, several parts at once.

use std::cell::RefCell;
use std::collections::BTreeMap;

use anyhow::Context;
use futures::{StreamExt, TryStreamExt, stream};
use ruvector_cluster_server::raw::{Key, MissingRow, RowState, digest_of};

use super::destination::{Destination, is_invalid};
use super::list::{List, Marks, Missing};
use super::source::{Source, batches, bytes_of};
use super::tally::Tally;
use crate::kind::Row;
use crate::progress::{Progress, print_line};

/// The requests in flight for each part. The nodes parse one while they replicate and sync the other.
const BATCHES_IN_FLIGHT: usize = 2;

struct Writer<'a, D> {
    source: &'a Source<'a>,
    destination: &'a D,
    marks: &'a Marks,
    tally: RefCell<Tally>,
    progress: RefCell<Progress>,
}

/// Writes the rows in `list`, or all rows without one, and prints a summary.
pub(super) async fn write_rows(
    source: &Source<'_>,
    destination: &impl Destination,
    list: Option<&mut List>,
) -> anyhow::Result<Tally> {
    let Some(list) = list else {
        let all = (0..source.parts.len()).map(|part| Ok(Missing { part, keys: None }));
        return Writer::new(source, destination, &Marks::default(), Tally::default()).write(all).await;
    };
    let tally = list.tally(source.parts.len())?;
    let (missing, marks) = list.read()?;
    Writer::new(source, destination, marks, tally).write(missing).await
}

impl<'a, D: Destination> Writer<'a, D> {
    fn new(source: &'a Source<'a>, destination: &'a D, marks: &'a Marks, tally: Tally) -> Self {
        let expected = source.choice.totals.rows.saturating_sub(tally.present + tally.unreadable);
        let progress = RefCell::new(source.progress("restored").of(Some(expected)));
        Self { source, destination, marks, tally: RefCell::new(tally), progress }
    }

    async fn write(self, missing: impl Iterator<Item = anyhow::Result<Missing>>) -> anyhow::Result<Tally> {
        stream::iter(missing)
            .try_for_each_concurrent(self.source.parallel, |missing| self.write_part(missing))
            .await?;
        let tally = self.tally.into_inner();
        self.progress.into_inner().finish(&tally.remarks(self.source.noun));
        Ok(tally)
    }

    async fn write_part(&self, missing: Missing) -> anyhow::Result<()> {
        let part =
            self.source.parts.get(missing.part).context("the list of missing rows is of another backup")?;
        let (mut rows, mut mark) = (self.source.rows(part).await?, self.marks.get(missing.part)?);
        rows.retain(|row| missing.contains(&row.key));
        let rest = rows.get(mark.handled as usize..).unwrap_or_default();
        // The bytes of `rest` count as they are sent, which spreads the writes over time.
        self.source.limiter.take(part.bytes().saturating_sub(bytes_of(rest))).await;
        // The results come in order, so a mark covers only rows whose requests have ended.
        let mut results = stream::iter(batches(rest))
            .map(|batch| self.write_valid(batch, &missing))
            .buffered(BATCHES_IN_FLIGHT);
        while let Some(tally) = results.try_next().await? {
            // A resume does not send a refused row again, but must still end with the advice to repeat the command.
            mark.handled += tally.restored + tally.changed + tally.unreadable + tally.refused;
            mark.unreadable += tally.unreadable + tally.refused;
            self.marks.set(missing.part, mark)?;
            *self.tally.borrow_mut() += tally;
            self.progress.borrow_mut().advance(tally.restored as usize, None);
        }
        Ok(())
    }

    /// One invalid row refuses a whole request. Such a request is halved until the row is alone, which is then reported.
    async fn write_valid(&self, batch: &[Row], missing: &Missing) -> anyhow::Result<Tally> {
        self.source.limiter.take(bytes_of(batch)).await;
        let (mut pending, mut tally) = (vec![batch], Tally::default());
        while let Some(rows) = pending.pop() {
            match (self.write_batch(rows, missing).await, rows) {
                (Ok(written), _) => tally += written,
                (Err(error), _) if !is_invalid(&error) => return Err(error),
                (Err(error), [Row { key, .. }]) => {
                    let (name, noun) = (&self.source.choice.name, self.source.noun);
                    print_line(&format!("warning: {name}: left out the {noun} {key:?}: {error}"));
                    tally.refused += 1;
                }
                (Err(_), _) => {
                    let (first, second) = rows.split_at(rows.len() / 2);
                    pending.extend([second, first]);
                }
            }
        }
        Ok(tally)
    }

    async fn write_batch(&self, batch: &[Row], missing: &Missing) -> anyhow::Result<Tally> {
        let conditional = |Row { key, value }: &Row| MissingRow {
            key: key.as_str().into(),
            value: value.clone(),
            lost_at: missing.lost_at(key),
        };
        let skipped = self.destination.write_missing(batch.iter().map(conditional).collect()).await?;
        let states =
            if skipped.is_empty() { Vec::new() } else { self.destination.states(skipped.clone()).await? };
        let skipped: BTreeMap<Key, RowState> = skipped.into_iter().zip(states).collect();
        let mut tally = Tally::default();
        for row in batch {
            let lost_at = missing.lost_at(&row.key);
            match skipped.get(row.key.as_str()) {
                Some(RowState::Unreadable) => tally.unreadable += 1,
                // Nobody has written it, so it was unreadable at the time, as it is after a failover.
                Some(RowState::Lost { stamp }) if Some(*stamp) == lost_at => tally.unreadable += 1,
                Some(RowState::Absent | RowState::Lost { .. }) => tally.changed += 1,
                Some(RowState::Present { digest }) if *digest != digest_of(&row.value) => tally.changed += 1,
                // A request that is sent again skips the rows that its first attempt wrote.
                Some(RowState::Present { .. }) | None => {
                    tally.restored += 1;
                    tally.replaced += u64::from(lost_at.is_some());
                }
            }
        }
        Ok(tally)
    }
}
