//! Tests of the built binaries and the public library. They share one executable, so the harness is compiled and linked once.

#![allow(clippy::unwrap_used, reason = "a test that meets an error has failed")]

mod api;
mod cluster;
mod embedded;
mod manual;
mod placement;
mod security;
mod support;
