//! Keeps a restore from taking a backup of its own unfinished work for the whole collection.
//!
//! A scheduled backup may save a half-restored collection, and is then the newest. It looks like one made after ordinary deletes.
//! So a plain restore records its [`Goal`] in the work directory until it ends. Another machine lacks that record, and can tell
//! only by a large loss, or by a collection that was created again and never reached the size of its predecessor.
//!
//! Each refusal names the backups to choose from, and `--backup` overrides it.

use std::fs;
use std::path::PathBuf;

use anyhow::{bail, ensure};
use ruvector_cluster_protocol::ids::CollectionId;
use serde::{Deserialize, Serialize};

use super::Options;
use super::list::{create_private, directory_of, sync};
use crate::catalog::identity;
use crate::catalog::losses::Backup;
use crate::catalog::select::Choice;
use crate::cluster::Cluster;
use crate::progress::print_line;

/// What a restore makes of a collection, or of one partition.
#[derive(Serialize, Deserialize)]
struct Goal {
    backup: String,
    rows: u64,
    aliases: Vec<String>,
}

/// The file with the goal of an unfinished restore into one collection.
pub(super) struct Record(PathBuf);

impl Goal {
    /// Whether `backup` has fewer rows, or as many without an alias that the command would have to create.
    fn is_missed_by(&self, backup: &Backup<'_>, cluster: &Cluster, options: &Options) -> bool {
        let restores_aliases = options.new_name.is_none() && options.partition.is_none() && !options.missing;
        let is_absent = |alias: &String| !backup.record.has_name(alias) && cluster.find(alias).is_none();
        let lacks_alias = restores_aliases && self.aliases.iter().any(is_absent);
        backup.rows < self.rows || (backup.rows == self.rows && lacks_alias)
    }
}

impl Record {
    pub(super) fn of(cluster_id: &str, id: CollectionId, choice: &Choice<'_>, options: &Options) -> Self {
        let directory = directory_of(options.work_dir.as_deref(), cluster_id, id, choice.partition.as_ref());
        Self(directory.with_extension("json"))
    }

    /// A failure is only a warning, since a plain restore must work without a writable disk.
    pub(super) fn write(&self, choice: &Choice<'_>) {
        let backup = choice.folder.header.id.clone();
        let goal = Goal { backup, rows: choice.totals.rows, aliases: choice.aliases.clone() };
        if let Err(error) = self.try_write(&goal) {
            print_line(&format!(
                "warning: cannot write {} ({error:#}): if the restore is interrupted, resume it with `--backup {}`",
                self.0.display(),
                goal.backup
            ));
        }
    }

    fn try_write(&self, goal: &Goal) -> anyhow::Result<()> {
        self.0.parent().map_or(Ok(()), create_private)?;
        let unnamed = self.0.with_extension("tmp");
        fs::write(&unnamed, serde_json::to_vec(goal)?)?;
        sync(&unnamed)?;
        fs::rename(&unnamed, &self.0)?;
        // The user's directory may be new.
        Ok(self.0.ancestors().skip(1).take(2).try_for_each(sync)?)
    }

    fn read(&self) -> Option<Goal> {
        let text = fs::read(&self.0).ok()?;
        // Another user may have supplied the directory.
        create_private(self.0.parent()?).ok()?;
        serde_json::from_slice(&text).ok()
    }

    /// A record that stays can only cause a refusal, which `--backup` overrides.
    pub(super) fn remove(&self) {
        fs::remove_file(&self.0).ok();
    }
}

/// Fails if the chosen backup is of a collection that this machine was restoring, and falls short of that restore's goal.
pub(super) fn check_record(cluster: &Cluster, choice: &Choice<'_>, options: &Options) -> anyhow::Result<()> {
    let chosen = choice.backup();
    let record = Record::of(&chosen.folder.header.cluster_id, chosen.record.id, choice, options);
    if options.filter.backup.is_none()
        && let Some(goal) = record.read()
        && goal.is_missed_by(&chosen, cluster, options)
    {
        bail!(
            "a restore of {} from the backup {earlier} is unfinished, and the newest backup has only a part of it: resume it \
             with `--backup {earlier}`, or accept the part with `--backup {}`",
            chosen.record.name,
            chosen.id(),
            earlier = goal.backup
        );
    }
    Ok(())
}

/// Fails if a collection that equals its own newest backup may still be incomplete.
pub(super) fn check_unchanged(
    cluster: &Cluster,
    choice: &Choice<'_>,
    options: &Options,
) -> anyhow::Result<()> {
    let mut fuller = Vec::from_iter(choice.peaks().iter().map(Backup::id));
    let chosen = choice.backup();
    let is_own = |backup: &&Backup<'_>| identity(backup.record) == identity(chosen.record);
    let predecessor =
        choice.earlier.iter().rfind(|backup| backup.record.name == chosen.record.name && !is_own(backup));
    if let Some(last) = predecessor.filter(|last| !fuller.contains(&last.id())) {
        let goal =
            Goal { backup: last.id().to_owned(), rows: last.rows, aliases: last.record.aliases.clone() };
        let mut own = choice.earlier.iter().filter(is_own).chain([&chosen]);
        if own.all(|backup| goal.is_missed_by(backup, cluster, options)) {
            fuller.push(last.id());
        }
    }
    ensure!(
        fuller.is_empty(),
        "{} lacks nothing of its newest backup, but that has less than an earlier one, and may have been made after a loss or \
         during an unfinished restore: choose with `--backup {}` or `--backup {}`",
        choice.name,
        fuller.join("`, `--backup "),
        chosen.id()
    );
    Ok(())
}
