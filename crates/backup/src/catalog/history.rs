//! What retention and the choice of a backup agree on: which backups belong together, and what a large loss is. This module does
//! no I/O. A *history* has the backups of one cluster, oldest first.

use ruvector_cluster_protocol::wire::CollectionRecord;

use super::identity;
use crate::folder::{Entry, Folder};
use crate::manifest::Totals;

/// Whether `before` is over a quarter more than `rows`.
pub(crate) fn is_far_smaller(rows: u64, before: u64) -> bool {
    before.saturating_sub(rows) > rows / 4
}

/// Returns a collection's name, and then its aliases.
pub(crate) fn names_of(record: &CollectionRecord) -> impl Iterator<Item = &String> {
    [&record.name].into_iter().chain(&record.aliases)
}

/// Whether one of the collections has replaced the other behind a name or an alias, or they are the same.
pub(crate) fn share_a_name(one: &CollectionRecord, other: &CollectionRecord) -> bool {
    names_of(one).any(|name| other.has_name(name))
}

/// Whether both describe the same collection, with the same name and aliases.
pub(crate) fn has_same_names(one: &CollectionRecord, other: &CollectionRecord) -> bool {
    identity(one) == identity(other) && names_of(one).eq(names_of(other))
}

/// Returns the aliases that a collection has received since `entry` began. It may have been only half built until then.
pub(crate) fn gained_aliases<'a>(record: &'a CollectionRecord, entry: &Entry) -> Vec<&'a String> {
    record.aliases.iter().filter(|alias| !entry.saved.collection.aliases.contains(alias)).collect()
}

/// Returns a collection's backups with the positions of their folders, oldest first.
pub(crate) fn backups_of<'a>(history: &[&'a Folder], record: &CollectionRecord) -> Vec<(usize, &'a Entry)> {
    let is_same = |entry: &&Entry| identity(&entry.saved.collection) == identity(record);
    let folders = history.iter().copied().enumerate();
    folders.filter_map(|(position, folder)| Some((position, folder.entries.iter().find(is_same)?))).collect()
}

/// Iterates over the complete backups of all collections, oldest first.
pub(super) fn complete_backups<'a>(
    history: &[&'a Folder],
) -> impl Iterator<Item = (&'a CollectionRecord, Totals)> {
    let entries = history.iter().copied().flat_map(|folder| &folder.entries);
    entries.filter_map(|entry| Some((&entry.saved.collection, entry.totals?)))
}

/// Whether the next complete backup of the collection, or under one of its names, is far smaller than `entry`, which is in the
/// folder at `position`. A later header remembers that, so the answer stays when the smaller backup is removed.
pub(super) fn precedes_loss(history: &[&Folder], position: usize, entry: &Entry) -> bool {
    let Some(totals) = entry.totals else { return false };
    let (record, later) = (&entry.saved.collection, &history[position + 1..]);
    let by_id = complete_backups(later).find(|(other, _)| identity(other) == identity(record));
    let by_name =
        names_of(record).filter_map(|name| complete_backups(later).find(|(other, _)| other.has_name(name)));
    let key = (history[position].header.id.clone(), record.id);
    later.iter().any(|folder| folder.header.before_losses.contains(&key))
        || by_name.chain(by_id).any(|(_, next)| is_far_smaller(next.rows, totals.rows))
}
