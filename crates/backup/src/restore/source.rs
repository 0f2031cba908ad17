//! Reads the backup that was chosen for one collection, and divides its rows into requests.

use futures::{StreamExt, stream};

use super::list::Origin;
use super::select::Choice;
use crate::catalog::{Catalog, Part};
use crate::kind::Row;
use crate::pace::{Limiter, Pace};
use crate::progress::Progress;

/// A tenth of a node's limit, so that a request finishes well within the node's deadline of 10 s.
pub(super) const BATCH_ROWS: usize = 1_000;
/// A batch ends with the row that takes it to this size. 1,000 vectors of 384 dimensions fit.
const BATCH_BYTES: u64 = 2 << 20;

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
        pace: Pace,
        noun: &'static str,
    ) -> anyhow::Result<Self> {
        let limiter = pace.limiter();
        let parts = catalog.parts(choice.folder, choice.saved, &limiter).await?;
        Ok(Self { catalog, choice, parts, parallel: pace.parallel, limiter, noun })
    }

    pub(super) fn origin(&self) -> Origin {
        Origin { backup: self.choice.folder.header.id.clone(), token: self.choice.saved.token.clone() }
    }

    pub(super) async fn rows(&self, part: &Part) -> anyhow::Result<Vec<Row>> {
        self.catalog.rows(self.choice.folder, part).await
    }

    /// Starts the reports of a pass over all rows.
    pub(super) fn progress(&self, verb: &str) -> Progress {
        Progress::start(&format!("{}: {verb}", self.choice.name))
            .counting(self.noun)
            .of(Some(self.choice.totals.rows))
    }

    /// Fails at the first damaged part.
    pub(super) async fn verify(&self) -> anyhow::Result<()> {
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
