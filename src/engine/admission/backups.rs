//! Decides whether the report of a backup becomes a log entry. It is the only write that a `reader` token may make, so each
//! collection has a budget of entries.

use std::collections::BTreeMap;
use std::time::Duration;

use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::unstable::LeakyBucket;

use super::Refusal;
use crate::engine::leader_view::Now;
use crate::engine::metadata::Metadata;
use crate::engine::metadata::collections::CollectionCommand;
use crate::engine::text::duration;

/// A start that is this far in the future counts as now. A later one says nothing about the backup's age.
const MAX_SKEW_MS: u64 = 5 * 60_000;
/// A collection gets this many entries at once, and then one in each interval. That is 4 a second for 256 collections.
const BURST: u64 = 20;
const INTERVAL_MS: u64 = 60_000;

/// The recent entries of each collection, in boot time. It is not replicated.
#[derive(Default)]
pub(crate) struct ReportBudget(BTreeMap<CollectionId, LeakyBucket>);

impl ReportBudget {
    fn take(&mut self, id: CollectionId, boot_ms: u64) -> Result<(), Refusal> {
        let now = Duration::from_millis(boot_ms);
        self.0.retain(|_, bucket| !bucket.level(now).is_zero());
        let cost = Duration::from_millis(INTERVAL_MS);
        let capacity = Duration::from_millis(BURST * INTERVAL_MS);
        if !self.0.entry(id).or_default().try_add(now, cost, capacity) {
            // Not 429, whose retries would delay the end of a backup that is complete.
            return Err(Refusal::Conflict(format!(
                "too many backups of @{id} were reported: at most one a minute is recorded"
            )));
        }
        Ok(())
    }
}

/// Returns `None` if this backup or a later one is recorded already. `reported_ms` is its start on the client's wall clock.
pub(crate) fn plan_report(
    state: &Metadata,
    budget: &mut ReportBudget,
    id: CollectionId,
    reported_ms: i64,
    now: Now,
) -> Result<Option<CollectionCommand>, Refusal> {
    let reported_ms =
        u64::try_from(reported_ms).map_err(|_| Refusal::invalid("`started_at` is before 1970"))?;
    let day_ms = state.day_ms(now.wall_ms);
    let ahead_ms = reported_ms.saturating_sub(day_ms);
    if ahead_ms > MAX_SKEW_MS {
        let ahead = duration(ahead_ms);
        return Err(Refusal::Invalid(format!(
            "`started_at` is {ahead} ahead of the leader's clock: check the clocks of both machines"
        )));
    }
    // The age is the same in log time.
    let age_ms = day_ms.saturating_sub(reported_ms);
    let started_ms = now.wall_ms.saturating_sub(age_ms);
    if Some(started_ms) <= state.last_backup_ms(id) {
        return Ok(None);
    }
    budget.take(id, now.boot_ms)?;
    Ok(Some(CollectionCommand::RecordBackup { id, started_ms }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_refills_and_belongs_to_one_collection() {
        let mut budget = ReportBudget::default();
        let mut accepted =
            |id, boot_ms| (0..100).filter(|_| budget.take(CollectionId(id), boot_ms).is_ok()).count() as u64;
        assert_eq!(accepted(0, 0), BURST);
        assert_eq!(accepted(0, INTERVAL_MS - 1), 0);
        assert_eq!(accepted(0, INTERVAL_MS), 1);
        assert_eq!(accepted(1, INTERVAL_MS), BURST);
        assert_eq!(accepted(0, 1_000 * INTERVAL_MS), BURST);
    }

    #[test]
    fn start_in_the_future_counts_as_now_or_is_refused() {
        let (id, now) = (CollectionId::DEFAULT, Now { boot_ms: 0, wall_ms: 1_000 });
        let plan = |ms| plan_report(&Metadata::new(), &mut ReportBudget::default(), id, ms, now);
        assert_eq!(plan(400), Ok(Some(CollectionCommand::RecordBackup { id, started_ms: 400 })));
        assert_eq!(plan(301_000), plan(1_000));
        assert!(plan(301_001).is_err() && plan(i64::MAX).is_err() && plan(-1).is_err());
    }
}
