//! Prints a collection's warnings, and names the placement rules that a command removes in passing.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::wire::{Collection, PlacementRules};

use crate::admin::connected::{Connected, filtered};
use crate::admin::output::list;
use crate::admin::terminal::note;

fn lines(collection: &Collection) -> impl Iterator<Item = String> {
    collection.warnings.iter().map(|warning| format!("Warning: in {}, {warning}.", collection.record.name))
}

pub(in crate::admin) fn print(collection: &Collection) {
    lines(collection).for_each(|line| note(&line));
}

/// Returns the warnings of all collections, or none if they can't be read.
pub(in crate::admin) async fn fetch(cluster: &Connected) -> BTreeSet<String> {
    let listed = cluster.list::<Collection>("collections", &filtered("/v1/collections", &[])).await;
    listed.iter().flat_map(|(_, collections)| collections).flat_map(lines).collect()
}

/// Names the restrictions of `old` that `new` lacks.
pub(super) fn print_removed(old: &PlacementRules, new: &PlacementRules) {
    let required = old.require.iter().filter(|(label, _)| !new.require.contains_key(*label));
    let mut removed: Vec<String> =
        required.map(|(label, values)| format!("require {label}={}", list(values))).collect();
    for (label, values) in &old.exclude {
        let is_removed = |value: &&String| new.exclude.get(label).is_none_or(|kept| !kept.contains(*value));
        removed.extend(values.iter().filter(is_removed).map(|value| format!("exclude {label}={value}")));
    }
    if !removed.is_empty() {
        note(&format!(
            "Warning: the new rules replace all others, so these no longer apply: {}.",
            removed.join("; ")
        ));
    }
}
