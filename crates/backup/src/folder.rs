//! Finds the backups in a target, and reads their files. This module never writes.
//!
//! A file that the target refuses, such as an archived one, counts as damage to its backup. Only other failures are a `StoreError`.

use std::collections::BTreeSet;

use anyhow::{anyhow, ensure};
use bytes::Bytes;
use futures::{StreamExt, stream};
use ruvector_cluster_protocol::ids::CollectionId;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::kind::Row;
use crate::manifest::{
    COMPLETE, Content, FileSum, Header, Plan, RUN, SNAPSHOT, SNAPSHOT_SUM, Saved, Segment, Totals,
    UNFINISHED, content_name, damaged, decode, format_of, is_backup_id, plan_name,
};
use crate::segment;
use crate::store::{Store, StoreError};

/// How many collections' manifests are read at once.
const PARALLEL_READS: usize = 8;

/// What a target holds.
#[derive(Default)]
pub(crate) struct Scan {
    /// Oldest first.
    pub(crate) folders: Vec<Folder>,
    /// One for each folder whose header is damaged, unreadable, or of a later format.
    pub(crate) errors: Vec<anyhow::Error>,
    /// The ids of those that belong to a series, ascending.
    pub(crate) unreadable: Vec<String>,
    /// Whether the target itself is a backup of version 0.1.12 or older.
    pub(crate) is_format_1: bool,
}

/// The files of one backup.
pub(crate) struct Folder {
    /// Precedes their names in the target. It is empty, or ends with a slash.
    pub(crate) prefix: String,
    pub(crate) header: Header,
    pub(crate) form: Form,
    pub(crate) has_snapshot: bool,
    /// The collections that have a plan.
    pub(crate) entries: Vec<Entry>,
    /// The collections with a damaged or missing manifest. They have no entry.
    pub(crate) damaged: Vec<(CollectionId, anyhow::Error)>,
}

/// What the name of a folder's header says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// A single backup, in which some collections may be complete.
    Unfinished,
    /// A single backup, in which all are.
    Complete,
    /// One of a series. It lacks the collections that its run did not begin, and those that `--keep` has removed.
    Series,
}

/// The backup of one collection.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Entry {
    pub(crate) saved: Saved,
    /// `None` until it is complete.
    pub(crate) totals: Option<Totals>,
}

/// Reads the manifests in a target. Fails only if the store does, so that damage to one backup never hides the others.
pub(crate) async fn scan(store: &Store) -> anyhow::Result<Scan> {
    let (mut scan, root) = (Scan::default(), store.list().await?);
    scan.add(store, String::new(), root.files).await?;
    for name in root.directories.iter().filter(|name| is_backup_id(name)) {
        let earlier_errors = scan.errors.len();
        match store.child(name).list().await {
            Ok(listing) => scan.add(store, format!("{name}/"), listing.files).await?,
            Err(error) => scan.errors.push(as_damage(error)?),
        }
        if scan.errors.len() > earlier_errors {
            scan.unreadable.push(name.clone());
        }
    }
    scan.folders.sort_by(|a, b| (a.header.sequence, &a.header.id).cmp(&(b.header.sequence, &b.header.id)));
    Ok(scan)
}

/// Turns the refusal of one file into an error of its backup. Fails with any other error.
fn as_damage(error: StoreError) -> Result<anyhow::Error, StoreError> {
    if error.is_refusal() { Ok(anyhow!("{error}")) } else { Err(error) }
}

impl Scan {
    async fn add(&mut self, store: &Store, prefix: String, files: Vec<String>) -> anyhow::Result<()> {
        let files = BTreeSet::from_iter(files);
        let forms = [Form::Complete, Form::Unfinished, Form::Series];
        let Some(form) = forms.into_iter().find(|form| files.contains(form.header_name())) else {
            if !prefix.is_empty() && files.iter().any(|file| file.ends_with(".plan.json")) {
                self.errors.push(damaged(store.locate(&format!("{prefix}{RUN}")), "it is missing"));
            }
            return Ok(());
        };
        let name = format!("{prefix}{}", form.header_name());
        let text = match store.get(&name).await {
            Ok(Some(text)) => text,
            Ok(None) => return Ok(()),
            Err(error) => {
                self.errors.push(as_damage(error)?);
                return Ok(());
            }
        };
        if prefix.is_empty() && format_of(&text) == Some(1) {
            self.is_format_1 = true;
            return Ok(());
        }
        match decode(&store.locate(&name), &text) {
            Ok(header) => self.folders.push(Folder::new(prefix, header, form).load(store, &files).await?),
            Err(error) => self.errors.push(error),
        }
        Ok(())
    }
}

