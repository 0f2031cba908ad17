//! Finds the backup that a large loss began from. This module does no I/O.
//!
//! A backup may run while a mistaken delete is in progress, so the last one before the collection was far smaller may already lack
//! rows. Each backup is therefore compared with the *peak*: the largest that remains since the previous large loss, and the newest
//! among equals. A loss starts a new comparison, so a steady decline has one peak for each fifth that it loses.
//!
//! Caveat: a decline is not found if `--keep` removes each peak before a backup is far smaller.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::wire::CollectionRecord;

use super::history::{backups_of, is_far_smaller, names_of};
use super::identity;
use crate::folder::Folder;

/// A complete backup of one collection.
#[derive(Clone, Copy)]
pub(crate) struct Backup<'a> {
    pub(crate) folder: &'a Folder,
    pub(crate) record: &'a CollectionRecord,
    pub(crate) rows: u64,
}

/// A large loss.
pub(crate) struct Loss<'a> {
    pub(crate) peak: Backup<'a>,
    /// The first backup that was far smaller. `None` if `--keep` has removed it.
    pub(crate) smaller: Option<Backup<'a>>,
}

impl<'a> Backup<'a> {
    pub(crate) fn id(&self) -> &'a str {
        &self.folder.header.id
    }

    /// Returns its form in a header's `before_losses`.
    pub(super) fn key(&self) -> (String, CollectionId) {
        (self.id().to_owned(), self.record.id)
    }
}

/// Returns the complete backups of the wanted collections, oldest first.
pub(super) fn backups_where<'a>(
    history: &[&'a Folder],
    is_wanted: impl Fn(&CollectionRecord) -> bool,
) -> Vec<Backup<'a>> {
    let mut backups = Vec::new();
    for &folder in history {
        for entry in &folder.entries {
            let record = &entry.saved.collection;
            if let Some(totals) = entry.totals
                && is_wanted(record)
            {
                backups.push(Backup { folder, record, rows: totals.rows });
            }
        }
    }
    backups
}

/// Returns the losses among `backups`. Both are oldest first.
pub(super) fn losses<'a>(backups: &[Backup<'a>]) -> Vec<Loss<'a>> {
    let mut found = Vec::new();
    let Some(mut peak) = backups.first().copied() else { return found };
    for &next in &backups[1..] {
        if next.folder.header.before_losses.contains(&peak.key()) {
            // The loss was known before `next` began. The collection may have grown again since.
            found.push(Loss { peak, smaller: None });
            peak = next;
        } else if is_far_smaller(next.rows, peak.rows) {
            found.push(Loss { peak, smaller: Some(next) });
            peak = next;
        } else if next.rows >= peak.rows {
            peak = next;
        }
    }
    found
}

/// Returns the losses of a collection, and those under each name or alias that it has in a backup. One loss may be listed several
/// times, and its peak may be of another collection.
pub(crate) fn losses_of<'a>(history: &[&'a Folder], record: &CollectionRecord) -> Vec<Loss<'a>> {
    let mut found = losses(&backups_where(history, |other| identity(other) == identity(record)));
    let own = backups_of(history, record);
    let names: BTreeSet<&String> =
        own.iter().flat_map(|(_, entry)| names_of(&entry.saved.collection)).collect();
    for name in names {
        found.extend(losses(&backups_where(history, |other| other.has_name(name))));
    }
    found
}
