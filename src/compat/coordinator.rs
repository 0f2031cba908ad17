//! The released path of the leader's decisions and their driver. Its deprecated wrappers keep the names and signatures of earlier
//! releases.

#![allow(deprecated, reason = "defines the deprecated items")]

mod control;

pub use control::Control;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{FullHeartbeat, HeartbeatRequest, HeartbeatResponse};

pub use crate::driver::{Coordinator, HeartbeatError, aside};
use crate::engine::coordinator::decide::{self as current, Lane};
use crate::engine::coordinator::heartbeat::{Heartbeat, handle_heartbeat};
use crate::engine::coordinator::routine::Observed;
pub use crate::engine::coordinator::{ResumePlan, cuts_to_restore, explain, plan_resume, plan_split_steps};
pub use crate::engine::leader_view::{HeardOf, LastHeartbeat, LeaderView, Now, Progress, Soft, SoftNode};
use crate::engine::liveness::Grant;
use crate::engine::load::LoadWatch;
use crate::engine::metadata::{Command, Metadata, Op};

/// Which decisions to make.
#[deprecated(note = "internal to the control node")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Verdicts, failovers and migration steps. The cost grows with what is down or migrating.
    Urgent,
    /// Background decisions: completed drains, stray copies, initial assignments and the plan. These walk the
    /// whole state.
    Patient,
    /// Both urgent and background decisions.
    Whole,
}

/// The result of one decision.
#[deprecated(note = "internal to the control node")]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// The commands to propose, in order. Each has at most `MAX_BATCH` changes.
    pub commands: Vec<Command>,
    /// The new value of [`LeaderView::levelling`], or `None` if it was not evaluated.
    pub levelling: Option<bool>,
    /// The new value of [`LeaderView::load_watch`], or `None` if it was not evaluated.
    pub load_watch: Option<LoadWatch>,
}

/// Computes the commands on liveness, failovers and migrations. The same state, leader view and time always give
/// the same commands. Returns none if there is nothing to do.
#[deprecated(note = "internal to the control node")]
pub fn decide(metadata: &Metadata, leader_view: &LeaderView, now: Now, scope: Scope) -> Decision {
    let lanes: &[Lane<'_>] = match scope {
        Scope::Urgent => &[Lane::Urgent],
        Scope::Patient => &[Lane::Background],
        Scope::Whole => &[Lane::Urgent, Lane::Background],
    };
    let current::Decision { ops, balancing, load_watch, .. } =
        current::decide(metadata, leader_view, now, lanes);
    Decision { commands: ops.iter().filter_map(as_command).collect(), levelling: balancing, load_watch }
}

/// Converts a batch of changes to a command with the same effect. It records a graceful stop as an expired lease.
fn as_command(op: &Op) -> Option<Command> {
    Some(Command::Coordinate { changes: op.changes()?.to_vec() })
}

/// Prepares a heartbeat without the parts that the released functions ignore. Their callers report faults through
/// `observe_trouble`, which a renewal must not undo.
fn lease_request<'a>(
    metadata: &Metadata,
    node: &'a NodeId,
    request: &FullHeartbeat,
    received: Now,
) -> Heartbeat<'a> {
    let mut request = request.clone();
    (request.disk_total_bytes, request.stored_incarnation, request.fenced_by_copies) = (None, None, false);
    let mut heartbeat = Heartbeat::new(metadata, node, request, received);
    (heartbeat.trouble, heartbeat.report.lists_copies, heartbeat.report.details.storage) = (None, None, None);
    heartbeat
}

/// Records a confirmed heartbeat, and returns the lease and the grant. The caller must have had a quorum confirm the
/// leadership of `leader_view` after the heartbeat arrived.
///
/// # Errors
/// [`HeartbeatError`], in which case no lease is extended.
#[deprecated(note = "internal to the control node")]
pub fn record_heartbeat(
    metadata: &Metadata,
    leader_view: &mut LeaderView,
    node: &NodeId,
    request: &FullHeartbeat,
    received: Now,
) -> Result<(HeartbeatResponse, Grant), HeartbeatError> {
    let heartbeat = lease_request(metadata, node, request, received);
    let outcome =
        handle_heartbeat(metadata, leader_view, &mut Observed::default(), heartbeat, received.boot_ms)?;
    Ok((outcome.response.lease, outcome.grant))
}

/// Calls [`record_heartbeat`] with a superseded request type.
///
/// # Errors
/// [`HeartbeatError`], in which case no lease is extended.
#[deprecated(note = "internal to the control node")]
pub fn observe_heartbeat(
    metadata: &Metadata,
    leader_view: &mut LeaderView,
    node: &NodeId,
    request: &HeartbeatRequest,
    received: Now,
) -> Result<(HeartbeatResponse, Grant), HeartbeatError> {
    record_heartbeat(metadata, leader_view, node, &FullHeartbeat::from(request), received)
}
