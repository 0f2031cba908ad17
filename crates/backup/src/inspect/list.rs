//! Describes the backups of a target, as a table or as JSON. This module does no I/O.

use ruvector_cluster_protocol::wire::{CollectionRecord, Time};
use serde_json::{Value, json};

use crate::catalog::Catalog;
use crate::folder::{Folder, Form};
use crate::manifest::Totals;

const HEADINGS: [&str; 10] =
    ["BACKUP", "CLUSTER", "BEGAN", "COLLECTION", "STATE", "ROWS", "SKIPPED", "BYTES", "SNAPSHOT", "ENDED"];

/// A collection in a backup.
struct Listed<'a> {
    record: &'a CollectionRecord,
    state: &'static str,
    /// `None` unless it is complete.
    totals: Option<Totals>,
}

fn collections_of(folder: &Folder) -> Vec<Listed<'_>> {
    let mut listed = Vec::new();
    for record in &folder.header.collections {
        let entry = folder.entries.iter().find(|entry| entry.saved.collection.id == record.id);
        let totals = entry.and_then(|entry| entry.totals);
        let state = match entry {
            Some(_) if totals.is_some() => "complete",
            None if folder.damaged.iter().any(|(id, _)| *id == record.id) => "damaged",
            // Its run did not begin it, or `--keep` has removed it.
            None if folder.form == Form::Series => "absent",
            Some(_) | None => "incomplete",
        };
        listed.push(Listed { record, state, totals });
    }
    listed
}

/// Describes each manifest that can't be read.
pub(super) fn errors(catalog: &Catalog) -> Vec<String> {
    let of_collections = catalog.folders.iter().flat_map(|folder| &folder.damaged).map(|(_, error)| error);
    catalog.errors.iter().chain(of_collections).map(|error| format!("{error:#}")).collect()
}

pub(super) fn json(catalog: &Catalog) -> Value {
    let collection = |Listed { record, state, totals }: &Listed<'_>| {
        json!({
            "name": record.name, "id": record.id, "aliases": record.aliases, "state": state, "is_complete": totals.is_some(),
            "rows": totals.map(|all| all.rows), "skipped": totals.map(|all| all.lost), "bytes": totals.map(|all| all.bytes),
            "ended_at": totals.and_then(|all| all.ended_at),
        })
    };
    let backup = |folder: &Folder| {
        let (header, listed) = (&folder.header, collections_of(folder));
        let is_complete = listed.iter().all(|one| one.totals.is_some());
        let collections: Vec<Value> = listed.iter().map(collection).collect();
        let ended_at = listed.iter().filter_map(|one| one.totals?.ended_at).max();
        json!({
            "id": header.id, "cluster_id": header.cluster_id, "began_at": header.began_at, "kind": header.program,
            "is_complete": is_complete, "has_snapshot": folder.has_snapshot, "collections": collections,
            "ended_at": ended_at,
        })
    };
    json!({"backups": Vec::from_iter(catalog.folders.iter().map(backup)), "errors": errors(catalog)})
}

/// Returns a line for each collection of each backup.
pub(super) fn table(catalog: &Catalog) -> String {
    let mut lines = vec![HEADINGS.map(str::to_owned)];
    for folder in &catalog.folders {
        let listed = collections_of(folder);
        if listed.is_empty() {
            lines.push(cells(folder, "-", "complete", None));
        }
        lines.extend(listed.iter().map(|one| cells(folder, &one.record.name, one.state, one.totals)));
    }
    let width = |column: usize| lines.iter().map(|line| line[column].len()).max().unwrap_or_default();
    let widths: Vec<usize> = (0..HEADINGS.len()).map(width).collect();
    let mut text = String::new();
    for line in &lines {
        let padded =
            line.iter().zip(&widths).map(|(cell, width)| cell.clone() + &" ".repeat(width + 2 - cell.len()));
        text += padded.collect::<String>().trim_end();
        text.push('\n');
    }
    text
}

fn cells(folder: &Folder, name: &str, state: &str, totals: Option<Totals>) -> [String; HEADINGS.len()] {
    let header = &folder.header;
    let format = |time: Time| time.format("%Y-%m-%dT%H:%M:%SZ").to_string();
    let began = format(header.began_at);
    let ended = totals.and_then(|all| all.ended_at).map_or_else(|| "-".to_owned(), format);
    let numbers = totals.map(|all| [all.rows, all.lost, all.bytes].map(|number| number.to_string()));
    let [rows, skipped, bytes] = numbers.unwrap_or_else(|| ["-"; 3].map(str::to_owned));
    let snapshot = if folder.has_snapshot { "yes" } else { "no" };
    // A manifest is input, so its text must not control the terminal.
    [header.id.as_str(), &header.cluster_id, &began, name, state, &rows, &skipped, &bytes, snapshot, &ended]
        .map(|cell| cell.escape_default().to_string())
}
