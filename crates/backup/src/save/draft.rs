//! The files of a collection whose backup is unfinished: creates its plan, finds how far it has come, and completes it.

use std::collections::BTreeSet;

use anyhow::{Context, bail, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use ruvector_cluster_server::raw::Piece;
use serde::de::IgnoredAny;

use super::ledger::Ledger;
use super::removal::{delete, list_segments, remove_collection};
use super::{OnLost, now};
use crate::folder::Folder;
use crate::manifest::{Plan, Segment, Totals, content_name, decode, encode, plan_name};
use crate::progress::{Progress, print_line};
use crate::segment::{Index, PAIR_BYTES, trailer_bytes};
use crate::store::{Store, StoreError};

/// How many segments of a directory are verified at once, and how many indexes are read from a bucket.
const PARALLEL_FILES: usize = 2;
const PARALLEL_INDEXES: usize = 32;

pub(super) type Pieces = Vec<Piece>;

pub(super) struct Draft<'a> {
    pub(super) store: &'a Store,
    pub(super) folder: &'a Folder,
    pub(super) plan: Plan<Pieces>,
    pub(super) is_resumed: bool,
}

impl<'a> Draft<'a> {
    /// Writes the plan `new`, unless the folder has one for the collection that can still be finished.
    pub(super) async fn open(
        store: &'a Store,
        folder: &'a Folder,
        new: Plan<Pieces>,
    ) -> anyhow::Result<Self> {
        let (name, text) = (plan_name(new.saved.collection.id), encode(&new)?);
        if store.create(&folder.path(&name), text.clone()).await? {
            return Ok(Self { store, folder, plan: new, is_resumed: false });
        }
        // A plan of an earlier release may have `[null]`, for a collection that was scrolled.
        let old: Plan<Vec<Option<Piece>>> = folder.read(store, &name).await?;
        let cause = if old.generation != new.generation {
            "the control plane was restored"
        } else if old.saved.layout != new.saved.layout {
            "its layout has changed"
        } else if let Some(pieces) = old.pieces.into_iter().collect() {
            let plan = Plan { saved: old.saved, generation: old.generation, pieces, lineages: old.lineages };
            return Ok(Self { store, folder, plan, is_resumed: true });
        } else {
            "it was begun without pieces"
        };
        print_line(&format!(
            "warning: the backup of {} starts again, since {cause}",
            new.saved.collection.name
        ));
        remove_collection(store, folder, &old.saved).await?;
        ensure!(store.create(&folder.path(&name), text).await?, "another backup is writing to it");
        Ok(Self { store, folder, plan: new, is_resumed: false })
    }

    /// Reads the indexes of the segments that earlier runs have written.
    pub(super) async fn recover(&self, on_lost: OnLost) -> anyhow::Result<Ledger> {
        let (saved, mut ledger) = (&self.plan.saved, Ledger::new(self.plan.pieces.len()));
        ledger.lists_parts = !self.plan.lineages.is_empty();
        if !self.is_resumed {
            return Ok(ledger);
        }
        let files = list_segments(self.store, self.folder, saved).await?;
        ledger.next_number =
            files.last().and_then(|last| saved.segment_number(last)).map_or(0, |last| last.saturating_add(1));
        let mut progress = Progress::start(&format!("{}: checked", saved.collection.name)).counting("file");
        let parallel = if self.store.is_directory() { PARALLEL_FILES } else { PARALLEL_INDEXES };
        let mut reads = stream::iter(&files).map(|file| self.inspect(file)).buffered(parallel);
        while let Some(found) = reads.try_next().await? {
            // Rows that an earlier run has skipped may be back, and this run must not accept their loss by itself.
            if let Some((segment, index)) =
                found.filter(|(_, index)| index.lost == 0 || on_lost == OnLost::Skip)
            {
                ledger.offer(segment, index);
            }
            progress.advance(1, None);
        }
        Ok(ledger)
    }

    async fn inspect(&self, file: &str) -> anyhow::Result<Option<(Segment, Index)>> {
        let path = self.folder.path(file);
        let found = match self.read_trailer(&path).await {
            Err(error) if error.downcast_ref().is_some_and(StoreError::is_refusal) => None,
            found => found?,
        };
        if let Some((bytes, trailer)) = found
            && let Some(index) = Index::of_trailer(&trailer)
        {
            let segment = index.describe(file.to_owned(), bytes, &trailer);
            if is_intact(self.store, self.folder, &segment).await? {
                return Ok(Some((segment, index)));
            }
        }
        print_line(&format!("warning: {} is damaged, so it is saved again", self.store.locate(&path)));
        Ok(None)
    }

    /// Also returns the size of the file.
    async fn read_trailer(&self, path: &str) -> anyhow::Result<Option<(u64, bytes::Bytes)>> {
        let Some(size) = self.store.size(path).await?.filter(|size| *size > 0) else { return Ok(None) };
        let last = |bytes: usize| self.store.get_range(path, size.saturating_sub(bytes as u64)..size);
        let Some(bytes) = last(PAIR_BYTES).await?.and_then(|end| trailer_bytes(&end)) else {
            return Ok(None);
        };
        Ok(last(bytes).await?.map(|trailer| (size, trailer)))
    }

    /// Writes the content, unless another run was faster. Then deletes the segments that the content does not list.
    pub(super) async fn complete(&self, ledger: Ledger) -> anyhow::Result<Totals> {
        let (store, folder, saved) = (self.store, self.folder, &self.plan.saved);
        let mut own = ledger.into_content(saved.token.clone()).context("a piece is unfinished")?;
        own.totals.ended_at = Some(now());
        let mut files = BTreeSet::from_iter(list_segments(store, folder, saved).await?);
        if !self.has_plan().await? {
            delete(store, folder, files).await?;
            bail!("its files were removed while it was saved, perhaps by another backup");
        }
        let name = folder.path(&content_name(saved.collection.id));
        let is_whole = own.segments.iter().all(|segment| files.contains(&segment.file));
        let content = if is_whole && store.create(&name, encode(&own)?).await? {
            own
        } else {
            ensure!(store.size(&name).await?.is_some(), "some of its files were removed while it was saved");
            folder.content(store, saved).await?
        };
        for segment in &content.segments {
            files.remove(&segment.file);
        }
        delete(store, folder, files).await?;
        Ok(content.totals)
    }

    async fn has_plan(&self) -> anyhow::Result<bool> {
        let name = self.folder.path(&plan_name(self.plan.saved.collection.id));
        let Some(text) = self.store.get(&name).await? else { return Ok(false) };
        Ok(decode::<Plan<IgnoredAny>>(&self.store.locate(&name), &text)?.saved.token == self.plan.saved.token)
    }
}

/// Verifies a segment in a directory. A bucket checks its objects itself, and a download would cost as much as a new backup.
pub(super) async fn is_intact(store: &Store, folder: &Folder, segment: &Segment) -> anyhow::Result<bool> {
    if !store.is_directory() {
        return Ok(true);
    }
    match folder.rows(store, segment).await {
        Err(error) if error.is::<StoreError>() => Err(error),
        rows => Ok(rows.is_ok()),
    }
}
