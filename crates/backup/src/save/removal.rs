//! Deletes the files of backups. A manifest outlasts the files that it identifies, so the next run finishes an interrupted removal.

use anyhow::ensure;
use ruvector_cluster_protocol::ids::CollectionId;
use serde::de::IgnoredAny;

use crate::folder::Folder;
use crate::manifest::{Plan, SNAPSHOT, SNAPSHOT_SUM, Saved, content_name, encode, plan_name};
use crate::store::{Store, StoreError};

/// Returns the segments that have the token of a collection's plan, in the order of their numbers.
pub(super) async fn list_segments(
    store: &Store,
    folder: &Folder,
    saved: &Saved,
) -> Result<Vec<String>, StoreError> {
    let directory = saved.collection.id.to_string();
    let files = store.child(&folder.path(&directory)).list().await?.files;
    let mut names: Vec<String> = files.into_iter().map(|file| format!("{directory}/{file}")).collect();
    names.retain(|name| saved.segment_number(name).is_some());
    names.sort_by_cached_key(|name| saved.segment_number(name));
    Ok(names)
}

/// Removes the backup of one collection. It stops being complete before it loses a row.
pub(super) async fn remove_collection(
    store: &Store,
    folder: &Folder,
    saved: &Saved,
) -> Result<(), StoreError> {
    delete(store, folder, [content_name(saved.collection.id)]).await?;
    delete(store, folder, list_segments(store, folder, saved).await?).await?;
    delete(store, folder, [plan_name(saved.collection.id)]).await
}

/// Takes an unsaved collection out of a backup, which can then become complete without it.
pub(super) async fn leave_out(store: &Store, folder: &mut Folder, id: CollectionId) -> anyhow::Result<()> {
    ensure!(store.size(&folder.path(&content_name(id))).await?.is_none(), "another backup has saved it");
    if store.size(&folder.path(&plan_name(id))).await?.is_some() {
        let plan: Plan<IgnoredAny> = folder.read(store, &plan_name(id)).await?;
        remove_collection(store, folder, &plan.saved).await?;
    }
    folder.entries.retain(|entry| entry.saved.collection.id != id);
    folder.header.collections.retain(|record| record.id != id);
    Ok(store.put(&folder.path(folder.form.header_name()), encode(&folder.header)?).await?)
}

/// Removes a folder's snapshot and header, unless it still has the manifest of a collection.
pub(super) async fn remove_if_empty(store: &Store, folder: &Folder) -> Result<(), StoreError> {
    let directory = folder.prefix.strip_suffix('/').map_or_else(|| store.clone(), |name| store.child(name));
    let files = directory.list().await?.files;
    let mut manifests =
        folder.header.collections.iter().flat_map(|record| [plan_name(record.id), content_name(record.id)]);
    if manifests.any(|name| files.binary_search(&name).is_ok()) {
        return Ok(());
    }
    for name in [SNAPSHOT_SUM, SNAPSHOT, folder.form.header_name()] {
        delete(store, folder, [name.to_owned()]).await?;
    }
    Ok(())
}

/// Deletes files of a folder, in any order.
pub(super) async fn delete(
    store: &Store,
    folder: &Folder,
    names: impl IntoIterator<Item = String>,
) -> Result<(), StoreError> {
    let paths: Vec<String> = names.into_iter().map(|name| folder.path(&name)).collect();
    if paths.is_empty() { Ok(()) } else { store.delete(&paths).await }
}
