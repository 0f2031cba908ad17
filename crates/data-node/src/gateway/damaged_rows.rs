//! Explains the reads and searches that fail because they need a damaged row.
//!
//! A copy that can't serve such a request names the rows in its response. The gateway fails the request at once if they are
//! lost. If they wait for their repair, the gateway retries as usual, and names them if the deadline passes.
//!
//! A lost row can come back, so nothing here outlasts a request, and the error is retryable.

use std::collections::BTreeMap;
use std::time::Duration;

use ruvector_cluster_protocol::hashing::Partition;
use ruvector_cluster_protocol::ids::ShardId;
use tokio::time::Instant;

use super::{Gateway, HOLD_MS, Searched};
use crate::gateway::request_error::GatewayError;
use crate::peers::read_outcome::DamagedRows;
use crate::replica::Key;
use crate::store::ShardStore;
use crate::store::content::{Content, Stage};

/// The maximum number of keys that are named for one shard, and of shards in one error.
const MAX_NAMED: usize = 8;
/// How many damaged rows are examined for one that waits for its repair. Writes to the copy wait meanwhile.
const MAX_EXAMINED: usize = 1_024;
/// How long a report explains a failure. A request is retried every 50 ms, so a copy that still responds renews it by then.
const REPORT_VALID_FOR: Duration = Duration::from_secs(1);

/// The damaged rows that the copies have reported during one request, and when.
#[derive(Default)]
pub(super) struct DamageReports(BTreeMap<ShardId, (DamagedRows, Instant)>);

impl DamageReports {
    /// Records a copy's report. A loss takes precedence, since another copy may not have tried its repair yet.
    pub(super) fn add(&mut self, shard: ShardId, rows: Option<DamagedRows>) {
        if let Some(rows) = rows
            && self.0.get(&shard).is_none_or(|(earlier, _)| !earlier.are_lost)
        {
            self.0.insert(shard, (rows, Instant::now()));
        }
    }

    /// Forgets the keys outside `partition`, so that no error names them.
    pub(super) fn conceal_others(&mut self, partition: &Partition) {
        self.0.values_mut().for_each(|(rows, _)| rows.keys.retain(|key| partition.contains(key)));
    }

    /// Fails if one of the `unserved` shards has lost a row that the request needs.
    pub(super) fn check_not_lost(
        &self,
        unserved: impl IntoIterator<Item = ShardId>,
    ) -> Result<(), GatewayError> {
        let describe = |shard: ShardId| {
            let (rows, _) = self.0.get(&shard).filter(|(rows, _)| rows.are_lost)?;
            Some((rows.count, format!("{} damaged in every copy of shard {shard}", subject(rows))))
        };
        let (counts, causes): (Vec<u64>, Vec<String>) =
            unserved.into_iter().filter_map(describe).take(MAX_NAMED).unzip();
        let remedy = match counts[..] {
            [] => return Ok(()),
            [1] => "write it again, or delete it",
            _ => "write them again, or delete them",
        };
        Err(GatewayError::Unavailable(format!("{}: {remedy}", causes.join("; "))))
    }

    /// Returns the error for a request whose deadline has passed, if it was waiting for a repair in `shard`.
    pub(super) fn unrepaired(&self, shard: ShardId) -> Option<GatewayError> {
        let (rows, _) = self.0.get(&shard).filter(|(_, at)| at.elapsed() < REPORT_VALID_FOR)?;
        Some(GatewayError::Unavailable(format!(
            "{} damaged in shard {shard}, and the repair did not finish within {HOLD_MS} ms: see the cluster's health",
            subject(rows)
        )))
    }
}

impl<F> Searched<F> {
    /// Returns each shard's result, unless the search has skipped a lost row.
    pub(crate) fn into_complete(self) -> Result<Vec<F>, GatewayError> {
        let Some(key) = self.lost.first() else { return Ok(self.found) };
        Err(GatewayError::Unavailable(format!(
            "the search would skip rows that are damaged in every copy, such as {key:?}: write them again, or delete them"
        )))
    }
}

/// Names the rows, followed by "is" or "are".
fn subject(DamagedRows { keys, count, .. }: &DamagedRows) -> String {
    let named: Vec<String> = keys.iter().take(MAX_NAMED).map(|key| format!("{key:?}")).collect();
    match (count.saturating_sub(named.len() as u64), named.join(", ")) {
        (1, named) if named.is_empty() => "1 row is".to_owned(),
        (others, named) if named.is_empty() => format!("{others} rows are"),
        (0, named) if *count == 1 => format!("{named} is"),
        (0, named) => format!("{named} are"),
        (others, named) => format!("{named} and {others} more are"),
    }
}

