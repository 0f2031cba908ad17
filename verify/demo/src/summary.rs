//! The demo's findings, and whether they meet its guarantees.

use std::time::Duration;

use crate::totals::Totals;
use crate::verify::Verified;
use ruvector_cluster_local::progress::{format_count, format_duration};
use ruvector_cluster_witness::requests::Kind;

/// Number of cases printed per kind of violation.
const MAX_PRINTED: usize = 5;

/// All results of the demo.
#[derive(Clone, Debug)]
pub(crate) struct Summary {
    /// What was found at the end.
    pub(crate) verified: Verified,
    /// What the client observed during the run.
    pub(crate) totals: Totals,
    /// The time from the kill of a data node until all its shards served again.
    pub(crate) gap: Option<Duration>,
    /// The number of map revisions checked.
    pub(crate) revisions: usize,
    /// Changes that left too few copies of a shard outside one rack.
    pub(crate) rack_violations: Vec<String>,
}

impl Summary {
    /// Returns whether nothing was lost or wrong, no request failed outside the failover, and the rack rule always held.
    pub(crate) fn is_clean(&self) -> bool {
        let verified = &self.verified;
        let is_complete = verified.found == verified.expected && verified.expected > 0;
        let is_right = verified.lost.is_empty() && verified.wrong.is_empty() && self.totals.wrong.is_empty();
        let agrees = verified.disagreeing.is_empty() && verified.searches > 0;
        is_complete
            && is_right
            && agrees
            && self.totals.failed_outside == 0
            && self.rack_violations.is_empty()
    }

    /// Prints the final summary.
    pub(crate) fn print(&self) {
        let Self { verified, totals, .. } = self;
        let of = |operation| format_count(totals.succeeded.get(&operation).copied().unwrap_or(0));
        let succeeded: usize = totals.succeeded.values().sum();
        let failed = totals.failed_in_gap + totals.failed_outside;
        let agreeing = verified.searches - verified.disagreeing.len();
        let gap = self.gap.map_or_else(|| "none".to_owned(), format_duration);
        println!();
        println!("vectors expected     {}", format_count(verified.expected));
        println!(
            "vectors found        {}; lost {}, wrong {}",
            format_count(verified.found),
            verified.lost.len(),
            verified.wrong.len()
        );
        println!(
            "nearest neighbours   {agreeing} of {} searches match a brute-force search",
            verified.searches
        );
        println!(
            "requests sent        {}: {} reads, {} writes, {} searches succeeded; wrong results {}",
            format_count(succeeded + failed),
            of(Kind::Read),
            of(Kind::Write),
            of(Kind::Search),
            totals.wrong.len()
        );
        println!(
            "requests failed      {}: {} during the data node failover ({gap}) or sent to the killed node, {} others",
            format_count(failed),
            format_count(totals.failed_in_gap),
            format_count(totals.failed_outside)
        );
        println!(
            "longest wait         {} for one operation, with retries; {} without any successful response",
            format_duration(totals.longest_wait),
            format_duration(totals.longest_silence)
        );
        println!(
            "rack violations      {} in {} revisions of the shard map",
            self.rack_violations.len(),
            format_count(self.revisions)
        );
        self.print_violations();
        println!(
            "{}",
            if self.is_clean() {
                "OK: no acknowledged write was lost, and no result was wrong"
            } else {
                "FAILED"
            }
        );
    }

    fn print_violations(&self) {
        let kinds: [(&str, &[String]); 6] = [
            ("lost", &self.verified.lost),
            ("wrong value in the final read", &self.verified.wrong),
            ("search differs from brute force", &self.verified.disagreeing),
            ("wrong result under load", &self.totals.wrong),
            ("failed outside the failover", &self.totals.outside),
            ("rack violation", &self.rack_violations),
        ];
        for (kind, cases) in kinds {
            for case in cases.iter().take(MAX_PRINTED) {
                println!("  {kind}: {case}");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn clean() -> Summary {
        let verified = Verified { expected: 2, found: 2, searches: 1, ..Verified::default() };
        let totals = Totals {
            succeeded: BTreeMap::new(),
            failed_in_gap: 3,
            failed_outside: 0,
            outside: Vec::new(),
            wrong: Vec::new(),
            longest_silence: Duration::ZERO,
            longest_wait: Duration::ZERO,
        };
        Summary { verified, totals, gap: None, revisions: 1, rack_violations: Vec::new() }
    }

    #[test]
    fn anything_lost_wrong_or_failed_outside_the_gap_fails_the_demo() {
        assert!(clean().is_clean());
        let defects: [fn(&mut Summary); 7] = [
            |summary| summary.verified.found = 1,
            |summary| summary.verified.lost.push("x".to_owned()),
            |summary| summary.verified.wrong.push("x".to_owned()),
            |summary| summary.verified.disagreeing.push("x".to_owned()),
            |summary| summary.totals.wrong.push("x".to_owned()),
            |summary| summary.totals.failed_outside = 1,
            |summary| summary.rack_violations.push("x".to_owned()),
        ];
        for (n, defect) in defects.iter().enumerate() {
            let mut summary = clean();
            defect(&mut summary);
            assert!(!summary.is_clean(), "case {n}");
        }
    }
}
