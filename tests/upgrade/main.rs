//! Tests upgrades from each release. All data that the release stored is readable, and no request fails or stalls during a
//! rolling upgrade under load. Released clients work across splits, and released data nodes are kept out of them.
//!
//! scripts/test-upgrade.sh unpacks the releases and runs this alone, since it bounds the time of writes.

#![allow(clippy::unwrap_used, reason = "a test that meets an error has failed")]

#[path = "../support/harness.rs"]
mod support;

mod clients;
mod load;
mod mixed;
mod rolling;
mod splits;
mod stored;

use std::path::PathBuf;

/// A folder for each release, with `ruvector-cluster`, `vector-node`, and in `stored` what they wrote.
fn releases() -> Vec<PathBuf> {
    let folder = std::env::var_os("RUVECTOR_CLUSTER_TEST_RELEASES").expect("run scripts/test-upgrade.sh");
    let mut releases: Vec<PathBuf> =
        std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    releases.sort();
    assert!(!releases.is_empty(), "there is no release to upgrade from");
    releases
}
