//! Checks the files of backups with the code that a restore reads them with. Unlike a restore, it continues after damage.

use anyhow::{anyhow, ensure};
use futures::{StreamExt, stream};
use ruvector_cluster_protocol::wire::CollectionRecord;

use crate::UsageError;
use crate::catalog::{Catalog, Filter, complete_in};
use crate::folder::{Folder, Form};
use crate::manifest::{Saved, Totals};
use crate::pace::LoadLimits;
use crate::progress::{Progress, counted, print_line};
use crate::store::StoreError;

/// The store has retried each of these failures. After so many in a row, the cause is the store and not a file.
const MAX_STORE_FAILURES: u32 = 3;

#[derive(Default)]
pub(super) struct Report {
    pub(super) backups: u64,
    pub(super) rows: u64,
    /// Each was printed when it was found.
    pub(super) problems: u64,
}

struct Verifier<'a> {
    catalog: &'a Catalog,
    pace: LoadLimits,
    noun: &'static str,
    report: Report,
    store_failures: u32,
}

/// Verifies the collections with these `names`, or without any, all collections and the snapshots.
pub(super) async fn verify(
    catalog: &Catalog,
    filter: &Filter,
    names: &[String],
    pace: LoadLimits,
    noun: &'static str,
) -> anyhow::Result<Report> {
    let folders = catalog.matching(filter)?;
    for name in names {
        let exists =
            folders.iter().flat_map(|folder| &folder.header.collections).any(|record| record.has_name(name));
        ensure!(
            exists || folders.is_empty(),
            UsageError(format!("it has no collection {name}: `backups list` shows what it has"))
        );
    }
    let mut verifier = Verifier { catalog, pace, noun, report: Report::default(), store_failures: 0 };
    if filter.backup.is_none() {
        catalog.errors.iter().for_each(|error| verifier.problem(error));
    }
    let is_selected =
        |record: &&CollectionRecord| names.is_empty() || names.iter().any(|name| record.has_name(name));
    for folder in &folders {
        verifier.report.backups += 1;
        let history = catalog.up_to(folder);
        let newest = folders.iter().rfind(|other| other.header.cluster_id == folder.header.cluster_id);
        let is_newest = newest.is_some_and(|newest| newest.prefix == folder.prefix);
        for record in folder.header.collections.iter().filter(is_selected) {
            // A restore takes a collection from an earlier backup if this one did not complete it.
            let used = history.iter().rev().find_map(|&other| Some((other, complete_in(other, record)?)));
            // An older header doesn't say what its run skipped, so only the loss of all collections is certain.
            let is_empty = || folder.entries.iter().all(|entry| entry.totals.is_none());
            let is_lacking = complete_in(folder, record).is_none()
                && folder.header.meant_to_save(record.id).unwrap_or_else(is_empty);
            if let Some((_, error)) = folder.damaged.iter().find(|(id, _)| *id == record.id) {
                verifier.problem(error);
            } else if is_lacking && filter.backup.is_some() {
                let label = label(folder, record);
                verifier.problem(&anyhow!("the backup of {label} is incomplete, or its files were removed"));
            } else if let Some((other, (saved, totals))) = used
                && (other.prefix == folder.prefix || filter.backup.is_some())
            {
                verifier.verify_collection(other, saved, totals).await?;
            } else if is_newest && used.is_none() {
                verifier.problem(&anyhow!("the backup of {} is incomplete", label(folder, record)));
            } else if (is_newest && is_lacking)
                || folder.entries.iter().any(|entry| entry.saved.collection.id == record.id)
            {
                print_line(&format!(
                    "warning: the backup of {} is incomplete, and was not verified",
                    label(folder, record)
                ));
            }
        }
        if folder.has_snapshot && names.is_empty() {
            verifier.record(folder.snapshot(&catalog.store).await)?;
        }
    }
    Ok(verifier.report)
}

impl Verifier<'_> {
    async fn verify_collection(
        &mut self,
        folder: &Folder,
        saved: &Saved,
        totals: Totals,
    ) -> anyhow::Result<()> {
        let (catalog, limiter, label) = (self.catalog, self.pace.limiter(), label(folder, &saved.collection));
        let Some(parts) = self.record(catalog.parts(folder, saved, &limiter).await)? else { return Ok(()) };
        let mut progress =
            Progress::start(&format!("{label}: verified")).counting(self.noun).of(Some(totals.rows));
        let mut checks = stream::iter(&parts)
            .map(|part| catalog.verify(folder, part, &limiter))
            .buffered(self.pace.parallel);
        while let Some(result) = checks.next().await {
            progress.advance(self.record(result)?.unwrap_or_default(), None);
        }
        self.report.rows += totals.rows;
        if totals.lost > 0 {
            let lost = counted(totals.lost, &format!("lost {}", self.noun));
            print_line(&format!("warning: the backup of {label} lacks {lost}"));
        }
        Ok(())
    }

    /// Reports the error of a read as a problem. Fails only if the store keeps failing.
    fn record<T>(&mut self, result: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
        let has_store_failed = result.as_ref().is_err_and(|error| error.is::<StoreError>());
        self.store_failures = if has_store_failed { self.store_failures + 1 } else { 0 };
        if self.store_failures == MAX_STORE_FAILURES {
            return result.map(Some);
        }
        Ok(result.inspect_err(|error| self.problem(error)).ok())
    }

    fn problem(&mut self, error: &anyhow::Error) {
        self.report.problems += 1;
        print_line(&format!("{error:#}"));
    }
}

fn label(folder: &Folder, record: &CollectionRecord) -> String {
    if folder.form == Form::Series {
        format!("{} in {}", record.name, folder.header.id)
    } else {
        record.name.clone()
    }
}
