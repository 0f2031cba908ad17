//! Runs nodes as local processes on loopback, for tests, chaos runs, the demo and the benchmarks.
//!
//! [`process`] manages one process. [`processes`] manages a cluster: it starts, kills and pauses nodes, and always stops them at
//! the end. `narrator` prints timestamped progress lines. The crate contains no data node code.

pub mod interruption;
pub mod narrator;
pub mod process;
pub mod processes;
