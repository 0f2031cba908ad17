//! Tests upgrades from each release. All data that the release stored is readable, and no request fails or stalls during a
//! rolling upgrade under load. Released clients work across splits, and data nodes that can't split are kept out of them.
//!
//! The modules `stored*` need only the archives in tests/golden/releases/. The others need the releases' binaries:
//! scripts/test-upgrade.sh unpacks those and runs the tests alone, since some bound the time of writes.

mod attached;
mod backups;
mod clients;
mod collections;
mod downgrade;
mod mixed;
mod partitions;
mod rolling;
mod sidecar;
mod splits;
mod stored;
mod stored_attached;
mod stored_collections;
mod stored_partitions;
mod stored_sidecar;
mod traffic;

use std::path::{Path, PathBuf};

use ruvector_cluster_local::skip;

/// Each release's commit and its command version, oldest first. scripts/toolchain.sh reads the commits from here.
const RELEASES: [(&str, u32); 6] =
    [("1089ecb", 2), ("443464f", 4), ("296cfed", 7), ("ed5a948", 9), ("12ee7d1", 10), ("4d09a5e", 11)];

/// Has a directory for each release, named after its commit.
const ARCHIVES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/releases");

/// Returns the directory of each release's archives, which hold what it stored.
fn stored_releases() -> impl Iterator<Item = PathBuf> {
    assert_eq!(std::fs::read_dir(ARCHIVES).unwrap().count(), RELEASES.len(), "expected {RELEASES:?}");
    RELEASES.iter().map(|(commit, _)| Path::new(ARCHIVES).join(commit))
}

/// Returns the directory of each release's binaries. Without them, reports the test as skipped and returns none.
fn releases() -> Vec<PathBuf> {
    let Some(dir) = std::env::var_os("RUVECTOR_CLUSTER_TEST_RELEASES") else {
        skip::for_lack_of("the releases: run scripts/test-upgrade.sh");
        return Vec::new();
    };
    RELEASES.iter().map(|(commit, _)| Path::new(&dir).join(commit)).collect()
}

/// Returns the releases whose binaries and clients run: all, unless `scripts/test-upgrade.sh --sample` has chosen some.
fn sampled_releases() -> Vec<PathBuf> {
    let mut releases = releases();
    if let Ok(sample) = std::env::var("RUVECTOR_CLUSTER_TEST_SAMPLE") {
        releases.retain(|release| sample.split(' ').any(|commit| release.ends_with(commit)));
        assert_eq!(releases.len(), sample.split(' ').count(), "unknown release in {sample:?}");
    }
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

/// Whether the release's data nodes use this build's directory format.
fn has_current_format(release: &Path) -> bool {
    command_version(release) >= 8
}

/// Whether the release has named collections. It then also has `ruvector-sidecar` and `stored-collections`.
fn has_collections(release: &Path) -> bool {
    command_version(release) >= 9
}

/// Whether the release has partitioned collections. It then also has conditional writes, and `stored-partitions`.
fn has_partitions(release: &Path) -> bool {
    command_version(release) >= 10
}

/// Whether the release has `ruvector-sidecar attach`. It then also has `stored-attached`.
fn can_attach(release: &Path) -> bool {
    command_version(release) >= 11
}
