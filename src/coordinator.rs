//! The coordinator decides on failovers and migrations. It runs only on the leader, and proposes its decisions as commands.
//!
//! `decide` is a pure function. It takes the replicated state, the [`LeaderView`] and the time, and returns a list of commands. A
//! single task, the *driver*, calls `decide` and proposes the commands. Each proposal is fenced: the command is appended to the
//! Raft log only if this node still leads in the term in which the command was decided.
//!
//! Between decisions, the coordinator remembers only the [`LeaderView`], which can be rebuilt from heartbeats. So a new leader
//! needs only the committed state to continue.

mod checkpoints;
mod compat;
mod decide;
mod driver;
mod explain;
pub(crate) mod minority;
mod restored_cuts;
mod resume;
pub(crate) mod splits;
mod unfit_primaries;
mod verdicts;

pub use crate::leader_view::{HeardOf, LastHeartbeat, LeaderView, Now, Progress};
#[allow(deprecated, reason = "released paths")]
pub use crate::leader_view::{Soft, SoftNode};
#[allow(deprecated, reason = "a released path")]
pub use compat::observe_heartbeat;
pub use decide::{Decision, Scope, decide};
pub use driver::{Control, Coordinator, HeartbeatError, aside, record_heartbeat};
pub use explain::explain;
pub use restored_cuts::cuts_to_restore;
pub use resume::{ResumePlan, plan_resume};
pub use splits::plan_split_steps;

#[cfg(test)]
pub(crate) mod tests;
