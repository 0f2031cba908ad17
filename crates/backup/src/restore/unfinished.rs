//! Keeps a restore from taking a backup of its own unfinished work for the whole collection.
//!
//! A backup of a half-restored collection looks like one made after ordinary deletes. So the cluster records a restore from before
//! its first write until its end, and `backup` refuses such a collection.
//!
//! A cluster below command version 13 can't do that. A plain restore then records its [`Goal`] in the work directory. Another
//! machine lacks that record, and can tell only by a large loss, or by a collection that was created again and never reached the
//! size of its predecessor.
//!
//! Each refusal names the backups to choose from, and `--backup` overrides it.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use ruvector_cluster_protocol::hashing::Partition;
use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::wire::RestoreRequest;
use ruvector_cluster_security::unstable::AtomicFile;
use serde::{Deserialize, Serialize};

use super::Options;
use super::list::{create_private, directory_of, sync};
use crate::catalog::losses::Backup;
use crate::catalog::select::Choice;
use crate::catalog::{Catalog, identity};
use crate::cluster::Cluster;
use crate::progress::print_line;

/// What a restore makes of a collection, or of one partition.
#[derive(Serialize, Deserialize)]
struct Goal {
    backup: String,
}

/// The file with the goal of an unfinished restore into one collection.
struct Record(PathBuf);

impl Record {
    fn of(cluster_id: &str, id: CollectionId, choice: &Choice<'_>, options: &Options) -> Self {
        let directory = directory_of(options.work_dir.as_deref(), cluster_id, id, choice.partition.as_ref());
        Self(directory.with_extension("json"))
    }

    /// A failure is only a warning, since a plain restore must work without a writable disk.
    fn write(&self, choice: &Choice<'_>) {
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
        AtomicFile::create(&self.0)?.commit_with(&serde_json::to_vec(goal)?)?;
        // The user's directory may be new.
        Ok(self.0.ancestors().nth(2).map_or(Ok(()), sync)?)
    }

    fn read(&self) -> Option<Goal> {
        let text = fs::read(&self.0).ok()?;
        // Another user may have supplied the directory.
        create_private(self.0.parent()?).ok()?;
        serde_json::from_slice(&text).ok()
    }

    /// A record that stays can only cause a refusal, which `--backup` overrides.
    fn remove(&self) {
        fs::remove_file(&self.0).ok();
    }
}

/// Describes the restore of `choice` to the cluster.
pub(super) fn request_of(choice: &Choice<'_>) -> RestoreRequest {
    let mut request = RestoreRequest::default();
    request.backup.clone_from(&choice.folder.header.id);
    request.partition_hash = choice.partition.as_ref().map(Partition::hash);
    request
}

/// Records that the restore of `choice` into the collection `id` begins.
pub(super) async fn begin(
    cluster: &Cluster,
    id: CollectionId,
    choice: &Choice<'_>,
    options: &Options,
) -> anyhow::Result<()> {
    if cluster.records_restores() {
        let recorded = cluster.control.begin_restore(id, &request_of(choice)).await;
        recorded.with_context(|| format!("cannot record the restore of {}", choice.name))?;
    } else if !options.missing {
        Record::of(&cluster.id, id, choice, options).write(choice);
    }
    Ok(())
}

/// Records that the restore of `choice` into the collection `id` is complete.
pub(super) async fn end(
    cluster: &Cluster,
    id: CollectionId,
    choice: &Choice<'_>,
    options: &Options,
) -> anyhow::Result<()> {
    Record::of(&cluster.id, id, choice, options).remove();
    if !cluster.records_restores() {
        return Ok(());
    }
    let name = &choice.name;
    let own = request_of(choice);
    // After a plain restore, the rows equal the backup, so no earlier restore of them is left to finish.
    let backup = options.missing.then_some(own.backup.as_str());
    let ended = cluster.control.end_restores(id, backup, own.partition_hash).await;
    let collection = ended.with_context(|| format!("cannot record the end of the restore of {name}"))?;
    if let Some(other) = collection.unfinished_restores.first() {
        print_line(&format!(
            "warning: {name} is not backed up until its restore from the backup {} ends: `ruvector-cluster health` shows how",
            other.backup
        ));
    }
    Ok(())
}

/// Fails if the target has an unfinished restore of the same rows from another backup, unless the user has chosen one.
pub(super) fn check_cluster(cluster: &Cluster, choice: &Choice<'_>, options: &Options) -> anyhow::Result<()> {
    let Some(target) = cluster.find(&choice.name) else { return Ok(()) };
    if options.filter.backup.is_some() {
        return Ok(());
    }
    let own = request_of(choice);
    for other in &target.unfinished_restores {
        let is_covered = own.partition_hash.is_none() || own.partition_hash == other.partition_hash;
        ensure!(
            !is_covered || other.backup == own.backup,
            "a restore of {} from the backup {earlier} is unfinished: resume it with `--backup {earlier}`, or use the newest \
             with `--backup {}`",
            choice.name,
            own.backup,
            earlier = other.backup
        );
    }
    Ok(())
}

/// Names the backups that resume the cluster's unfinished restores. A later run lists a new collection, but can't save it.
pub(super) fn print_resumes(cluster: &Cluster, catalog: &Catalog) {
    for collection in &cluster.collections {
        let Some(restore) = collection.unfinished_restores.first() else { continue };
        if catalog.folders.iter().any(|folder| folder.header.id == restore.backup) {
            print_line(&format!(
                "note: a restore of {} is unfinished: resume it with `--backup {}`",
                collection.record.name, restore.backup
            ));
        }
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
