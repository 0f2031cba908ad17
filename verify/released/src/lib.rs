//! The programs that the user docs of the last release show, unchanged. They must keep compiling.
//!
//! If one no longer compiles, fix the library and not the program.

#![allow(dead_code, unused_imports, reason = "nothing here runs")]
#![allow(clippy::let_underscore_must_use, clippy::unwrap_used, reason = "the copies stay as they are")]

/// examples/data-node/src/main.rs
mod data_node;
mod documented;
mod embed_cluster;
mod embed_handler;
/// examples/embedded.rs
mod embedded;
mod origin;
#[rustfmt::skip]
mod readme;
mod routing;
