//! Runs `backup` on a series: the target has a folder for each backup. Without `--keep`, no backup is removed.
//!
//! A run resumes each collection whose newest backup is unfinished, and saves the others into a new folder. It neither counts
//! nor deletes the backups of other clusters, or those whose manifests it can't read.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use ruvector_cluster_protocol::wire::{CollectionRecord, Time};

use super::removal::{leave_out, remove_collection, remove_if_empty};
use super::run::{Outcome, Run};
use super::{snapshot, warnings};
use crate::catalog::history::{backups_of, gained_aliases, has_same_names, share_a_name};
use crate::catalog::identity;
use crate::catalog::retention::{Limits, Standing, before_losses, plan_removal};
use crate::folder::{Entry, Folder, Form, Scan};
use crate::manifest::{Header, RUN, Totals, content_name, encode};
use crate::progress::{counted, print_line};
use crate::store::{Store, StoreError};

/// A run that only resumes adds a folder if the newest is older than this, so a broken collection never ages the snapshot.
const MAX_SNAPSHOT_AGE_MS: u64 = 3_600_000;

/// The backups of one cluster in a target.
pub(super) struct Series {
    store: Store,
    /// Oldest first.
    folders: Vec<Folder>,
    limits: Limits,
    /// The ids of the backups whose headers can't be read.
    unreadable: Vec<String>,
    /// The first delete that the store has refused. It concerns only that backup, so the others are still removed.
    refusal: Option<StoreError>,
}

/// What a run does about a collection.
#[derive(Debug, PartialEq)]
pub(super) enum Step {
    Start,
    /// Has the position of the folder.
    Resume(usize),
    /// Describes the backup that is recent enough.
    Skip(Time, Totals),
}

pub(super) async fn back_up(
    mut run: Run,
    mut series: Series,
    header: Header,
    skip_recent_ms: Option<u64>,
) -> anyhow::Result<()> {
    let keep = header.keep;
    // This comes first, since the leftovers may be what has filled the disk. A failure must not prevent the backup.
    let mut pruned =
        if keep.is_some() { series.remove_leftovers(|record| run.exists(record)).await } else { Ok(()) };
    let records = run.in_order(&header.collections);
    let steps: Vec<Step> =
        records.iter().map(|record| series.step(record, header.began_at, skip_recent_ms)).collect();
    let is_idle = !steps.is_empty() && steps.iter().all(|step| matches!(step, Step::Skip(..)));
    let is_due =
        series.folders.last().is_none_or(|newest| age_ms(newest, header.began_at) > MAX_SNAPSHOT_AGE_MS);
    let caveat = series.describe_resumed(&steps);
    if steps.is_empty() || steps.contains(&Step::Start) || (is_due && !is_idle) || !series.has_listed(&header)
    {
        let reused = records.iter().zip(&steps).filter(|(_, step)| **step != Step::Start);
        let reused = Some(reused.map(|(record, _)| record.id).collect());
        let before_losses = before_losses(&series.history(), &series.unreadable);
        let header = Header { reused, before_losses, ..header.clone() };
        let folder = Folder::new(format!("{}/", header.id), header, Form::Series);
        write_header(&run.store, &folder).await?;
        series.folders.push(folder);
    }
    let newest = series.folders.len() - 1;
    snapshot::save(&run.cluster, &run.store, &mut series.folders[newest]).await?;
    for (record, step) in records.iter().zip(steps) {
        let position = match step {
            Step::Start => newest,
            Step::Resume(position) => position,
            Step::Skip(began_at, totals) => {
                print_line(&format!("{}: skipped, since its last backup began at {began_at}", record.name));
                run.report(record, began_at, totals).await;
                continue;
            }
        };
        let outcome = run.save(&mut series.folders[position], record).await?;
        // In a bucket, a concurrent run may have removed the folder while that was still empty.
        write_header(&run.store, &series.folders[position]).await?;
        if outcome == Outcome::Complete
            && let Some(warning) = warnings::of_loss(&series.history(), position, record)
        {
            print_line(&format!("warning: {warning}"));
        }
        match (outcome, keep) {
            // A restore goes by the newest header.
            (Outcome::LeftOut, _) if position != newest => {
                leave_out(&run.store, &mut series.folders[newest], record.id).await?;
            }
            (Outcome::Complete, Some(keep)) if pruned.is_ok() => {
                pruned = series.prune(record, Standing::Saved { keep }).await;
            }
            _ => {}
        }
    }
    if keep.is_some() && pruned.is_ok() {
        pruned = series.remove_the_rest(&run, &header).await;
    }
    let pruned = pruned.context("cannot remove old backups");
    series.note_dropped(|record| run.exists(record));
    let summary = run.summary();
    if let (Err(_), Err(error)) = (&summary, &pruned) {
        print_line(&format!("error: {error:#}"));
    }
    let summary = if is_idle { "each collection has a recent one".to_owned() } else { summary? };
    print_line(&format!("the backup in {} is complete: {summary}{caveat}", run.store));
    pruned
}

