//! The placement planner: computes from the state where the copies of shards should be.
//!
//! The planner is pure, deterministic and uses only integers. The same state gives the same plan in any input order, and planning
//! a plan's result gives an empty plan. It translates the state into an abstract problem of numbered nodes, racks and shards,
//! solves that in named phases, and translates the resulting steps back.
//!
//! Hard rules hold after every step and, where possible, during it:
//!
//! - A node has at most one copy of a shard.
//! - A shard's copies are spread over zones, then racks, as far as there are enough.
//! - No new copy goes to a node that is down, drained, in maintenance, over its disk watermark or without capacity.
//!
//! Within these rules the goals are, in order: fewest moves, copies and primaries proportional to capacity weight, even load,
//! even bytes.
//!
//! Invariant: planning never fails. A copy that can't be placed is left as it is, and reported with a reason.

mod balance;
mod balance_load;
mod bound;
mod build;
mod cancel;
mod candidates;
mod caps;
mod chain;
mod describe;
mod eligibility;
mod explain;
mod forced;
mod free_space;
mod hashed;
mod hotspots;
mod layout;
mod loads;
mod objection;
mod plan;
mod primaries;
mod problem;
mod shares;
mod solve;
mod steps;

pub use build::is_mass_failure;
pub use explain::{Explained, explain};
pub use free_space::Room;
pub use hotspots::hotspots;
pub use loads::COOL_DOWN_MS;
pub use objection::objection;
pub use plan::{Extent, LoadMoves, PlanOptions, Planned, Purpose, plan, planned};

#[cfg(test)]
mod tests;
