//! Runs `backup` on a series: the target has a folder for each backup. Without `--keep`, no backup is removed.
//!
//! A run saves each collection into a new folder. If the collection's newest backup is unfinished, the run first finishes that, so
//! that repeated interruptions still lead to complete backups. It neither counts nor deletes the backups of other clusters, those
//! that were made without `--keep`, or those whose manifests it can't read.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;

use anyhow::{Context, ensure};
use ruvector_cluster_protocol::wire::{CollectionRecord, Time};

use super::removal::{leave_out, remove_collection, remove_if_empty};
use super::run::{Outcome, Run};
use super::{Reuse, snapshot, warnings};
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
    /// Any other failure to remove a backup. It ends the removals, but must not prevent new backups.
    failure: Option<anyhow::Error>,
    /// Whether a deferred collection was left out.
    has_postponed: bool,
}

type Task = (CollectionRecord, Step);

/// What a run does about a collection.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Step {
    Start,
    /// Like `Start`, but after all other steps, and only if nothing has failed.
    Defer,
    /// Finishes the backup in the folder at this position, and then starts a new one.
    Renew(usize),
    /// Only finishes the backup in the folder at this position.
    Resume(usize),
    /// Describes the backup that is recent enough.
    Skip(Time, Totals),
}

impl Step {
    fn starts_backup(self) -> bool {
        match self {
            Self::Start | Self::Defer | Self::Renew(_) => true,
            Self::Resume(_) | Self::Skip(..) => false,
        }
    }
}

pub(super) async fn back_up(
    mut run: Run,
    mut series: Series,
    header: Header,
    reuse: Reuse,
) -> anyhow::Result<()> {
    let keep = header.keep;
    // This comes first, since the leftovers may be what has filled the disk.
    if keep.is_some() {
        series.failure = series.remove_leftovers(|record| run.exists(record)).await.err();
    }
    let tasks = plan_tasks(&run, &mut series, &header, reuse).await;
    let is_idle = !tasks.is_empty() && tasks.iter().all(|(_, step)| matches!(step, Step::Skip(..)));
    let is_due =
        series.folders.last().is_none_or(|newest| age_ms(newest, header.began_at) > MAX_SNAPSHOT_AGE_MS);
    let starts_backup = tasks.is_empty() || tasks.iter().any(|(_, step)| step.starts_backup());
    let caveat = series.describe_resumed(&tasks);
    if starts_backup || (is_due && !is_idle) || !series.has_listed(&header) {
        series.add_folder(&header, &tasks).await?;
    }
    let newest = series.folders.len() - 1;
    snapshot::save(&run.cluster, &run.store, &mut series.folders[newest]).await?;
    for (record, step) in &tasks {
        series.carry_out(&mut run, record, *step, keep).await?;
    }
    if keep.is_some() && series.failure.is_none() {
        series.failure = series.remove_the_rest(&run, &header).await.err();
    }
    let pruned = series.failure.take().map_or(Ok(()), Err).context("cannot remove old backups");
    series.note_dropped(|record| run.exists(record));
    let summary = run.summary();
    if let (Err(_), Err(error)) = (&summary, &pruned) {
        print_line(&format!("error: {error:#}"));
    }
    let summary = if is_idle { "each collection has a recent one".to_owned() } else { summary? };
    if !series.has_postponed {
        print_line(&format!("the backup in {} is complete: {summary}{caveat}", run.store));
    }
    pruned
}