/// If the clock has gone back, the age is unknown, and the folder counts as old.
fn age_ms(folder: &Folder, now: Time) -> u64 {
    u64::try_from((now - folder.header.began_at).num_milliseconds()).unwrap_or(u64::MAX)
}

/// Writes a folder's header, unless it has one.
async fn write_header(store: &Store, folder: &Folder) -> anyhow::Result<()> {
    if store.size(&folder.path(RUN)).await?.is_none() {
        store.put(&folder.path(RUN), encode(&folder.header)?).await?;
    }
    Ok(())
}

impl Series {
    pub(super) fn open(store: Store, scan: Scan, cluster_id: &str) -> anyhow::Result<Self> {
        let Scan { mut folders, errors, unreadable, is_format_1 } = scan;
        ensure!(
            !is_format_1 && folders.iter().all(|folder| !folder.prefix.is_empty()),
            "it is a single backup: choose a new directory for the series, or omit --keep"
        );
        folders.retain(|folder| folder.form == Form::Series && folder.header.cluster_id == cluster_id);
        for error in folders.iter().flat_map(|folder| &folder.damaged).map(|(_, error)| error).chain(&errors)
        {
            print_line(&format!("warning: this run ignores a backup: {error:#}"));
        }
        Ok(Self { store, folders, limits: Limits::default(), unreadable, refusal: None })
    }

    pub(super) fn with(self, limits: Limits) -> Self {
        Self { limits, ..self }
    }

    fn history(&self) -> Vec<&Folder> {
        self.folders.iter().collect()
    }

    /// Whether the last run with the same `--collection` options has listed the same collections, with the same aliases.
    fn has_listed(&self, header: &Header) -> bool {
        let last = self.folders.iter().rfind(|folder| folder.header.requested == header.requested);
        last.map(|last| &last.header.collections).is_some_and(|listed| {
            listed.len() == header.collections.len()
                && listed.iter().zip(&header.collections).all(|(old, new)| has_same_names(old, new))
        })
    }

    pub(super) fn step(&self, record: &CollectionRecord, now: Time, skip_recent_ms: Option<u64>) -> Step {
        let newest = backups_of(&self.history(), record).pop();
        let Some((position, newest)) = newest.filter(|(_, entry)| gained_aliases(record, entry).is_empty())
        else {
            return Step::Start;
        };
        let Some(totals) = newest.totals else { return Step::Resume(position) };
        let folder = &self.folders[position];
        let is_recent = age_ms(folder, now) < skip_recent_ms.unwrap_or(0);
        if is_recent { Step::Skip(folder.header.began_at, totals) } else { Step::Start }
    }

    /// Returns the end of the summary, which warns that a resumed backup may lack recent writes.
    fn describe_resumed(&self, steps: &[Step]) -> String {
        let began_at = |step: &Step| match step {
            Step::Resume(position) => Some(self.folders[*position].header.began_at),
            Step::Start | Step::Skip(..) => None,
        };
        let describe = |time| {
            format!(
                "; what was resumed began at {time}, and may lack later writes: run the command again for those"
            )
        };
        steps.iter().filter_map(began_at).min().map(describe).unwrap_or_default()
    }

    /// No new backup ever displaces those of a dropped collection, so the user has to know of them.
    fn note_dropped(&self, exists: impl Fn(&CollectionRecord) -> bool) {
        let entries = self.folders.iter().flat_map(|folder| &folder.entries);
        let dropped = entries.filter(|entry| !exists(&entry.saved.collection));
        let sizes: Vec<u64> = dropped.filter_map(|entry| Some(entry.totals?.bytes)).collect();
        if !sizes.is_empty() && self.limits.purged_ms.is_none() {
            print_line(&format!(
                "note: the backups of dropped collections stay ({}, {:.1} MB): see `backups list`, and --keep-purged",
                counted(sizes.len() as u64, "backup"),
                sizes.iter().sum::<u64>() as f64 / 1e6
            ));
        }
    }

