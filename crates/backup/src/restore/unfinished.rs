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
}

/// The file with the goal of an unfinished restore into one collection.
pub(super) struct Record(PathBuf);

impl Record {
    pub(super) fn of(cluster_id: &str, id: CollectionId, choice: &Choice<'_>, options: &Options) -> Self {
        let directory = directory_of(options.work_dir.as_deref(), cluster_id, id, choice.partition.as_ref());
        Self(directory.with_extension("json"))
    }

    /// A failure is only a warning, since a plain restore must work without a writable disk.
    pub(super) fn write(&self, choice: &Choice<'_>) {
        let goal = Goal { backup: choice.folder.header.id.clone() };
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

/// Fails if the chosen backup is of a collection that this machine was restoring from another. Counts can't show that it is
/// whole, since the application may have written other rows.
pub(super) fn check_record(choice: &Choice<'_>, options: &Options) -> anyhow::Result<()> {
    let chosen = choice.backup();
    let record = Record::of(&chosen.folder.header.cluster_id, chosen.record.id, choice, options);
    if options.filter.backup.is_none()
        && let Some(goal) = record.read()
        && goal.backup != chosen.id()
    {
        bail!(
            "a restore of {} from the backup {earlier} is unfinished, and the newest backup may have only a part of it: resume \
             it with `--backup {earlier}`, or accept the newest with `--backup {}`; if the restore was finished elsewhere, \
             delete {}",
            chosen.record.name,
            chosen.id(),
            record.0.display(),
            earlier = goal.backup
        );
    }
    Ok(())
}

/// Whether `backup` has fewer rows than `goal`, or as many without an alias that the command would have to create.
fn falls_short(backup: &Backup<'_>, goal: &Backup<'_>, cluster: &Cluster, options: &Options) -> bool {
    let restores_aliases = options.new_name.is_none() && options.partition.is_none() && !options.missing;
    let is_absent = |alias: &String| !backup.record.has_name(alias) && cluster.find(alias).is_none();
    let lacks_alias = restores_aliases && goal.record.aliases.iter().any(is_absent);
    backup.rows < goal.rows || (backup.rows == goal.rows && lacks_alias)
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
        let mut own = choice.earlier.iter().filter(is_own).chain([&chosen]);
        if own.all(|backup| falls_short(backup, last, cluster, options)) {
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