impl Form {
    pub(crate) fn header_name(self) -> &'static str {
        match self {
            Self::Unfinished => UNFINISHED,
            Self::Complete => COMPLETE,
            Self::Series => RUN,
        }
    }
}

impl Folder {
    pub(crate) fn new(prefix: String, header: Header, form: Form) -> Self {
        Self { prefix, header, form, has_snapshot: false, entries: Vec::new(), damaged: Vec::new() }
    }

    async fn load(mut self, store: &Store, files: &BTreeSet<String>) -> anyhow::Result<Self> {
        self.has_snapshot = files.contains(SNAPSHOT_SUM);
        let ids: Vec<CollectionId> = self.header.collections.iter().map(|record| record.id).collect();
        let (mut entries, mut damaged) = (Vec::new(), Vec::new());
        let reads = stream::iter(ids.clone()).map(|id| self.read_entry(store, id, files));
        let mut reads = reads.buffered(PARALLEL_READS).zip(stream::iter(ids));
        while let Some((entry, id)) = reads.next().await {
            match entry {
                Ok(entry) => entries.extend(entry),
                Err(error) if error.is::<StoreError>() => return Err(error),
                Err(error) => damaged.push((id, error)),
            }
        }
        drop(reads);
        Ok(Self { entries, damaged, ..self })
    }

    async fn read_entry(
        &self,
        store: &Store,
        id: CollectionId,
        files: &BTreeSet<String>,
    ) -> anyhow::Result<Option<Entry>> {
        let has_content = files.contains(&content_name(id));
        ensure!(
            has_content || self.form != Form::Complete,
            self.damage(store, &content_name(id), "it is missing, so the backup is incomplete")
        );
        if !has_content && !files.contains(&plan_name(id)) {
            return Ok(None);
        }
        let Plan::<IgnoredAny> { saved, .. } = self.read(store, &plan_name(id)).await?;
        ensure!(saved.collection.id == id, self.damage(store, &plan_name(id), "it is of another collection"));
        let totals = if has_content { Some(self.content(store, &saved).await?.totals) } else { None };
        Ok(Some(Entry { saved, totals }))
    }

    /// Returns the name that one of its files has in the target.
    pub(crate) fn path(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Reads a manifest that must exist.
    pub(crate) async fn read<T: DeserializeOwned>(&self, store: &Store, name: &str) -> anyhow::Result<T> {
        decode(&store.locate(&self.path(name)), &self.get(store, name).await?)
    }

    /// Reads the list of a complete collection's segments.
    pub(crate) async fn content(&self, store: &Store, saved: &Saved) -> anyhow::Result<Content> {
        let name = content_name(saved.collection.id);
        let content: Content = self.read(store, &name).await?;
        let is_own = |segment: &Segment| saved.segment_number(&segment.file).is_some();
        ensure!(
            content.token == saved.token && content.segments.iter().all(is_own),
            self.damage(store, &name, "it is of another backup")
        );
        Ok(content)
    }

    /// Reads and verifies a segment.
    pub(crate) async fn rows(&self, store: &Store, segment: &Segment) -> anyhow::Result<Vec<Row>> {
        let bytes = self
            .verified(store, &segment.file, FileSum { bytes: segment.bytes, crc32: segment.crc32 })
            .await?;
        let rows = segment::decode(bytes).filter(|rows| rows.len() as u64 == segment.rows);
        rows.ok_or_else(|| self.damage(store, &segment.file, "its records are invalid"))
    }

    /// Reads and verifies the control plane's snapshot.
    pub(crate) async fn snapshot(&self, store: &Store) -> anyhow::Result<Bytes> {
        self.verified(store, SNAPSHOT, self.read(store, SNAPSHOT_SUM).await?).await
    }

    async fn verified(&self, store: &Store, name: &str, expected: FileSum) -> anyhow::Result<Bytes> {
        let bytes = self.get(store, name).await?;
        let found = FileSum::of(&bytes);
        ensure!(
            found.bytes == expected.bytes,
            self.damage(store, name, &format!("it has {} bytes instead of {}", found.bytes, expected.bytes))
        );
        ensure!(found == expected, self.damage(store, name, "its checksum is wrong"));
        Ok(bytes)
    }

    async fn get(&self, store: &Store, name: &str) -> anyhow::Result<Bytes> {
        match store.get(&self.path(name)).await {
            Ok(found) => found.ok_or_else(|| self.damage(store, name, "it is missing")),
            Err(error) => Err(as_damage(error)?),
        }
    }

    fn damage(&self, store: &Store, name: &str, cause: &str) -> anyhow::Error {
        damaged(store.locate(&self.path(name)), cause)
    }
}
