//! Tests upgrades from each release. All data that the release stored is readable, and no request fails or stalls during a
//! rolling upgrade under load. Released clients work across splits, and data nodes that can't split are kept out of them.
//!
//! scripts/test-upgrade.sh unpacks the releases and runs this alone, since it bounds the time of writes.

mod clients;
mod collections;
mod mixed;
mod rolling;
mod splits;
mod stored;
mod traffic;

use std::path::{Path, PathBuf};

use ruvector_cluster_local::skip;

/// Each release's commit, and its command version.
const RELEASES: [(&str, u32); 3] = [("1089ecb", 2), ("443464f", 4), ("296cfed", 7)];

/// Returns a directory for each release, with `ruvector-cluster`, `vector-node`, and in `stored` what they wrote. Without
/// them, reports the test as skipped and returns none.
fn releases() -> Vec<PathBuf> {
    let Some(dir) = std::env::var_os("RUVECTOR_CLUSTER_TEST_RELEASES") else {
        skip::for_lack_of("the releases: run scripts/test-upgrade.sh");
        return Vec::new();
    };
    let mut releases: Vec<PathBuf> =
        std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    releases.sort_by_key(|release| command_version(release));
    assert_eq!(releases.len(), RELEASES.len(), "expected {RELEASES:?}, found {releases:?}");
    releases
}

fn command_version(release: &Path) -> u32 {
    let known = RELEASES.iter().find(|(commit, _)| release.ends_with(commit));
    known.unwrap_or_else(|| panic!("add {} to RELEASES", release.display())).1
}

/// Whether the release has the setting `without_quorum`.
fn has_without_quorum(release: &Path) -> bool {
    command_version(release) >= 6
}

/// Whether the release's data nodes filter, count and scroll.
fn can_filter(release: &Path) -> bool {
    command_version(release) >= 7
}

fn can_split(release: &Path) -> bool {
    command_version(release) >= 7
}
