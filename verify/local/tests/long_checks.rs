//! Tests how scripts/long-checks.sh chooses the long checks of a CI run.

#![allow(clippy::unwrap_used, reason = "a test that meets an error has failed")]

use std::collections::BTreeSet;
use std::process::Command;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// Each seed rotates a group by one, so this many seeds reach every order of a group of up to this size.
const SEEDS: u32 = 32;

fn lines_of(script: &str) -> BTreeSet<String> {
    let output = Command::new("bash").args(["-c", script]).current_dir(REPOSITORY).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
}

fn left_out(changed: &[&str], flag: &str, seed: u32) -> BTreeSet<String> {
    lines_of(&format!("printf '%s\\n' {} | scripts/long-checks.sh {flag} {seed}", changed.join(" ")))
}

#[test]
fn changed_paths_choose_before_the_seed() {
    let changed =
        ["crates/data-node/src/replica/primary.rs", "crates/security/src/token.rs", "src/ui/main.js"];
    for seed in 0..SEEDS {
        let left_out = left_out(&changed, "", seed);
        for check in ["model", "chaos with data", "chaos with TLS", "dashboard"] {
            assert!(!left_out.contains(check), "seed {seed}: {left_out:?}");
        }
    }
}

#[test]
fn change_of_the_attached_sidecar_runs_both_of_its_kinds_of_chaos() {
    for seed in 0..SEEDS {
        let left_out = left_out(&["crates/sidecar/src/attach.rs"], "", seed);
        assert!(
            !left_out.contains("chaos with attached servers") && !left_out.contains("chaos with sidecars")
        );
        assert!(
            left_out.contains("chaos") && left_out.contains("damaged files"),
            "seed {seed}: {left_out:?}"
        );
    }
}

#[test]
fn change_of_the_planner_or_the_copies_runs_the_simulation_and_chaos_with_data() {
    for path in ["src/engine/placement/relief.rs", "crates/data-node/src/copies/host.rs"] {
        for seed in 0..SEEDS {
            let left_out = left_out(&[path], "", seed);
            for check in ["simulation", "chaos with data"] {
                assert!(!left_out.contains(check), "{path}, seed {seed}: {left_out:?}");
            }
        }
    }
}

#[test]
fn seeds_reach_every_check_and_each_name_is_a_step() {
    let runs: Vec<_> = (0..SEEDS).map(|seed| left_out(&["README.md"], "", seed)).collect();
    let steps = std::fs::read_to_string(format!("{REPOSITORY}/scripts/test.sh")).unwrap();
    let in_lanes = lines_of(
        r#". scripts/chaos-kinds.sh && read_chaos_kinds 0
        for kind in "${chaos_kinds[@]}"; do
            if grep -q "^ *chaos_steps ${chaos_lane[$kind]}$" scripts/test.sh; then echo "$kind"; fi
        done"#,
    );
    for check in runs.iter().flatten() {
        assert!(runs.iter().any(|left_out| !left_out.contains(check)), "{check} never runs");
        let is_step =
            steps.contains(&format!("check {check} ")) || steps.contains(&format!("check \"{check}\" "));
        assert!(is_step || in_lanes.contains(check), "{check} is no step of scripts/test.sh");
    }
}

#[test]
fn run_without_a_cache_takes_one_check_of_each_group() {
    let all: BTreeSet<_> = (0..SEEDS).flat_map(|seed| left_out(&["README.md"], "", seed)).collect();
    let changed = ["raft/src/lib.rs", "src/engine/migration.rs", "src/ui/main.js", "deploy/Containerfile"];
    assert_eq!(all.len() - left_out(&changed, "--fewest", 3).len(), 3);
}
