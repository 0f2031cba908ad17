//! Presents the backups of a target in one form, whatever their format. A collection consists of *parts*, which have a bounded
//! size, and can be read in any order. Its submodules decide which backups are retained, and which are restored. It never writes.

mod format_1;
pub(crate) mod history;
pub(crate) mod losses;
pub(crate) mod retention;
pub(crate) mod select;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{bail, ensure};
use ruvector_cluster_protocol::ids::{CollectionId, Revision};
use ruvector_cluster_protocol::wire::CollectionRecord;

use crate::UsageError;
use crate::folder::{Folder, Scan, scan};
use crate::kind::Row;
use crate::manifest::{COMPLETE, Saved, Segment, Totals, content_name, damaged};
use crate::pace::Limiter;
use crate::progress::{counted, print_line};
use crate::store::Store;
use format_1::{PointFile, Span};

/// How many earlier backups a message offers.
pub(crate) const NAMED_BACKUPS: usize = 3;
/// A part is read into memory. This is far above what `backup` writes, so only a wrong manifest exceeds it.
const MAX_PART_BYTES: u64 = 1 << 30;

pub(crate) struct Catalog {
    pub(crate) store: Store,
    /// Oldest first.
    pub(crate) folders: Vec<Folder>,
    /// One for each backup whose header can't be read.
    pub(crate) errors: Vec<anyhow::Error>,
    /// The ids of those backups, ascending. An id begins with its time.
    pub(crate) unreadable: Vec<String>,
    /// The files of the backup at the target's root, if that has format 1.
    point_files: BTreeMap<CollectionId, PointFile>,
}

/// Some rows of a collection. Each key is in exactly one part.
pub(crate) enum Part {
    Segment(Segment),
    /// It was verified when it was found.
    Span(Span),
}

// The options that choose among the backups of a target.
#[derive(Clone, Default, clap::Args)]
pub(crate) struct Filter {
    /// Use this backup of a series, and earlier ones for the collections that it did not complete. `backups list` shows the ids.
    #[arg(long, value_name = "ID")]
    pub(crate) backup: Option<String>,
    /// Use only the backups of this cluster, if the target has those of several.
    #[arg(long, value_name = "ID")]
    pub(crate) cluster: Option<String>,
}

impl Catalog {
    /// Reads the manifests. Damage is recorded, and is no failure.
    pub(crate) async fn read(store: Store) -> anyhow::Result<Self> {
        let Scan { mut folders, mut errors, unreadable, is_format_1 } = scan(&store).await?;
        let mut point_files = BTreeMap::new();
        if is_format_1 {
            match format_1::read_manifest(&store).await {
                Ok((folder, files)) => {
                    folders.insert(0, folder);
                    point_files = files;
                }
                Err(error) => errors.push(error),
            }
        }
        Ok(Self { store, folders, errors, unreadable, point_files })
    }

    /// Returns the backups that `filter` allows, oldest first. Fails if the target has none, not even a damaged one.
    pub(crate) fn matching(&self, filter: &Filter) -> anyhow::Result<Vec<&Folder>> {
        ensure!(
            !self.folders.is_empty() || !self.errors.is_empty(),
            "it has no {COMPLETE} and no series of backups: pass a target that the command `backup` has written"
        );
        let mut folders: Vec<&Folder> = self.folders.iter().collect();
        if let Some(id) = &filter.cluster {
            folders.retain(|folder| folder.header.cluster_id == *id);
            ensure!(!folders.is_empty(), unknown(&format!("of the cluster {id:?}")));
        }
        if let Some(id) = &filter.backup {
            folders.retain(|folder| folder.header.id == *id);
            ensure!(!folders.is_empty(), unknown(&format!("with the id {id:?}")));
        }
        Ok(folders)
    }

