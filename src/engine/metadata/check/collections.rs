//! Checks invariants 18 to 21 of `metadata/check.rs`, which concern collections.

use std::collections::BTreeSet;

use super::Findings;
use crate::engine::metadata::Metadata;
use crate::engine::metadata::collections::MAX_RESTORES;

pub(super) fn check_names(state: &Metadata, findings: &mut Findings) {
    let mut taken = BTreeSet::new();
    for row in state.collections() {
        let is_unique = row.names().all(|name| taken.insert(name.clone()));
        let fits_state = if row.is_dropped { row.aliases.is_empty() } else { row.purge_at_ms.is_none() };
        let fits_id = !row.id.is_default() || (!row.is_dropped && row.settings == state.default_settings());
        findings.require(is_unique && fits_state && fits_id, 18, || format!("invalid collection: {row:?}"));
    }
}

pub(super) fn check_shards(state: &Metadata, findings: &mut Findings) {
    for row in state.named_collections() {
        let is_whole =
            row.first_shards().all(|id| state.shard(id).is_some() && state.collection_of(id) == row.id);
        findings.require(is_whole && !state.is_purged(row.id), 19, || {
            format!("{row:?} lacks a shard, or is purged")
        });
    }
    let mut named = BTreeSet::new();
    for (id, entry) in state.shards.iter() {
        if entry.collection.is_default() {
            let holder = entry.row.copies().find(|node| state.is_named_only(node));
            findings.require(holder.is_none(), 20, || format!("{holder:?} has a copy of shard {id}"));
        } else {
            findings.require(state.collection(entry.collection).is_some(), 19, || {
                format!("shard {id} has no collection")
            });
            named.insert((entry.collection, *id));
        }
    }
    let is_indexed = named.into_iter().eq(state.named_shards.iter().map(|(key, ())| *key));
    findings
        .require(is_indexed, 9, || "the index of the collections' shards does not match the rows".to_owned());
}

pub(super) fn check_backups(state: &Metadata, findings: &mut Findings) {
    for (id, started_ms) in state.tables.backups.iter() {
        let is_valid = state.collection(*id).is_some() && *started_ms <= state.log_time_ms();
        findings.require(is_valid, 21, || format!("@{id} has a backup at {started_ms}"));
    }
    for (id, restores) in state.tables.data_restores.iter() {
        let is_valid = state.collection(*id).is_some() && (1..=MAX_RESTORES).contains(&restores.len());
        findings.require(is_valid, 21, || format!("@{id} has the unfinished restores {restores:?}"));
    }
}

pub(super) fn check_backups_step(before: &Metadata, after: &Metadata, findings: &mut Findings) {
    for row in after.collections() {
        let (was, now) = (before.last_backup_ms(row.id), after.last_backup_ms(row.id));
        findings
            .require(now >= was, 21, || format!("the backup of @{} went from {was:?} to {now:?}", row.id));
    }
}
