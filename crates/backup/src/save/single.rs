//! Runs `backup` without `--keep`: the target is one backup. An interrupted one starts again, unless `--resume` accepts its age.

use anyhow::{Context, bail, ensure};
use ruvector_cluster_protocol::wire::CollectionRecord;
use serde::Deserialize;

use super::draft::is_intact;
use super::removal::{delete, list_segments, remove_collection, remove_if_empty};
use super::run::Run;
use super::{Reuse, now, snapshot};
use crate::catalog::history::{has_same_names, is_far_smaller, share_a_name};
use crate::folder::{Entry, Folder, Form, Scan};
use crate::manifest::{COMPLETE, Header, SNAPSHOT, SNAPSHOT_SUM, Saved, UNFINISHED, content_name, encode};
use crate::progress::{Progress, counted, print_line};
use crate::store::Store;

const IS_COMPLETE: &str =
    "it already has a complete backup: choose a new directory, or start a series in one with --keep";
const CANNOT_RESUME: &str = "cannot resume, so choose a new directory";
/// Starts the names of the temporary files of format 1.
const OLD_TEMPORARY_PREFIX: &str = ".vector-node-export-";

pub(super) async fn back_up(mut run: Run, scan: Scan, header: Header, reuse: Reuse) -> anyhow::Result<()> {
    let new_id = header.id.clone();
    let mut folder = match unfinished_in(&scan) {
        Some(old) if !reuse.accepts_resumed => {
            start_again(&run.store, old, header, |record| run.rows_in(record)).await?
        }
        Some(_) | None => open(&run.store, scan, header, |record| run.exists(record)).await?,
    };
    snapshot::save(&run.cluster, &run.store, &mut folder).await?;
    for record in run.in_order(&folder.header.collections) {
        let entry = folder.entries.iter().find(|entry| entry.saved.collection.id == record.id);
        if let Some(totals) = entry.and_then(|entry| entry.totals) {
            run.count(&record, folder.header.began_at, totals).await;
        } else {
            run.save(&mut folder, &record).await?;
        }
    }
    let summary = run.summary()?;
    complete(&run.store, &folder).await?;
    let Header { id, began_at, .. } = &folder.header;
    let time = if *id == new_id { String::new() } else { format!(", as of {began_at} to {}", now()) };
    print_line(&format!("{} is complete: {summary}{time}", run.store));
    Ok(())
}

/// Returns the target's unfinished backup, if that is all it has, and its manifests are intact. [`open`] refuses any other backup.
pub(super) fn unfinished_in(scan: &Scan) -> Option<&Folder> {
    let [folder] = &scan.folders[..] else { return None };
    let is_intact = scan.errors.is_empty() && folder.damaged.is_empty();
    (is_intact && folder.form == Form::Unfinished && folder.prefix.is_empty()).then_some(folder)
}

/// Replaces the unfinished backup `old` by that of `header`. `rows_in` returns how many rows the cluster has in a collection.
pub(super) async fn start_again(
    store: &Store,
    old: &Folder,
    header: Header,
    rows_in: impl Fn(&CollectionRecord) -> Option<u64>,
) -> anyhow::Result<Folder> {
    ensure!(store.size(COMPLETE).await?.is_none(), IS_COMPLETE);
    check_same_request(&old.header.cluster_id, &old.header.requested, &header)?;
    let began_at = old.header.began_at;
    for Entry { saved, totals } in &old.entries {
        let rows = totals.map_or(0, |totals| totals.rows);
        ensure!(
            !is_far_smaller(rows_in(&saved.collection).unwrap_or(0), rows),
            "it has an unfinished backup of {began_at}, and starting again would delete {} of {}, which the cluster may no \
             longer have: choose a new directory, or finish that backup with --resume",
            counted(rows, "row"),
            saved.collection.name
        );
    }
    print_line(&format!("the unfinished backup of {began_at} lacks later writes, so it starts again"));
    for entry in &old.entries {
        remove_collection(store, old, &entry.saved).await?;
    }
    for name in [SNAPSHOT_SUM, SNAPSHOT] {
        delete(store, old, [name.to_owned()]).await?;
    }
    // The header comes last, since its time must never date the older files.
    store.put(UNFINISHED, encode(&header)?).await?;
    Ok(Folder::new(String::new(), header, Form::Unfinished))
}

