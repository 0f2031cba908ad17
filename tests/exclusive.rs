//! Tests that need the machine to themselves, because they saturate it or limit the latency of requests.

#![allow(clippy::unwrap_used, reason = "a test that meets an error has failed")]

mod overload;
mod support;
mod upgrade;

/// Held by each test that saturates the machine or limits latency.
static ALONE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
