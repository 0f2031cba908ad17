//! The retention of released versions, which no later one may exceed without a new flag. Never change these rules, and don't let
//! them call the current ones.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::wire::CollectionRecord;

use crate::catalog::history::{backups_of, complete_backups, names_of};
use crate::catalog::retention::{Limits, Standing};
use crate::folder::{Entry, Folder};
use crate::manifest::Totals;

fn is_far_smaller(rows: u64, before: u64) -> bool {
    before.saturating_sub(rows) > rows / 4
}

fn is_displaced(backups: &[Option<Totals>], at: usize, standing: Standing) -> bool {
    let keep = if let Standing::Saved { keep } = standing { keep.get() } else { usize::MAX };
    let newer = Vec::from_iter(backups[at + 1..].iter().flatten());
    match backups[at] {
        Some(Totals { lost: 0, .. }) => newer.iter().filter(|totals| totals.lost == 0).count() >= keep,
        Some(_) => newer.len() >= keep,
        None => !newer.is_empty() || matches!(standing, Standing::Gone | Standing::Purged),
    }
}

/// Returns the indexes of the backups that version 0.1.15 removes.
pub(super) fn removed_by_0_1_15(backups: &[Option<Totals>], standing: Standing) -> Vec<usize> {
    let (mut expired, kept): (Vec<usize>, Vec<usize>) =
        (0..backups.len()).partition(|at| is_displaced(backups, *at, standing));
    let rows = |at: usize| backups[at].map_or(0, |totals| totals.rows);
    if let Some(kept) = kept.into_iter().map(rows).max()
        && let Some(largest) = expired.iter().copied().max_by_key(|at| rows(*at))
        && is_far_smaller(kept, rows(largest))
    {
        expired.retain(|at| *at != largest);
    }
    expired
}

/// Returns the positions of the folders from which version 0.1.16 removes the collection.
pub(super) fn removed_by_0_1_16(
    history: &[&Folder],
    record: &CollectionRecord,
    standing: Standing,
    limits: &Limits,
) -> Vec<usize> {
    let backups = backups_of(history, record);
    let totals = Vec::from_iter(backups.iter().map(|(_, entry)| entry.totals));
    let rows = |at: usize| totals[at].map_or(0, |totals| totals.rows);
    let is_older = |at: usize, limit_ms: Option<u64>| {
        let age = limits.now - history[backups[at].0].header.began_at;
        limit_ms.is_some_and(|limit_ms| age.num_milliseconds() >= limit_ms as i64)
    };
    let (expired, kept): (Vec<usize>, Vec<usize>) = (0..backups.len()).partition(|at| {
        is_displaced(&totals, *at, standing)
            || (matches!(standing, Standing::Purged) && is_older(*at, limits.purged_ms))
    });
    let largest_kept = kept.into_iter().map(rows).max();
    let is_removed = |at: &usize| {
        let (position, entry) = backups[*at];
        let mut later_good = totals[at + 1..].iter().flatten().filter(|totals| totals.lost == 0);
        let is_far_larger = largest_kept.is_some_and(|kept| is_far_smaller(kept, rows(*at)))
            && later_good.all(|totals| totals.rows < rows(*at));
        let is_spared = is_far_larger || precedes_loss(history, position, entry);
        !is_last_under_a_name(&history[position + 1..], entry, limits)
            && (!is_spared || is_older(*at, limits.spared_ms))
    };
    expired.into_iter().filter(is_removed).map(|at| backups[at].0).collect()
}

/// Returns what version 0.1.16 records in a new header, if all backups can be read.
pub(super) fn before_losses(history: &[&Folder]) -> BTreeSet<(String, CollectionId)> {
    let mut found = BTreeSet::new();
    for (position, folder) in history.iter().enumerate() {
        let entries = folder.entries.iter().filter(|entry| precedes_loss(history, position, entry));
        found.extend(entries.map(|entry| (folder.header.id.clone(), entry.saved.collection.id)));
    }
    found
}

fn is_last_under_a_name(later: &[&Folder], entry: &Entry, limits: &Limits) -> bool {
    let Some(totals) = entry.totals else { return false };
    names_of(&entry.saved.collection).filter(|name| limits.names_in_use.contains(*name)).any(|name| {
        !complete_backups(later)
            .any(|(other, next)| other.has_name(name) && (next.lost == 0 || totals.lost > 0))
    })
}

fn precedes_loss(history: &[&Folder], position: usize, entry: &Entry) -> bool {
    let Some(totals) = entry.totals else { return false };
    let record = &entry.saved.collection;
    let later = &history[position + 1..];
    let by_id = complete_backups(later).find(|(other, _)| other.id == record.id);
    let by_name =
        names_of(record).filter_map(|name| complete_backups(later).find(|(other, _)| other.has_name(name)));
    let key = (history[position].header.id.clone(), record.id);
    later.iter().any(|folder| folder.header.before_losses.contains(&key))
        || by_name.chain(by_id).any(|(_, next)| is_far_smaller(next.rows, totals.rows))
}