/// Returns the unfinished backup in the target, or starts the one of `header`. `exists` says whether the cluster has a collection.
pub(super) async fn open(
    store: &Store,
    mut scan: Scan,
    header: Header,
    exists: impl Fn(&CollectionRecord) -> bool,
) -> anyhow::Result<Folder> {
    ensure!(store.size(COMPLETE).await?.is_none(), IS_COMPLETE);
    ensure!(
        scan.folders.iter().all(|folder| folder.form == Form::Unfinished && folder.prefix.is_empty()),
        "it belongs to a series of backups: pass the directory of the series, or choose a new one"
    );
    if let Some(error) = scan.errors.pop() {
        return Err(error.context(CANNOT_RESUME));
    }
    if let Some(folder) = scan.folders.pop() {
        check_same_request(&folder.header.cluster_id, &folder.header.requested, &header)?;
        if let Some(resumed) = resume(store, folder, &header, exists).await? {
            return Ok(resumed);
        }
    } else if scan.is_format_1 {
        discard_format_1(store, &header).await?;
    } else if let Some(name) = first_file(store).await? {
        bail!("it has other files, such as {name:?}: choose a new or empty directory");
    }
    let text = encode(&header)?;
    // A retry finds the file that its first attempt has created.
    let is_own = store.create(UNFINISHED, text.clone()).await? || store.get(UNFINISHED).await? == Some(text);
    ensure!(is_own, "another backup is writing to it: wait for that, or choose another target");
    // In a bucket, another run may have begun and ended since the scan.
    ensure!(store.size(COMPLETE).await?.is_none(), IS_COMPLETE);
    Ok(Folder::new(String::new(), header, Form::Unfinished))
}

/// Marks the backup as complete. If a kill leaves both headers, readers ignore the unfinished one.
pub(super) async fn complete(store: &Store, folder: &Folder) -> anyhow::Result<()> {
    // In a bucket, another run may have started again.
    let files = store.list().await?.files;
    for record in &folder.header.collections {
        ensure!(
            files.contains(&content_name(record.id)),
            "the files of {} were removed after it was saved, perhaps by another backup",
            record.name
        );
    }
    store.put(COMPLETE, encode(&folder.header)?).await?;
    match store.delete(&[UNFINISHED.to_owned()]).await {
        Err(error) if error.is_refusal() => print_line(&format!("warning: {error}")),
        deleted => deleted?,
    }
    Ok(())
}

/// Returns the name of anything in the target. Some S3 servers still list a directory whose files were deleted.
async fn first_file(store: &Store) -> anyhow::Result<Option<String>> {
    let listing = store.list().await?;
    for name in listing.directories {
        if store.is_directory() || store.child(&name).list().await? != Default::default() {
            return Ok(Some(name));
        }
    }
    Ok(listing.files.into_iter().find(|name| !name.starts_with(OLD_TEMPORARY_PREFIX)))
}

fn check_same_request(cluster_id: &str, requested: &[String], new: &Header) -> anyhow::Result<()> {
    ensure!(
        cluster_id == new.cluster_id,
        "it has an unfinished backup of another cluster: choose a new directory"
    );
    ensure!(
        requested == new.requested,
        "it has an unfinished backup of {}: pass the same --collection options, or choose a new directory",
        if requested.is_empty() { "all collections".to_owned() } else { requested.join(", ") }
    );
    Ok(())
}