/// Returns each collection with its step, in the order in which they run.
async fn plan_tasks(run: &Run, series: &mut Series, header: &Header, reuse: Reuse) -> Vec<Task> {
    let mut tasks = Vec::new();
    for record in run.in_order(&header.collections) {
        let mut step = series.step(&record, header.began_at, reuse);
        // Whatever made the previous run fail must fail this one before it saves a deferred collection.
        if step == Step::Defer {
            series.apply_keep(&record, header.keep).await;
            if !run.can_begin(&record).await {
                step = Step::Start;
            }
        }
        tasks.push((record, step));
    }
    tasks.sort_by_key(|(_, step)| *step == Step::Defer);
    tasks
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
        Ok(Self {
            store,
            folders,
            limits: Limits::default(),
            unreadable,
            refusal: None,
            failure: None,
            has_postponed: false,
        })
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

    pub(super) fn step(&self, record: &CollectionRecord, now: Time, reuse: Reuse) -> Step {
        let newest = backups_of(&self.history(), record).pop();
        let Some((position, newest)) = newest.filter(|(_, entry)| gained_aliases(record, entry).is_empty())
        else {
            return Step::Start;
        };
        let folder = &self.folders[position];
        let is_within = |limit_ms: Option<u64>| age_ms(folder, now) < limit_ms.unwrap_or(0);
        match newest.totals {
            None if reuse.accepts_resumed || is_within(reuse.skip_recent_ms) => Step::Resume(position),
            None => Step::Renew(position),
            Some(totals) if is_within(reuse.skip_recent_ms) => Step::Skip(folder.header.began_at, totals),
            Some(_) if is_within(reuse.defer_recent_ms) => Step::Defer,
            Some(_) => Step::Start,
        }
    }

    async fn add_folder(&mut self, header: &Header, tasks: &[Task]) -> anyhow::Result<()> {
        let reused = tasks.iter().filter(|(_, step)| !step.starts_backup());
        let reused = Some(reused.map(|(record, _)| record.id).collect());
        let before_losses = before_losses(&self.history(), &self.unreadable);
        let header = Header { reused, before_losses, ..header.clone() };
        let folder = Folder::new(format!("{}/", header.id), header, Form::Series);
        write_header(&self.store, &folder).await?;
        self.folders.push(folder);
        Ok(())
    }

    async fn carry_out(
        &mut self,
        run: &mut Run,
        record: &CollectionRecord,
        step: Step,
        keep: Option<NonZeroUsize>,
    ) -> anyhow::Result<()> {
        let name = &record.name;
        let newest = self.folders.len() - 1;
        match step {
            Step::Defer if run.has_failed() || self.failure.is_some() || self.refusal.is_some() => {
                print_line(&format!("{name}: skipped, since it has a recent backup, and this run fails"));
                self.has_postponed = true;
            }
            Step::Start | Step::Defer => _ = self.save(run, record, newest, keep).await?,
            Step::Resume(position) => _ = self.save(run, record, position, keep).await?,
            Step::Renew(position) => {
                if self.save(run, record, position, keep).await? == Outcome::Complete {
                    print_line(&format!(
                        "{name}: the resumed backup lacks later writes, so a new one follows"
                    ));
                    self.save(run, record, newest, keep).await?;
                }
            }
            Step::Skip(began_at, totals) => {
                print_line(&format!("{name}: skipped, since its last backup began at {began_at}"));
                run.report(record, began_at, totals).await;
            }
        }
        Ok(())
    }

    /// Saves a collection into the folder at `position`, and then removes the backups that this displaces.
    async fn save(
        &mut self,
        run: &mut Run,
        record: &CollectionRecord,
        position: usize,
        keep: Option<NonZeroUsize>,
    ) -> anyhow::Result<Outcome> {
        let outcome = run.save(&mut self.folders[position], record).await?;
        // In a bucket, a concurrent run may have removed the folder while that was still empty.
        write_header(&self.store, &self.folders[position]).await?;
        let newest = self.folders.len() - 1;
        match outcome {
            Outcome::Complete => {
                if let Some(warning) = warnings::of_loss(&self.history(), position, record) {
                    print_line(&format!("warning: {warning}"));
                }
                self.apply_keep(record, keep).await;
            }
            // A restore goes by the newest header.
            Outcome::LeftOut if position != newest => {
                leave_out(&self.store, &mut self.folders[newest], record.id).await?;
            }
            Outcome::LeftOut | Outcome::Failed => {}
        }
        Ok(outcome)
    }

    /// Removes the older backups of a collection whose newest is complete.
    async fn apply_keep(&mut self, record: &CollectionRecord, keep: Option<NonZeroUsize>) {
        if let Some(keep) = keep
            && self.failure.is_none()
        {
            self.failure = self.prune(record, Standing::Saved { keep }).await.err();
        }
    }

    /// Returns the end of the summary, which warns that a resumed backup may lack recent writes.
    fn describe_resumed(&self, tasks: &[Task]) -> String {
        let began_at = |(_, step): &Task| match step {
            Step::Resume(position) => Some(self.folders[*position].header.began_at),
            Step::Start | Step::Defer | Step::Renew(_) | Step::Skip(..) => None,
        };
        let describe = |time| {
            format!(
                "; what was resumed began at {time}, and may lack later writes: run the command again for those"
            )
        };
        tasks.iter().filter_map(began_at).min().map(describe).unwrap_or_default()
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
            let Folder { header, entries, .. } = &self.folders[position];
            // Without collections, the snapshot is the whole backup.
            let is_manual = header.keep.is_none() && header.collections.is_empty();
            if entries.is_empty() && !is_manual {
                let result = remove_if_empty(&self.store, &self.folders.remove(position)).await;
                self.is_removed(result)?;
            }
        }
        Ok(())
    }
}
