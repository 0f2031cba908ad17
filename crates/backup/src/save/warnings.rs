//! Words what a run has to tell about the earlier backups of a series. This module does no I/O.

use std::cmp::Reverse;

use ruvector_cluster_protocol::wire::CollectionRecord;

use crate::catalog::losses::{Loss, losses_of};
use crate::catalog::retention::{Limits, Removal, Standing};
use crate::catalog::{NAMED_BACKUPS, complete_in, identity};
use crate::folder::Folder;
use crate::progress::counted;

/// Names the peak, if the collection's backup in the folder at `position` is the first that shows a large loss.
pub(super) fn of_loss(history: &[&Folder], position: usize, record: &CollectionRecord) -> Option<String> {
    let mut shown = Vec::new();
    for Loss { peak, smaller } in losses_of(history, record) {
        if let Some(smaller) = smaller
            && smaller.id() == history[position].header.id
            && identity(smaller.record) == identity(record)
        {
            shown.push((peak, smaller.rows));
        }
    }
    let (peak, rows) = shown.into_iter().max_by_key(|(peak, _)| peak.rows)?;
    Some(format!(
        "{} has {}, but an earlier backup has {}: if data is missing, restore it with `--backup {}` and `--collection {}`",
        record.name,
        counted(rows, "row"),
        peak.rows,
        peak.id(),
        peak.record.name
    ))
}

/// Explains the backups that stay beyond `--keep`, and a removal of what may be another schedule's.
pub(super) fn of_removal(
    history: &[&Folder],
    record: &CollectionRecord,
    standing: Standing,
    limits: &Limits,
    removal: &Removal,
) -> Vec<String> {
    let name = &record.name;
    let rows_at = |position: &usize| complete_in(history[*position], record).map(|(_, totals)| totals.rows);
    let mut warnings = Vec::new();
    if !removal.spared.is_empty() {
        let mut latest = Vec::from_iter(removal.spared.iter().rev().take(NAMED_BACKUPS));
        latest.sort_by_key(|position| Reverse(rows_at(position)));
        let describe = |position: &usize| {
            let rows = counted(rows_at(position).unwrap_or_default(), "row");
            format!("`--backup {}` ({rows})", history[*position].header.id)
        };
        warnings.push(format!(
            "--keep spares {} of {name} from before a large loss: if data is missing, restore it with `--collection {name}` and \
             {}; --keep-spared limits their age",
            counted(removal.spared.len() as u64, "backup"),
            Vec::from_iter(latest.into_iter().map(describe)).join(" or ")
        ));
    }
    let Standing::Saved { keep } = standing else { return warnings };
    let higher = Vec::from_iter(removal.other_schedules.iter().filter(|other| **other > keep));
    if let Some(highest) = higher.iter().max() {
        warnings.push(format!(
            "--keep {keep} leaves {} of {name} from a schedule with --keep {highest}: give each schedule a target of its own, or \
             add --lower-keep if you have lowered the number",
            counted(higher.len() as u64, "older backup")
        ));
    }
    let complete = removal.removed.iter().filter(|position| rows_at(position).is_some());
    let mut keeps = complete.filter_map(|position| history[*position].header.keep);
    if let Some(other) = keeps.find(|other| *other < keep || (*other > keep && !limits.lowers_keep)) {
        warnings.push(format!(
            "--keep {keep} removes a backup of {name} that was made with --keep {other}: unless you have changed the number, give \
             each schedule a target of its own"
        ));
    }
    warnings
}
