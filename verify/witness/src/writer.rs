//! Numbers the attempts of a client's writes to the data nodes, and merges their failures into one outcome.
//!
//! It builds `X-Write-Id` from the reference, as a plain HTTP client would, so it can't share a bug with the product's clients.
//! Each write has one key.

use crate::ledger::WriteResult;
use crate::vectors::Failure;

/// A client that runs one write at a time.
#[derive(Debug)]
pub struct Writer {
    id: u64,
    sequence: u64,
    attempt: u32,
    /// The outcome of the current write, unless an attempt succeeds.
    outcome: WriteResult,
    is_fenced: bool,
}

impl Writer {
    /// Creates a writer. `id` must be unique in the cluster.
    #[must_use]
    pub fn new(id: u64) -> Self {
        Self { id, sequence: 0, attempt: 0, outcome: WriteResult::Rejected, is_fenced: false }
    }

    /// Returns the writer's id.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Begins the next write, which gives the previous one up.
    pub fn begin(&mut self) {
        *self = Self { sequence: self.sequence + 1, ..Self::new(self.id) };
    }

    /// Returns the `X-Write-Id` of the write's next attempt.
    pub fn next_attempt(&mut self) -> String {
        self.attempt += 1;
        format!("{:016x}-{}-{}", self.id, self.sequence, self.attempt)
    }

    /// Whether the current write has had more than one attempt.
    #[must_use]
    pub fn has_retried(&self) -> bool {
        self.attempt > 1
    }

    /// Whether a primary has fenced the write, so that it must not be sent again.
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        self.is_fenced
    }

    /// Records a failed attempt, and returns the outcome of all attempts so far.
    pub fn note_failure(&mut self, failure: &Failure) -> WriteResult {
        if let Some(next_sequence) = failure.problem["next_sequence"].as_u64() {
            self.sequence = self.sequence.max(next_sequence);
            self.is_fenced = true;
        }
        // A refusal says nothing about an earlier attempt.
        if failure.outcome == WriteResult::Unknown {
            self.outcome = WriteResult::Unknown;
        }
        self.outcome
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn failure(outcome: WriteResult, problem: Value) -> Failure {
        Failure { reason: String::new(), outcome, problem }
    }

    #[test]
    fn write_is_rejected_only_if_every_attempt_is() {
        let mut writer = Writer::new(1);
        let rejected = failure(WriteResult::Rejected, Value::Null);
        writer.begin();
        assert_eq!(writer.note_failure(&rejected), WriteResult::Rejected);
        assert_eq!(writer.note_failure(&failure(WriteResult::Unknown, Value::Null)), WriteResult::Unknown);
        assert_eq!(writer.note_failure(&rejected), WriteResult::Unknown);
        writer.begin();
        assert_eq!(writer.note_failure(&rejected), WriteResult::Rejected);
    }

    #[test]
    fn fenced_write_is_not_sent_again_and_the_next_one_skips_ahead() {
        let mut writer = Writer::new(0xab);
        writer.begin();
        assert_eq!(writer.next_attempt(), "00000000000000ab-1-1");
        assert_eq!(writer.next_attempt(), "00000000000000ab-1-2");
        writer.note_failure(&failure(WriteResult::Unknown, json!({ "next_sequence": 70 })));
        assert!(writer.is_fenced());
        writer.begin();
        assert_eq!(writer.next_attempt(), "00000000000000ab-71-1");
    }
}
