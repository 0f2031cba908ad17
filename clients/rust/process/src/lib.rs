//! What the control node's binary and `vector-node` do as processes: the log, its filter, signals, and arguments that can't be
//! read.
//!
//! Nothing here knows what the process serves. Nothing here prints with `eprintln!`, which waits for whoever reads a pipe, and
//! panics once nobody does.

pub mod arguments;
pub mod filter;
pub mod log;
pub mod signals;
pub mod typo;

pub use log::{Format, Log};
