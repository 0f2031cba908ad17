//! Reports damaged, lost and repaired data, and deleted data that can't leave a disk.
//!
//! Damage affects the status only until it is repaired. A notice then remains, since the disk may be failing.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::{CollectionId, NodeId};
use ruvector_cluster_protocol::wire::CopyIntegrity;
use ruvector_cluster_protocol::wire::HealthStatus::{Degraded, Healthy, Unavailable};

use super::backups::restore_advice;
use super::code::Code;
use super::collections::{is_active, naming};
use super::issue::Issue;
use super::message::{Message, owner_of};
use super::{Remedy, displaced};
use crate::engine::coordinator::storage_reports::StorageReports;
use crate::engine::leader_view::LeaderView;
use crate::engine::metadata::Metadata;
use crate::engine::metadata::integrity::{DamageCounts, DamageRow};
use crate::engine::text::{bytes, bytes_needed, counted, row_ids, some};

/// How long repaired damage is reported: a day, so that it outlasts a night.
const RECENT_MS: u64 = 24 * 3_600_000;

/// What to do about damaged files that are not replaced yet.
pub(crate) const FILES_ADVICE: &str = "Their nodes replace them automatically, which needs free space for another copy of the \
                                       shard. If this lasts, free disk space, or see the nodes' logs";

/// A way in which rows are not repaired.
pub(crate) struct Problem {
    code: Code,
    pub(crate) what: &'static str,
    pub(crate) advice: &'static str,
    /// Whether a restore into the serving collection replaces such rows.
    pub(crate) is_restorable: bool,
    /// Whether a copy with such rows serves no searches.
    blocks_searches: bool,
    /// Returns the number of such rows in a copy, and their first ids.
    rows: fn(&CopyIntegrity) -> (u64, &[String]),
}

pub(crate) const PROBLEMS: [Problem; 3] = [
    Problem {
        code: Code::RowsLost,
        what: "rows that are lost, because no copy has them intact",
        advice: "Reads of these ids fail, and searches skip them. They return if a node that had an earlier copy \
                 comes back with them. Otherwise write them again, or delete them",
        is_restorable: true,
        blocks_searches: false,
        rows: |copy| (copy.lost_rows, copy.lost_ids.as_slice()),
    },
    Problem {
        code: Code::RowsDamaged,
        what: "damaged rows that wait for a good copy",
        advice: "These copies serve no searches meanwhile. The rows are repaired automatically once the \
                 shards' other copies are back, or the disk's read errors have passed. Write or delete these \
                 ids only if neither will happen",
        is_restorable: false,
        blocks_searches: true,
        rows: |copy| (copy.damaged_rows, copy.damaged_ids.as_slice()),
    },
    Problem {
        code: Code::RowsDiffer,
        what: "rows that differ between in-sync copies, with no majority to decide",
        advice: "Write these ids again",
        is_restorable: false,
        blocks_searches: false,
        rows: |copy| (copy.differing_rows, copy.differing_ids.as_slice()),
    },
];

impl Problem {
    /// Describes the rows of a copy that have this problem, if there are any.
    pub(crate) fn describe(&self, node: &NodeId, copy: &CopyIntegrity) -> Option<String> {
        Some(self.message(node, copy, None)?.text)
    }

    fn message(&self, node: &NodeId, copy: &CopyIntegrity, owner: Option<CollectionId>) -> Option<Message> {
        let (count, first) = Some((self.rows)(copy)).filter(|(count, _)| *count > 0)?;
        let kept = copy.kept.as_ref().map(|kept| format!("; damaged files are kept in {kept}"));
        let rows = format!("{} of shard {} on {node} (ids: ", counted(count, "row"), copy.shard);
        let ids = row_ids(count, first);
        let ids = if first.is_empty() { Message::from(ids) } else { Message::data(owner, ids) };
        Some(Message::from(rows) + ids + kept.unwrap_or_default() + ")")
    }

    fn finding<'a>(
        &self,
        state: &Metadata,
        copies: impl Iterator<Item = (&'a NodeId, &'a CopyIntegrity)>,
    ) -> Option<Issue> {
        let copies: Vec<_> = copies.filter(|(_, copy)| (self.rows)(copy).0 > 0).collect();
        let &(first_node, first) = copies.first()?;
        let remedy = Remedy::VerifyShard(first.shard);
        let advice = match restore_advice(state, first_node, first.shard).filter(|_| self.is_restorable) {
            Some(restore) => format!("{}. {restore}. Then", self.advice),
            None => format!("{}. Then", self.advice),
        };
        let active = || copies.iter().filter(|(_, copy)| is_active(state, copy.shard));
        let has_primary = active().any(|(node, copy)| {
            state.shard(copy.shard).is_some_and(|row| row.primary.as_ref() == Some(*node))
        });
        let status = match active().next() {
            None => Healthy,
            Some(_) if self.blocks_searches && has_primary => Unavailable,
            Some(_) => Degraded,
        };
        let described =
            copies.iter().filter_map(|(node, copy)| self.message(node, copy, owner_of(state, copy.shard)));
        let nodes: BTreeSet<&NodeId> = copies.iter().map(|(node, _)| *node).collect();
        let collections = naming(state, copies.iter().map(|(_, copy)| copy.shard));
        let detail = Message::from(self.what) + ": " + Message::some(described) + collections;
        Some(Issue::new(self.code, status, detail).about(nodes).remedy(&advice, remedy))
    }
}