/// Checks an unfinished backup and its files. If an unsaved collection was replaced, the backup continues with the collections of
/// `new`. If none of its own is still useful then, removes it and returns `None`.
async fn resume(
    store: &Store,
    mut folder: Folder,
    new: &Header,
    exists: impl Fn(&CollectionRecord) -> bool,
) -> anyhow::Result<Option<Folder>> {
    if let Some((_, error)) = folder.damaged.pop() {
        return Err(error.context(CANNOT_RESUME));
    }
    let mut entries = std::mem::take(&mut folder.entries);
    for entry in entries.iter_mut().filter(|entry| entry.totals.is_some()) {
        if !has_all_segments(store, &folder, &entry.saved).await? {
            delete(store, &folder, [content_name(entry.saved.collection.id)]).await?;
            entry.totals = None;
        }
    }
    let is_saved = |id| entries.iter().any(|entry| entry.saved.collection.id == id && entry.totals.is_some());
    let gone = folder.header.collections.iter().filter(|record| !exists(record));
    let (saved, unsaved): (Vec<_>, Vec<_>) = gone.partition(|record| is_saved(record.id));
    let is_replaced =
        |record: &&CollectionRecord| new.collections.iter().any(|other| share_a_name(record, other));
    let Some(CollectionRecord { name, .. }) = unsaved.into_iter().find(is_replaced) else {
        return Ok(Some(Folder { entries, ..folder }));
    };
    if let Some(saved) = saved.first() {
        bail!(
            "{name} was dropped before it was saved, and starting again would delete the backup of {}, which was also \
             dropped: choose a new directory",
            saved.name
        );
    }
    // A collection that has received one of its names may have been half built when it was saved.
    print_line(&format!(
        "warning: {name} was replaced before it was saved, so the backup starts again for the collections that have changed"
    ));
    for entry in entries {
        let old = &entry.saved.collection;
        if exists(old) && new.collections.iter().any(|record| has_same_names(record, old)) {
            folder.entries.push(entry);
        } else {
            remove_collection(store, &folder, &entry.saved).await?;
        }
    }
    if folder.entries.is_empty() {
        remove_if_empty(store, &folder).await?;
        return Ok(None);
    }
    folder.header = Header { id: folder.header.id.clone(), began_at: folder.header.began_at, ..new.clone() };
    store.put(UNFINISHED, encode(&folder.header)?).await?;
    Ok(Some(folder))
}

async fn has_all_segments(store: &Store, folder: &Folder, saved: &Saved) -> anyhow::Result<bool> {
    let files = std::collections::BTreeSet::from_iter(list_segments(store, folder, saved).await?);
    let mut progress = Progress::start(&format!("{}: checked", saved.collection.name)).counting("file");
    for segment in folder.content(store, saved).await?.segments {
        if !files.contains(&segment.file) || !is_intact(store, folder, &segment).await? {
            return Ok(false);
        }
        progress.advance(1, None);
    }
    Ok(true)
}

/// Removes an unfinished backup of version 0.1.12, which could not restore any part of it.
async fn discard_format_1(store: &Store, new: &Header) -> anyhow::Result<()> {
    #[derive(Deserialize)]
    struct Envelope {
        backup: Manifest,
    }
    #[derive(Deserialize)]
    struct Manifest {
        cluster_id: String,
        requested: Vec<String>,
        collections: Vec<Listed>,
    }
    #[derive(Deserialize)]
    struct Listed {
        collection: CollectionRecord,
    }
    let text = store.get(UNFINISHED).await?.unwrap_or_default();
    let Envelope { backup } = serde_json::from_slice(&text).context(CANNOT_RESUME)?;
    check_same_request(&backup.cluster_id, &backup.requested, new)?;
    print_line("warning: the unfinished backup has an older format, so it starts again");
    let mut files = store.list().await?.files;
    files.retain(|name| name.starts_with(OLD_TEMPORARY_PREFIX));
    files.extend(backup.collections.iter().map(|listed| format!("{}.points", listed.collection.id)));
    store.delete(&files).await?;
    Ok(store.delete(&[UNFINISHED.to_owned()]).await?)
}
