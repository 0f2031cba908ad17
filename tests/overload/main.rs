//! Overloads control nodes of the built binary. These tests run one at a time, and apart from the other tests, which they would
//! starve.

#![allow(clippy::unwrap_used, reason = "a test that meets an error has failed")]

#[path = "../support/harness.rs"]
mod support;

mod crowds;
mod load;

/// Held by the test that runs.
static ALONE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