    /// Returns one cluster's backups up to the chosen or newest one. Fails if it is uncertain which that is.
    pub(crate) fn history(&self, filter: &Filter) -> anyhow::Result<Vec<&Folder>> {
        for error in &self.errors {
            ensure!(!self.folders.is_empty(), "{error:#}");
            print_line(&format!("warning: {error:#}"));
        }
        let newest: BTreeMap<&String, &Folder> =
            self.matching(filter)?.into_iter().map(|folder| (&folder.header.cluster_id, folder)).collect();
        if newest.len() > 1 {
            let all: String = newest.into_values().map(describe_cluster).collect();
            bail!(UsageError(format!(
                "it has backups of several clusters: choose one with --cluster from:{all}"
            )));
        }
        let Some(last) = newest.into_values().next() else { return Ok(Vec::new()) };
        let id = &last.header.id;
        let are_errors_older =
            self.errors.is_empty() || self.unreadable.last().is_some_and(|other| other < id);
        ensure!(
            filter.backup.is_some() || are_errors_older,
            "a backup that can't be read may be the newest: repair or remove it, or choose the newest readable one with \
             `--backup {id}`"
        );
        Ok(self.up_to(last))
    }

    /// Returns the earlier backups of the same cluster, and then `last`.
    pub(crate) fn up_to<'a>(&'a self, last: &'a Folder) -> Vec<&'a Folder> {
        let earlier = self.folders.iter().take_while(|folder| folder.prefix != last.prefix);
        earlier.filter(|folder| folder.header.cluster_id == last.header.cluster_id).chain([last]).collect()
    }

    /// Returns the parts of a complete collection, always in the same order. For format 1, that takes a pass over its file.
    pub(crate) async fn parts(
        &self,
        folder: &Folder,
        saved: &Saved,
        limiter: &Limiter,
    ) -> anyhow::Result<Vec<Part>> {
        let id = saved.collection.id;
        if let Some(file) = self.point_files.get(&id).filter(|_| folder.prefix.is_empty()) {
            return Ok(file.verify(&self.store, limiter).await?.into_iter().map(Part::Span).collect());
        }
        let content = folder.content(&self.store, saved).await?;
        let files: BTreeSet<&str> = content.segments.iter().map(|segment| segment.file.as_str()).collect();
        let is_possible =
            |segment: &Segment| segment.rows <= segment.bytes && segment.bytes <= MAX_PART_BYTES;
        let is_consistent = files.len() == content.segments.len()
            && content.segments.iter().all(is_possible)
            && content.segments.iter().map(|segment| segment.rows).sum::<u64>() == content.totals.rows;
        let shown = self.store.locate(&folder.path(&content_name(id)));
        ensure!(is_consistent, damaged(shown, "its files, sizes and counts don't agree"));
        Ok(content.segments.into_iter().map(Part::Segment).collect())
    }

    /// Reads a part. Returns no row unless its checksum is right.
    pub(crate) async fn rows(&self, folder: &Folder, part: &Part) -> anyhow::Result<Vec<Row>> {
        match part {
            Part::Segment(segment) => folder.rows(&self.store, segment).await,
            Part::Span(span) => span.rows(&self.store).await,
        }
    }

    /// Checks a part, unless [`Catalog::parts`] has done so. Returns the number of rows that it has read.
    pub(crate) async fn verify(
        &self,
        folder: &Folder,
        part: &Part,
        limiter: &Limiter,
    ) -> anyhow::Result<usize> {
        let Part::Segment(segment) = part else { return Ok(0) };
        let count = folder.rows(&self.store, segment).await?.len();
        limiter.take(segment.bytes).await;
        Ok(count)
    }
}

impl Part {
    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Self::Segment(segment) => segment.bytes,
            Self::Span(span) => span.sum.bytes,
        }
    }
}

/// Returns a collection's backup in `folder`, if that is complete.
pub(crate) fn complete_in<'a>(folder: &'a Folder, record: &CollectionRecord) -> Option<(&'a Saved, Totals)> {
    let entry = folder.entries.iter().find(|entry| identity(&entry.saved.collection) == identity(record))?;
    Some((&entry.saved, entry.totals?))
}

/// An undrop may change a collection's name, and a restored control plane may reuse its id.
pub(crate) fn identity(record: &CollectionRecord) -> (CollectionId, Revision) {
    (record.id, record.created)
}

fn describe_cluster(Folder { header, entries, .. }: &Folder) -> String {
    let rows = entries.iter().filter_map(|entry| Some(entry.totals?.rows)).fold(0, u64::saturating_add);
    format!("\n  {} (its newest, of {}, has {})", header.cluster_id, header.began_at, counted(rows, "row"))
}

fn unknown(which: &str) -> UsageError {
    UsageError(format!("it has no readable backup {which}: `backups list` shows what it has"))
}
