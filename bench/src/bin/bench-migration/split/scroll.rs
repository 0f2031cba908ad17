//! Scrolls through all vectors, and checks that each is returned exactly once. No key is added or deleted meanwhile.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail};
use ruvector_cluster_local::progress::format_count;
use ruvector_cluster_witness::requests::{FailedAttempt, Kind, Sample};
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::client::DataClient;
use crate::finding::Finding;
use crate::keys::{KeyIndex, Keys};
use crate::load::Targets;

/// Points per page.
const PAGE: usize = 1_000;
/// The pause between two pages under load, so that a cursor is open at nearly every cut.
const PAUSE: Duration = Duration::from_millis(250);
/// Attempts per page. Each failed one is recorded.
const ATTEMPTS: usize = 3;

#[derive(Deserialize)]
struct Page {
    points: Vec<Point>,
    next_cursor: Option<String>,
}

#[derive(Deserialize)]
struct Point {
    id: String,
    vector: Option<Vec<f32>>,
}

/// The totals of complete scrolls.
#[derive(Debug, Default)]
pub(super) struct Scrolls {
    expected: usize,
    /// Vectors that were missing, outdated or damaged.
    lost: usize,
    /// Vectors that were returned again, or were never written.
    surplus: usize,
}

impl Scrolls {
    /// Scrolls slowly through the ids until `stop` is cancelled. Then completes the current scroll at full speed.
    pub(super) async fn repeat(
        mut self,
        client: DataClient,
        targets: Targets,
        stop: CancellationToken,
    ) -> Result<Self> {
        while !stop.is_cancelled() {
            self.scroll(&client, &targets, &[], Some(&stop)).await?;
        }
        Ok(self)
    }

    /// Scrolls once, and compares every vector with its acknowledged version. No write may be in flight.
    pub(super) async fn read_back(&mut self, client: &DataClient, targets: &Targets) -> Result<()> {
        client.log().set_activity("reading every vector back");
        self.scroll(client, targets, &["vector"], None).await
    }

    async fn scroll(
        &mut self,
        client: &DataClient,
        targets: &Targets,
        with: &[&str],
        slow_until: Option<&CancellationToken>,
    ) -> Result<()> {
        let keys = client.keys();
        let (mut unseen, mut cursor) = (by_name(keys), None);
        // The bound ends a scroll whose cursor does not advance.
        for _ in 0..=keys.count() {
            let page = read_page(client, targets, with, cursor).await?;
            page.points.iter().for_each(|point| self.check(keys, &mut unseen, point));
            cursor = page.next_cursor;
            if let Some(stop) = slow_until {
                stop.run_until_cancelled(tokio::time::sleep(PAUSE)).await;
            }
            if cursor.is_none() {
                break;
            }
        }
        self.expected += keys.count();
        self.lost += unseen.len();
        Ok(())
    }

    fn check(&mut self, keys: &Keys, unseen: &mut BTreeMap<&str, KeyIndex>, point: &Point) {
        let Some(key) = unseen.remove(point.id.as_str()) else {
            self.surplus += 1;
            return;
        };
        if let Some(vector) = &point.vector {
            let versions = keys.ledger.versions(&key);
            let is_current = keys
                .version_of(key, vector)
                .is_some_and(|version| versions.allow(versions.acknowledged, version));
            self.lost += usize::from(!is_current);
        }
    }

    pub(super) fn finding(&self, scenario: &str) -> Finding {
        let [lost, surplus, expected] = [self.lost, self.surplus, self.expected].map(format_count);
        let what = format!("{scenario}: vectors lost / returned twice by scrolls");
        Finding::new(what, format!("{lost} / {surplus} of {expected}"))
            .require("0 / 0", self.lost + self.surplus == 0 && self.expected > 0)
    }
}

fn by_name(keys: &Keys) -> BTreeMap<&str, KeyIndex> {
    (0..keys.count()).map(|key| (keys.name(key), key)).collect()
}

async fn read_page(
    client: &DataClient,
    targets: &Targets,
    with: &[&str],
    cursor: Option<String>,
) -> Result<Page> {
    let (body, log) = (json!({"limit": PAGE, "with": with, "cursor": cursor}), client.log());
    for _ in 0..ATTEMPTS {
        let (target, sent) = (targets.any(), Instant::now());
        match client.query(&target, "/v1/scroll", Some(&body)).await {
            Ok(page) => {
                log.record_success(Sample::new(Kind::Read, sent));
                return Ok(page);
            }
            Err(error) => {
                log.record_failure(FailedAttempt::new(Kind::Read, &target, sent, &format!("{error:#}")))
            }
        }
    }
    bail!("a page of a scroll failed {ATTEMPTS} times")
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_witness::ledger::WriteResult;

    use super::*;

    #[test]
    fn duplicate_outdated_and_missing_vectors_are_detected() {
        let keys = Keys::new(1, 3);
        for key in [0, 1, 1, 2] {
            keys.ledger.settle(&key, keys.ledger.attempt(&key), WriteResult::Acknowledged);
        }
        let (mut scrolls, mut unseen) = (Scrolls::default(), by_name(&keys));
        for key in [0, 0, 1] {
            let point = Point { id: keys.name(key).to_owned(), vector: Some(keys.vector(key, 1)) };
            scrolls.check(&keys, &mut unseen, &point);
        }
        assert_eq!((scrolls.surplus, scrolls.lost, unseen.len()), (1, 1, 1));
    }
}
