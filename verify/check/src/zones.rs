//! Checks a register for linearizability without a search. All written values must be distinct.
//!
//! The method is from Gibbons and Korach ("Testing shared memories", 1997). Consider the operations on one value: its write and
//! its reads. If one of those returned before another was called, the register held the value from the first return to the last
//! call: that interval is a *forward zone* (unrelated to a node's zone). Otherwise it held the value at some moment between the
//! last call and the first return: that interval is a *backward zone*. The history is linearizable if and only if no read
//! returned before its write was called, no two forward zones overlap, and no backward zone lies within a forward one.

use std::collections::BTreeMap;

use super::history::{Event, Span};

/// The operations on one register.
#[derive(Clone, Debug, Default)]
pub(super) struct Register<'a> {
    clusters: BTreeMap<Option<&'a str>, Cluster>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Cluster {
    written: Option<Event>,
    first_return: Option<Event>,
    last_call: Event,
    /// The earliest return of a read, to detect a read that returned before the write was called.
    first_read: Option<Event>,
    /// False for a write with an unknown outcome that no read saw. Such a write has no zone.
    counts: bool,
}

/// A zone: its start, its end and its value.
type Zone<'a> = (Event, Event, Option<&'a str>);

impl<'a> Register<'a> {
    /// Adds a write. Without a return, it may take effect at any time after its call, or never.
    pub(super) fn write(&mut self, value: &'a str, call: Event, returned: Option<Event>) {
        let cluster = self.clusters.entry(Some(value)).or_default();
        cluster.written = Some(call);
        cluster.last_call = cluster.last_call.max(call);
        cluster.first_return = earlier(cluster.first_return, returned);
        cluster.counts |= returned.is_some();
    }

    /// Adds a read. `None` is the register's initial value.
    pub(super) fn read(&mut self, value: Option<&'a str>, span: Span) {
        let cluster = self.clusters.entry(value).or_default();
        cluster.last_call = cluster.last_call.max(span.call);
        cluster.first_return = earlier(cluster.first_return, Some(span.returned));
        cluster.first_read = earlier(cluster.first_read, Some(span.returned));
        cluster.counts = true;
        if value.is_none() {
            (cluster.written, cluster.first_return) = (Some(0), Some(0));
        }
    }

    /// Describes each violation of linearizability.
    pub(super) fn conflicts(&self) -> Vec<String> {
        let mut wrong = Vec::new();
        let (mut forward, mut backward): (Vec<Zone<'_>>, Vec<Zone<'_>>) = (Vec::new(), Vec::new());
        for (value, cluster) in self.clusters.iter().filter(|(_, cluster)| cluster.counts) {
            match (cluster.written, cluster.first_read) {
                (None, _) => wrong.push(format!("{value:?} was read and never written")),
                (Some(call), Some(read)) if read < call => {
                    wrong.push(format!(
                        "{value:?} was read by event {read}, but its write was not called until event {call}"
                    ));
                }
                _ => {}
            }
            let Some(first_return) = cluster.first_return else { continue };
            if first_return < cluster.last_call {
                forward.push((first_return, cluster.last_call, *value));
            } else {
                backward.push((cluster.last_call, first_return, *value));
            }
        }
        forward.sort_unstable();
        for pair in forward.windows(2) {
            if pair[0].1 > pair[1].0 {
                wrong.push(format!(
                    "{:?} and {:?} (from, to, value) were both current at the same time",
                    pair[0], pair[1]
                ));
            }
        }
        for zone in backward {
            let after = forward.partition_point(|other| other.0 < zone.0);
            let around = after.checked_sub(1).map(|at| forward[at]).filter(|other| other.1 > zone.1);
            if let Some(around) = around {
                wrong.push(format!(
                    "{zone:?} lies within {around:?} (from, to, value), but did not overwrite it"
                ));
            }
        }
        wrong
    }
}

fn earlier(a: Option<Event>, b: Option<Event>) -> Option<Event> {
    a.into_iter().chain(b).min()
}
