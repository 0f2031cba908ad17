//! Checks that rows stay findable however often they are written. Many graph indexes keep a node for each write, and a search
//! gets lost among dozens of equal nodes. A program that does so follows the protocol, so the result is only a warning.

use super::model::{Batch, MAX_CHANGES_PER_BATCH, Version};
use super::results::Recall;
use super::{Check, Stop};

/// More than the links of a node in common graph indexes, of which there are up to 64.
const WRITES_PER_ROW: u64 = 100;

impl Check<'_> {
    /// Returns a warning if the results differ from those of a fresh index.
    pub(super) fn check_rewrites(&self) -> Result<Option<String>, Stop> {
        let values = 0..self.samples.values.len().min(MAX_CHANGES_PER_BATCH);
        let batch_of = |number: Option<u64>| -> Batch {
            let change =
                |value: usize| (format!("row-{value}"), number.map(|number| Version::nth(number, value)));
            values.clone().map(change).collect()
        };
        for (removes, how) in [(false, "overwritten"), (true, "deleted and written again")] {
            let dir = tempfile::tempdir_in(&self.dir)?;
            let mut index = self.subject.open(dir.path(), self.samples)?;
            for number in 1..=WRITES_PER_ROW {
                if removes {
                    index.apply(&batch_of(None), self.samples)?;
                }
                index.apply(&batch_of(Some(number)), self.samples)?;
            }
            let (expected, mut recall) = (self.fresh_results(&index.held)?, Recall::default());
            for (expected, actual) in expected.iter().zip(index.query_all(self.samples, None)?) {
                recall.compare(expected, &actual, self.flags.min_recall);
            }
            index.close()?;
            if recall.share() < self.flags.min_recall {
                return Ok(Some(format!(
                    "queries miss rows that were {how} {WRITES_PER_ROW} times with the same value (recall {:.3}): if the index \
                     keeps replaced entries, insert each distinct value only once, or rebuild the index",
                    recall.share()
                )));
            }
        }
        Ok(None)
    }
}
