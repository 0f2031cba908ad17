//! Tracks the calls that a program has, and distinguishes a busy program from one that hangs. This module does no I/O.
//!
//! A kill costs the indexes of all collections, so one slow call is no reason for it. The program hangs if it is *silent*: it
//! leaves a trivial request unanswered, and finishes no other call. A program with one thread is also silent while it works. So the
//! limit for silence depends on its calls.

use std::collections::BTreeMap;
use std::time::Duration;

/// A program that has work may be silent for this many call timeouts: 30 s by default. All collections wait meanwhile.
const BUSY_FACTOR: u32 = 6;

/// The kind of a call. Those that may take longer sort last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Task {
    Connect,
    Probe,
    /// `query`, `apply` or `validate`.
    Work,
    /// Opening, listing or closing an index.
    Load,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    pub(super) call: Duration,
    /// The limit for any call. At least `call`.
    pub(super) long: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Activity {
    /// The calls in flight, by ascending ids.
    calls: BTreeMap<u64, Task>,
    next_id: u64,
    /// The value of `next_id` at the last response. `None` while the program is starting.
    responded_at: Option<u64>,
    silence: Duration,
}

impl Activity {
    pub(super) fn begin(&mut self, task: Task) -> u64 {
        self.calls.insert(self.next_id, task);
        self.next_id += 1;
        self.next_id - 1
    }

    pub(super) fn end(&mut self, id: u64) {
        if self.calls.remove(&id) > Some(Task::Connect) {
            (self.responded_at, self.silence) = (Some(self.next_id), Duration::ZERO);
        }
    }

    /// Records that `time` has passed.
    pub(super) fn tick(&mut self, time: Duration) {
        if self.calls.values().any(|task| *task <= Task::Probe) {
            self.silence += time;
        }
    }

    pub(super) fn silence(&self) -> Duration {
        self.silence
    }

    pub(super) fn silence_limit(&self, Timeouts { call, long }: Timeouts) -> Duration {
        match self.calls.values().max() {
            _ if self.responded_at.is_none() => long,
            Some(Task::Load) => long,
            Some(Task::Work) => long.min(call * BUSY_FACTOR),
            Some(Task::Connect | Task::Probe) | None => call,
        }
    }

    /// Whether the program may not have got to a call yet: it has earlier work, and has not responded since.
    pub(super) fn is_queued(&self, id: u64) -> bool {
        self.responded_at <= Some(id) && self.calls.range(..id).any(|(_, task)| *task >= Task::Work)
    }

    /// Counts the calls that could make the program fail.
    pub(super) fn working_calls(&self) -> usize {
        self.calls.values().filter(|task| **task >= Task::Work).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUTS: Timeouts = Timeouts { call: Duration::from_secs(5), long: Duration::from_secs(600) };

    #[test]
    fn limit_for_silence_follows_the_longest_task() {
        let mut activity = Activity::default();
        let first = activity.begin(Task::Probe);
        assert_eq!(activity.silence_limit(TIMEOUTS), TIMEOUTS.long, "the start");
        activity.end(first);
        for (task, seconds) in [(Task::Probe, 5), (Task::Work, 30), (Task::Load, 600), (Task::Connect, 600)] {
            activity.begin(task);
            assert_eq!(activity.silence_limit(TIMEOUTS).as_secs(), seconds);
        }
        assert_eq!(activity.working_calls(), 2);
    }

    #[test]
    fn program_that_answers_probes_is_not_silent() {
        let mut activity = Activity::default();
        let (slow, next) = (activity.begin(Task::Work), activity.begin(Task::Work));
        activity.tick(TIMEOUTS.long);
        let probe = activity.begin(Task::Probe);
        activity.tick(TIMEOUTS.call);
        assert_eq!(activity.silence(), TIMEOUTS.call);
        assert!(activity.is_queued(next) && !activity.is_queued(slow));
        activity.end(probe);
        assert!(activity.silence().is_zero() && !activity.is_queued(next));
    }
}
