//! Programs written against the releases, which must keep compiling. `api` uses every public item from 443464f on,
//! and `routing` and `partitioned` also run with the released clients. The other modules are the examples of 1089ecb, unchanged.
//!
//! If one no longer compiles, fix the library and not the program.

#![allow(deprecated, reason = "released programs use superseded forms")]
#![allow(dead_code, unused_imports, reason = "nothing here runs")]
#![allow(clippy::let_underscore_must_use, clippy::unwrap_used, reason = "the copies stay as they are")]

mod api;
/// examples/data-node/src/main.rs
mod data_node;
mod documented;
/// examples/embedded.rs
mod embedded;
mod origin;
mod partitioned;
mod readme;
mod routing;
