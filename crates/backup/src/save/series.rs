//! Runs `backup --keep`: the target has a folder for each backup.
//!
//! A run resumes each collection whose newest backup is unfinished, and saves the others into a new folder. It neither counts
//! nor deletes the backups of other clusters, or those whose manifests it can't read.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;

use anyhow::{Context, ensure};
use ruvector_cluster_protocol::wire::{CollectionRecord, Time};

use super::removal::{remove_collection, remove_if_empty};
use super::retention::{Standing, State, far_larger, plan_removal};
use super::run::Run;
use super::snapshot;
use crate::folder::{Entry, Folder, Form, Scan};
use crate::manifest::{Header, RUN, Totals, content_name, encode};
use crate::progress::{counted, print_line};
use crate::store::Store;

/// A run that only resumes adds a folder if the newest is older than this, so a broken collection never ages the snapshot.
const MAX_SNAPSHOT_AGE_MS: u64 = 3_600_000;

/// The backups of one cluster in a target.
pub(super) struct Series {
    store: Store,
    /// Oldest first.
    folders: Vec<Folder>,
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
    scan: Scan,
    header: Header,
    keep: NonZeroUsize,
    skip_recent_ms: Option<u64>,
) -> anyhow::Result<()> {
    let mut series = Series::open(run.store.clone(), scan, &header.cluster_id)?;
    // This comes first, since the leftovers may be what has filled the disk. A failure must not prevent the backup.
    let mut pruned = series.remove_leftovers(|record| run.exists(record)).await;
    let records = run.in_order(&header.collections);
    let steps: Vec<Step> =
        records.iter().map(|record| series.step(record, header.began_at, skip_recent_ms)).collect();
    let is_idle = !steps.is_empty() && steps.iter().all(|step| matches!(step, Step::Skip(..)));
    let is_due =
        series.folders.last().is_none_or(|newest| age_ms(newest, header.began_at) > MAX_SNAPSHOT_AGE_MS);
    let caveat = series.describe_resumed(&steps);
    if steps.is_empty() || steps.contains(&Step::Start) || (is_due && !is_idle) {
        let folder = Folder::new(format!("{}/", header.id), header, Form::Series);
        write_header(&run.store, &folder).await?;
        series.folders.push(folder);
    }
    let newest = series.folders.len() - 1;
    snapshot::save(&run.cluster.control, &run.store, &mut series.folders[newest]).await?;
    for (record, step) in records.iter().zip(steps) {
        let folder = match step {
            Step::Start => &mut series.folders[newest],
            Step::Resume(position) => &mut series.folders[position],
            Step::Skip(began_at, totals) => {
                print_line(&format!("{}: skipped, since its last backup began at {began_at}", record.name));
                run.report(record, began_at, totals).await;
                continue;
            }
        };
        let is_complete = run.save(folder, record).await?;
        // In a bucket, a concurrent run may have removed the folder while that was still empty.
        write_header(&run.store, folder).await?;
        if is_complete && pruned.is_ok() {
            pruned = series.prune(record, Standing::Saved { keep }).await;
        }
    }
    let pruned = pruned.and(series.remove_empty_folders().await).context("cannot remove old backups");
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
        let Scan { mut folders, errors, is_format_1 } = scan;
        ensure!(
            !is_format_1 && folders.iter().all(|folder| !folder.prefix.is_empty()),
            "it is a single backup: choose a new directory for the series, or omit --keep"
        );
        folders.retain(|folder| folder.form == Form::Series && folder.header.cluster_id == cluster_id);
        for error in folders.iter().flat_map(|folder| &folder.damaged).map(|(_, error)| error).chain(&errors)
        {
            print_line(&format!("warning: --keep ignores a backup: {error:#}"));
        }
        Ok(Self { store, folders })
    }

    /// Returns a collection's backups with the positions of their folders, oldest first.
    fn backups_of(&self, record: &CollectionRecord) -> Vec<(usize, Entry)> {
        let is_same = |other: &CollectionRecord| (other.id, other.created) == (record.id, record.created);
        let entry =
            |folder: &Folder| folder.entries.iter().find(|entry| is_same(&entry.saved.collection)).cloned();
        self.folders
            .iter()
            .enumerate()
            .filter_map(|(position, folder)| Some((position, entry(folder)?)))
            .collect()
    }

    pub(super) fn step(&self, record: &CollectionRecord, now: Time, skip_recent_ms: Option<u64>) -> Step {
        let Some((position, newest)) = self.backups_of(record).pop() else { return Step::Start };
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
        let describe =
            |time| format!("; what was resumed is as of {time}: run the command again for later writes");
        steps.iter().filter_map(began_at).min().map(describe).unwrap_or_default()
    }

    /// No new backup ever displaces those of a dropped collection, so the user has to know of them.
    fn note_dropped(&self, exists: impl Fn(&CollectionRecord) -> bool) {
        let entries = self.folders.iter().flat_map(|folder| &folder.entries);
        let dropped = entries.filter(|entry| !exists(&entry.saved.collection));
        let sizes: Vec<u64> = dropped.filter_map(|entry| Some(entry.totals?.bytes)).collect();
        if !sizes.is_empty() {
            print_line(&format!(
                "note: --keep never removes the backups of dropped collections ({}, {:.1} MB): see `backups list`",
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
        let records: BTreeMap<_, _> = records.map(|record| ((record.id, record.created), record)).collect();
        for record in records.values() {
            self.prune(record, if exists(record) { Standing::Present } else { Standing::Gone }).await?;
        }
        self.remove_empty_folders().await
    }

    pub(super) async fn prune(
        &mut self,
        record: &CollectionRecord,
        standing: Standing,
    ) -> anyhow::Result<()> {
        let backups = self.backups_of(record);
        let states: Vec<State> = backups.iter().map(|(_, entry)| State::of(entry.totals)).collect();
        let rows: Vec<u64> = backups.iter().map(|(_, entry)| entry.totals.unwrap_or_default().rows).collect();
        let mut expired = plan_removal(&states, standing);
        if let Some(spared) = far_larger(&rows, &expired) {
            expired.retain(|at| *at != spared);
            let (name, id) = (&record.name, &self.folders[backups[spared].0].header.id);
            print_line(&format!(
                "warning: --keep spares the backup {id} of {name}, which is far larger than the newer ones: if data is missing, \
                 restore it with `--backup {id}`"
            ));
        }
        for (position, Entry { saved, totals }) in expired.into_iter().map(|at| &backups[at]) {
            let folder = &mut self.folders[*position];
            // In a bucket, a concurrent run may have completed it since the scan.
            if totals.is_none() && self.store.size(&folder.path(&content_name(record.id))).await?.is_some() {
                continue;
            }
            remove_collection(&self.store, folder, saved).await?;
            folder.entries.retain(|entry| entry.saved.collection.id != record.id);
            let what = if totals.is_some() { "backup" } else { "unfinished backup" };
            print_line(&format!("{}: removed the {what} {}", record.name, folder.header.id));
        }
        Ok(())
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
                remove_if_empty(&self.store, &self.folders.remove(position)).await?;
            }
        }
        Ok(())
    }
}