    /// Removes the unfinished backups that no run will resume. `exists` says whether the cluster has a collection.
    pub(super) async fn remove_leftovers(
        &mut self,
        exists: impl Fn(&CollectionRecord) -> bool,
    ) -> anyhow::Result<()> {
        let unfinished =
            self.folders.iter().flat_map(|folder| &folder.entries).filter(|entry| entry.totals.is_none());
        let records = unfinished.map(|entry| entry.saved.collection.clone());
        let records: BTreeMap<_, _> = records.map(|record| (identity(&record), record)).collect();
        for record in records.values() {
            self.prune(record, if exists(record) { Standing::Present } else { Standing::Gone }).await?;
        }
        self.remove_empty_folders().await
    }

    /// Ends a run. With `--collection`, `--keep-purged` applies only to the predecessors of those collections.
    async fn remove_the_rest(&mut self, run: &Run, header: &Header) -> anyhow::Result<()> {
        let is_covered = |record: &&CollectionRecord| {
            self.limits.purged_ms.is_some()
                && matches!(run.standing(record), Standing::Purged)
                && (header.requested.is_empty()
                    || header.collections.iter().any(|new| share_a_name(record, new)))
        };
        let saved =
            self.folders.iter().flat_map(|folder| &folder.entries).map(|entry| &entry.saved.collection);
        let purged: BTreeMap<_, _> =
            saved.filter(is_covered).map(|record| (identity(record), record.clone())).collect();
        for record in purged.values() {
            self.prune(record, Standing::Purged).await?;
        }
        self.finish_removal().await
    }

    /// Fails if the store has refused a delete.
    pub(super) async fn finish_removal(&mut self) -> anyhow::Result<()> {
        self.remove_empty_folders().await?;
        self.refusal.take().map_or(Ok(()), |refusal| Err(refusal.into()))
    }

    pub(super) async fn prune(
        &mut self,
        record: &CollectionRecord,
        standing: Standing,
    ) -> anyhow::Result<()> {
        let history = self.history();
        let removal = plan_removal(&history, record, standing, &self.limits);
        for warning in warnings::of_removal(&history, record, standing, &self.limits, &removal) {
            print_line(&format!("warning: {warning}"));
        }
        let name = &record.name;
        for position in removal.removed {
            let folder = &self.folders[position];
            let Some(at) = folder.entries.iter().position(|entry| entry.saved.collection.id == record.id)
            else {
                continue;
            };
            let Entry { saved, totals } = &folder.entries[at];
            // In a bucket, a concurrent run may have completed it since the scan.
            if totals.is_none() && self.store.size(&folder.path(&content_name(record.id))).await?.is_some() {
                continue;
            }
            let what = if totals.is_some() { "backup" } else { "unfinished backup" };
            let line = format!("{name}: removed the {what} {}", folder.header.id);
            let result = remove_collection(&self.store, folder, saved).await;
            if self.is_removed(result)? {
                self.folders[position].entries.remove(at);
                print_line(&line);
            }
        }
        Ok(())
    }

    /// Records a refusal, and fails for any other error.
    fn is_removed(&mut self, result: Result<(), StoreError>) -> Result<bool, StoreError> {
        match result {
            Err(error) if error.is_refusal() => {
                self.refusal.get_or_insert(error);
                Ok(false)
            }
            other => other.map(|()| true),
        }
    }

    /// Spares the newest folder, the newest snapshot, and the newest list of all collections, which a restore goes by.
    pub(super) async fn remove_empty_folders(&mut self) -> anyhow::Result<()> {
        let newest = |test: fn(&Folder) -> bool| self.folders.iter().rposition(test);
        let spared = [
            newest(|_| true),
            newest(|folder| folder.has_snapshot),
            newest(|folder| folder.header.requested.is_empty()),
        ];
        for position in (0..self.folders.len()).rev().filter(|position| !spared.contains(&Some(*position))) {
            if self.folders[position].entries.is_empty() {
                let result = remove_if_empty(&self.store, &self.folders.remove(position)).await;
                self.is_removed(result)?;
            }
        }
        Ok(())
    }
}
