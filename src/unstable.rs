//! Internals for the project's own tests, benchmarks and verification tools. They are outside the
//! compatibility promise, and any version may change or remove them.

pub use crate::coordinator::for_tools::*;
pub use crate::metadata::for_tools::*;
