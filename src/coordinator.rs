//! The leader's decisions, and the single task that carries them out.
//!
//! `decide` is a pure function from the replicated state, the leader's soft state ([`LeaderView`]) and the time to a list of
//! commands. The driver runs it while this control node leads, and proposes the commands. Each proposal is fenced by the
//! leadership under which it was decided. Only the [`LeaderView`] persists between decisions, so a new leader continues from
//! committed state alone.

mod checkpoints;
mod compat;
mod decide;
mod driver;
mod explain;
mod resume;
mod unfit_primaries;
mod verdicts;

pub use crate::leader_view::{HeardOf, LastHeartbeat, LeaderView, Now, Progress};
#[allow(deprecated, reason = "released paths")]
pub use crate::leader_view::{Soft, SoftNode};
pub use decide::{Decision, Scope, decide};
pub use driver::{Control, Coordinator, HeartbeatError, aside, observe_heartbeat};
pub use explain::explain;
pub use resume::{ResumePlan, plan_resume};

#[cfg(test)]
mod tests;