impl<S: ShardStore> Gateway<S> {
    /// Returns the damaged rows that keep this node's copy from serving `keys`, or without keys, from serving a search.
    pub(super) fn damaged_rows(&self, shard: ShardId, keys: Option<&[Key]>) -> Option<DamagedRows> {
        let rows = self.copies.store(shard)?.inner().inspect(|content| blocking_rows(content, keys))??;
        // A copy that is out of sync may have missed the write that replaced a damaged row.
        self.router.in_sync_copies(shard).iter().any(|copy| copy.id == self.node).then_some(rows)
    }

    /// Returns those of `keys` that this node's copy knows to be lost. That holds for the whole shard, whichever copy was asked.
    pub(super) fn lost_rows(&self, shard: ShardId, keys: &[Key]) -> Option<DamagedRows> {
        self.damaged_rows(shard, Some(keys)).filter(|rows| rows.are_lost)
    }
}

fn blocking_rows(content: &Content, keys: Option<&[Key]>) -> Option<DamagedRows> {
    if !content.has_damage() {
        return None;
    }
    let Some(keys) = keys else {
        // A search skips lost rows, but waits for all others.
        let damaged = content.damaged_after(None).take(MAX_EXAMINED);
        let awaited = damaged.filter(|(_, stage)| **stage != Stage::Lost);
        let keys: Vec<Key> = awaited.take(MAX_NAMED).map(|(key, _)| key.clone()).collect();
        return (!keys.is_empty()).then(|| DamagedRows {
            keys,
            count: content.awaited_rows(),
            are_lost: false,
        });
    };
    let damaged = keys.iter().filter(|key| content.stage(key).is_some());
    let (lost, awaited): (Vec<&Key>, _) = damaged.partition(|key| content.stage(key) == Some(Stage::Lost));
    let are_lost = !lost.is_empty();
    let rows = if are_lost { lost } else { awaited };
    let keys = rows.iter().take(MAX_NAMED).map(|key| Key::clone(key)).collect();
    (!rows.is_empty()).then_some(DamagedRows { keys, count: rows.len() as u64, are_lost })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(keys: &[&str], count: u64, are_lost: bool) -> Option<DamagedRows> {
        Some(DamagedRows { keys: keys.iter().map(|key| Key::from(*key)).collect(), count, are_lost })
    }

    #[tokio::test(start_paused = true)]
    async fn row_that_awaits_its_repair_is_named_only_while_its_copy_responds() {
        let (mut reports, shard) = (DamageReports::default(), ShardId(2));
        reports.add(shard, rows(&["a"], 1, false));
        // The last attempt is cut short by the deadline.
        reports.add(shard, None);
        assert_eq!(reports.check_not_lost([shard]), Ok(()));
        let error = reports.unrepaired(shard).unwrap().to_string();
        assert!(error.starts_with(r#""a" is damaged in shard 2, and the repair did not finish"#), "{error}");
        tokio::time::sleep(REPORT_VALID_FOR).await;
        assert_eq!(reports.unrepaired(shard), None);
    }

    #[tokio::test(start_paused = true)]
    async fn rows_of_other_partitions_are_only_counted() {
        for (name, start) in [("a", r#""a/1" and 1 more are damaged"#), ("b", "2 rows are damaged")] {
            let (mut reports, shard) = (DamageReports::default(), ShardId(2));
            reports.add(shard, rows(&["a/1", "ab/1"], 2, false));
            reports.conceal_others(&Partition::new(name, "/".parse().unwrap()).unwrap());
            let error = reports.unrepaired(shard).unwrap().to_string();
            assert!(error.starts_with(start), "{error}");
        }
    }

    #[tokio::test]
    async fn lost_rows_of_all_unserved_shards_are_named() {
        let mut reports = DamageReports::default();
        reports.add(ShardId(0), rows(&["a", "b"], 5, true));
        reports.add(ShardId(0), rows(&["a"], 1, false));
        reports.add(ShardId(1), rows(&["c"], 1, true));
        assert_eq!(reports.check_not_lost([ShardId(2)]), Ok(()), "other copies have served shards 0 and 1");
        assert_eq!(
            reports.check_not_lost([0, 1].map(ShardId)).unwrap_err().to_string(),
            r#""a", "b" and 3 more are damaged in every copy of shard 0; "c" is damaged in every copy of shard 1: write them again, or delete them"#
        );
    }
}