/// Returns all findings of this module.
pub(crate) fn findings(
    state: &Metadata,
    view: &LeaderView,
    reports: &StorageReports,
    log_ms: u64,
) -> Vec<Issue> {
    let unresolved = PROBLEMS.iter().filter_map(|problem| problem.finding(state, reports.unresolved()));
    unresolved
        .chain(displaced::finding(state, reports.displaced()))
        .chain(damaged_files(state, reports))
        .chain(repaired(state, log_ms))
        .chain(blocked_compactions(view, reports))
        .collect()
}

/// Returns the findings about the rows of one collection.
pub(super) fn in_collection(state: &Metadata, reports: &StorageReports, id: CollectionId) -> Vec<Issue> {
    let is_own = |shard| state.shard(shard).is_some() && state.collection_of(shard) == id;
    let copies: Vec<_> = reports.unresolved().filter(|(_, copy)| is_own(copy.shard)).collect();
    let displaced = displaced::finding(state, reports.displaced().filter(|(_, rows)| is_own(rows.shard)));
    PROBLEMS
        .iter()
        .filter_map(|problem| problem.finding(state, copies.iter().copied()))
        .chain(displaced)
        .collect()
}

/// Iterates over the copies of registered nodes that had damage in the last day, newest first.
pub(crate) fn recent(state: &Metadata, log_ms: u64) -> impl Iterator<Item = &DamageRow> {
    let rows = state.recorded_damage().iter().rev().filter(|row| state.node(&row.node).is_some());
    rows.filter(move |row| log_ms.saturating_sub(row.at_ms) < RECENT_MS)
}

/// This is a notice, since [`PROBLEMS`] report any rows that such a file lacks.
fn damaged_files(state: &Metadata, reports: &StorageReports) -> Option<Issue> {
    let described = reports.damaged_files().map(|files| {
        let of = files.shard.map_or("the data directory".to_owned(), |shard| format!("shard {shard}"));
        let what = format!("{} of {of} on {} (", counted(files.count, "file"), files.node);
        let owner = files.shard.and_then(|shard| owner_of(state, shard));
        (files.node, Message::from(what) + Message::data(owner, files.detail) + ")")
    });
    let (nodes, texts): (BTreeSet<&NodeId>, Vec<Message>) = described.unzip();
    nodes.first()?;
    let collections = naming(state, reports.damaged_files().filter_map(|files| files.shard));
    let detail =
        Message::from("damaged files that are not replaced yet: ") + Message::some(texts) + collections;
    let finding = Issue::new(Code::FilesDamaged, Healthy, detail).about(nodes);
    Some(finding.remedy(&format!("{FILES_ADVICE}. To see the disks"), Remedy::ListNodesWide))
}

fn repaired(state: &Metadata, log_ms: u64) -> Option<Issue> {
    let copies = recent(state, log_ms).filter_map(|row| {
        let DamageCounts { repaired_rows, repaired_files, .. } = row.counts;
        let (rows, files) = (counted(repaired_rows, "row"), counted(repaired_files, "file"));
        let text = match row.shard {
            Some(shard) => format!("shard {shard} on {} ({rows}, {files})", row.node),
            None => format!("the data directory of {} ({files})", row.node),
        };
        (repaired_rows > 0 || repaired_files > 0).then_some((&row.node, text))
    });
    let (nodes, texts): (BTreeSet<&NodeId>, Vec<String>) = copies.unzip();
    nodes.first()?;
    let detail = format!("damaged data was repaired in the last 24 hours: {}", some(texts));
    let advice = "Check the disks of these nodes, and drain a node if its damage recurs. To see the files";
    Some(
        Issue::new(Code::DamageRepaired, Healthy, detail)
            .about(nodes)
            .remedy(advice, Remedy::ListDamageEvents),
    )
}

fn blocked_compactions(view: &LeaderView, reports: &StorageReports) -> Option<Issue> {
    let blocked = reports.0.iter().filter_map(|(node, report)| {
        let compaction = report.blocked_compaction?;
        let free = view.nodes.get(node).and_then(|last| last.disk_free_bytes);
        let has = free.map(|free| format!(" (it has {})", bytes(free))).unwrap_or_default();
        let needed = bytes_needed(compaction.needed_bytes);
        Some((node, format!("{node} needs {needed} free to compact shard {}{has}", compaction.shard)))
    });
    let (nodes, texts): (Vec<&NodeId>, Vec<String>) = blocked.unzip();
    nodes.first()?;
    let detail = format!("deleted data stays on disk for lack of space: {}", some(texts));
    let advice = "Free that much space, grow the disks, or move copies away. The compactions then start \
                  automatically. To see the disks";
    Some(
        Issue::new(Code::CompactionBlocked, Healthy, detail)
            .about(nodes)
            .remedy(advice, Remedy::ListNodesWide),
    )
}
