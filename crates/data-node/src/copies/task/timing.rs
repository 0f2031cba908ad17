//! Times a primary's appends and confirmations at the other copies, for the node's sensor of slow peers (`agent/slow_peers.rs`).
//!
//! A call is compared with the same kind of call to the shard's other copies, since those get the same requests at the same time.
//! The primary's own appends count among the others, so a shard with two copies has a measure too.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::NodeAddr;

use super::{CopyTask, TICK};
use crate::replica::fencing::ConfirmationResult;
use crate::replica::input::Input;
use crate::replica::output::Output;
use crate::replica::store::StoreAction;
use crate::replica::wire::Request;

/// If the task has not run for this long despite its ticks, the process was paused or starved.
const PAUSE_MS: u64 = 150;
/// An append may take longer by its size, at this rate in bytes per millisecond. A distant copy gets larger batches.
const BYTES_PER_MS: u64 = 4 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Append,
    Confirmation,
}

/// Times one kind of call to one copy, one call at a time.
#[derive(Debug)]
struct Timer {
    /// `None` for the primary's own store.
    peer: Option<NodeAddr>,
    kind: Kind,
    /// The id of the call in flight, and the time from which it counts. Calls and store actions share one sequence of ids.
    call: Option<(u64, u64)>,
    last_took_ms: u64,
}

/// The timers of one copy.
#[derive(Debug, Default)]
pub(super) struct Timing {
    timers: Vec<Timer>,
    /// The copies that requests wait for, or would if their node were not set aside.
    timed: BTreeSet<NodeId>,
    set_aside: Option<NodeId>,
    last_step_ms: Option<u64>,
}

impl Timing {
    /// Starts to time the output, if it is an append or a request for confirmation.
    pub(super) fn on_output(&mut self, output: &Output) {
        let (peer, kind, id, bytes) = match output {
            Output::Send { call, to, request: request @ Request::Forward { writes, .. } }
                if !writes.is_empty() =>
            {
                (Some(to), Kind::Append, call.0, request.size_bytes())
            }
            Output::RequestConfirmation(request) => {
                (Some(&request.to), Kind::Confirmation, request.call.0, 0)
            }
            Output::Store { op, action: StoreAction::Append(_) } => (None, Kind::Append, op.0, 0),
            _ => return,
        };
        if peer.is_some_and(|peer| !self.timed.contains(&peer.node)) {
            return;
        }
        let call = (id, self.last_step_ms.unwrap_or(0) + bytes / BYTES_PER_MS);
        match self.timers.iter_mut().find(|timer| timer.kind == kind && timer.peer.as_ref() == peer) {
            Some(timer) => _ = timer.call.get_or_insert(call),
            None => self.timers.push(Timer { peer: peer.cloned(), kind, call: Some(call), last_took_ms: 0 }),
        }
    }

    /// Stops the timer of the call that `input` completes. Returns that timer. If a peer has responded, also returns how long the
    /// slowest other copy has needed.
    fn on_input(&mut self, input: &Input, now_ms: u64) -> Option<(&Timer, Option<u64>)> {
        let (id, has_responded, sent_ms) = match input {
            Input::Answer { call, .. } => (call.0, true, None),
            // The request may have waited for those of other shards before it was sent.
            Input::Confirmed { call, result: ConfirmationResult::Response { sent_ms, .. } } => {
                (call.0, true, Some(*sent_ms))
            }
            Input::Confirmed { call, .. } | Input::CallFailed(call) => (call.0, false, None),
            Input::Stored { op, .. } => (op.0, false, None),
            _ => return None,
        };
        let at = self.timers.iter().position(|timer| timer.call.is_some_and(|(timed, _)| timed == id))?;
        let (_, began_ms) = self.timers[at].call.take()?;
        self.timers[at].last_took_ms = now_ms.saturating_sub(sent_ms.unwrap_or(began_ms));
        let timer = &self.timers[at];
        let others = self.timers.iter().filter(|other| other.kind == timer.kind && other.peer != timer.peer);
        let needed_ms = |other: &Timer| {
            other.last_took_ms.max(other.call.map_or(0, |(_, began_ms)| now_ms.saturating_sub(began_ms)))
        };
        Some((timer, has_responded.then(|| others.map(needed_ms).max().unwrap_or(0))))
    }
}

impl CopyTask {
    /// Passes what `input` shows about the speed of a peer on to the node's sensor.
    pub(super) fn time_input(&mut self, input: &Input, now_ms: u64) {
        let gap_ms = now_ms.saturating_sub(self.timing.last_step_ms.replace(now_ms).unwrap_or(now_ms));
        if gap_ms >= PAUSE_MS {
            // The peers are not to blame for that time.
            self.timing.timers.clear();
            self.parts.lease.slow_peers().on_own_pause(gap_ms - TICK.as_millis() as u64, now_ms);
        }
        let Some((timer, others_ms)) = self.timing.on_input(input, now_ms) else { return };
        let Some(peer) = &timer.peer else { return };
        let mut sensor = self.parts.lease.slow_peers();
        let Some(others_ms) = others_ms else {
            return sensor.on_failure(&peer.node, timer.last_took_ms, now_ms);
        };
        if timer.kind == Kind::Confirmation {
            sensor.on_round_trip(&peer.node, timer.last_took_ms, now_ms);
        }
        let needs_probe = sensor.on_call(&peer.node, timer.last_took_ms, others_ms, now_ms);
        drop(sensor);
        if needs_probe {
            self.parts.spawn.spawn("round trip", Box::pin(self.links.clone().probe_round_trip(peer.clone())));
        }
    }

    /// Tells the replica if another node is set aside now, or none.
    pub(super) fn follow_set_aside(&mut self) {
        let set_aside = self.parts.lease.slow_peers().set_aside.clone();
        if set_aside != self.timing.set_aside {
            self.timing.set_aside.clone_from(&set_aside);
            self.feed(Input::SetAside(set_aside));
            self.restart_timing();
        }
    }

    /// Chooses the copies to time, after the assignment has changed. A copy that is being filled may well be slow.
    pub(super) fn restart_timing(&mut self) {
        let in_sync = self.assigned.iter().flat_map(|(assignment, _)| &assignment.in_sync);
        self.timing.timed = in_sync.chain(&self.timing.set_aside).cloned().collect();
        self.timing.timers.clear();
    }
}
