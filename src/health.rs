//! Finds what is wrong with the cluster, and which command fixes it. The API, command line, dashboard and alerts all use these
//! findings. Also decides whether a drain can finish, and whether a data node is safe to stop.
//!
//! Pure. Invariants:
//! - Each finding has a remedy, and no remedy discards data.
//! - A finding that costs no redundancy has the status `healthy`, since scripts wait for that status.

pub(crate) mod certificates;
pub(crate) mod control_nodes;
pub(crate) mod data_nodes;
pub(crate) mod drain_plan;
pub(crate) mod drains;
mod remedy;
mod rolled_back;
pub(crate) mod safe_to_stop;
pub(crate) mod state;
#[cfg(test)]
mod tests;

pub(crate) use remedy::Remedy;
