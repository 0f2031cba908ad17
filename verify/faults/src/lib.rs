//! Impairs nodes that run as local processes, for chaos runs and benchmarks. The nodes need no support for it. Linux only.
//!
//! [`links`] fails the links between nodes, and [`stalls`] their disks. [`slowness`] makes a node slow without failing it.
//! [`late_writes`] holds attempts of writes, and delivers them late.

pub mod late_writes;
pub mod links;
pub mod slowness;
pub mod stalls;
