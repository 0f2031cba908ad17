//! The parts that the two data node programs, `vector-node` and `ruvector-sidecar`, have in common. This crate never interprets a
//! value or a query. It is outside the compatibility promise.

mod fields;
pub mod flags;
pub mod http;
pub mod json;
pub mod process;
pub mod raw;
pub mod refusal;
pub mod startup;
