//! Records a log for `frozen.rs`, from sequences in which every kind of command takes effect.
//!
//! `RECORD_LOG=N cargo test --lib recorded_log` writes `tests/golden/log/version-N.log`, unless that exists.

use std::fmt::Write as _;
use std::io::Write as _;

use super::super::frozen::{assert_replays, digest, path_of};
use super::kinds::Coverage;
use super::sequence::{Input, Sequence};
use crate::engine::metadata::*;

/// The number of sequences within which each kind must take effect.
const SEEDS: u64 = 200;

/// Runs a sequence. Passes each input to `visit` with the resulting state, and for an entry, its effects.
fn run(mut sequence: Sequence, mut visit: impl FnMut(&Input, &Metadata, Option<&Effects>)) {
    let (mut state, mut index) = (Metadata::new(), 0);
    while let Some(input) = sequence.next_for(&state) {
        match &input {
            Input::Entry(entry) => {
                index += 1;
                let time_ms = state.log_time_ms() + 10;
                let effects = apply_log_entry(&mut state, index, time_ms, entry);
                visit(&input, &state, Some(&effects));
            }
            Input::Restore { cluster_id } => {
                state = state.restored_as(cluster_id).unwrap().unwrap();
                index = state.revision().0;
                visit(&input, &state, None);
            }
        }
    }
}

/// Returns the seeds of a few sequences that together cover all kinds of `version`. Panics if there are none.
pub(super) fn covering_seeds(version: u32) -> Vec<u64> {
    let coverage_of = |seed| {
        let mut coverage = Coverage::of_version(version);
        run(Sequence::seeded(seed, version), |input, _, applied| {
            if let (Input::Entry(entry), Some(effects)) = (input, applied) {
                coverage.note(&entry.command, effects);
            }
        });
        (seed, coverage)
    };
    let candidates: Vec<_> = (0..SEEDS).map(coverage_of).collect();
    let (mut seeds, mut total) = (Vec::new(), Coverage::of_version(version));
    while total.missing() > 0 {
        let extended = candidates.iter().map(|(seed, coverage)| (*seed, total.with(coverage)));
        let (seed, best) = extended.min_by_key(|(_, coverage)| coverage.missing()).unwrap();
        assert!(best.missing() < total.missing(), "some kinds never take effect: {total:?}");
        seeds.push(seed);
        total = best;
    }
    seeds
}

fn record(version: u32, seeds: &[u64]) -> String {
    let mut log = String::new();
    for seed in seeds {
        writeln!(log, "begin version {version}, seed {seed}").unwrap();
        run(Sequence::seeded(*seed, version), |input, state, applied| match input {
            Input::Entry(entry) => {
                let json = serde_json::to_string(entry).unwrap();
                let outcome = serde_json::to_string(&applied.unwrap().outcome).unwrap();
                writeln!(log, "{} {json}\n-> {outcome}\n== {}", state.log_time_ms(), digest(state)).unwrap();
            }
            Input::Restore { cluster_id } => writeln!(log, "restored as {cluster_id}").unwrap(),
        });
    }
    log
}

#[test]
fn recorded_log_replays() {
    let Ok(version) = std::env::var("RECORD_LOG") else {
        return assert_replays(&record(COMMAND_VERSION, &[1]));
    };
    let version = version.parse().unwrap();
    let log = record(version, &covering_seeds(version));
    assert_replays(&log);
    std::fs::File::create_new(path_of(version)).unwrap().write_all(log.as_bytes()).unwrap();
}
