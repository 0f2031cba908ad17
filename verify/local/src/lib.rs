//! Runs nodes as local processes on loopback, for tests, chaos runs, the demo and the benchmarks.
//!
//! [`process`] starts, signals and reaps one process, [`ports`] reserves its ports, and [`flags`] builds its command line.
//! [`processes`] runs a whole cluster on fixed ports, and always stops it at the end. [`progress`] prints timestamped lines.
//! [`pki`] issues certificates as a company's CA would.

pub mod flags;
pub mod interruption;
pub mod pki;
pub mod ports;
pub mod process;
pub mod processes;
pub mod progress;
pub mod skip;
