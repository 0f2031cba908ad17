//! Tests how scripts/long-checks.sh chooses the long checks of a CI run.

#![allow(clippy::unwrap_used, reason = "a test that meets an error has failed")]

use std::collections::BTreeSet;
use std::process::Command;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

fn left_out(changed: &[&str], flag: &str, seed: u32) -> BTreeSet<String> {
    let script = format!("printf '%s\\n' {} | scripts/long-checks.sh {flag} {seed}", changed.join(" "));
    let output = Command::new("bash").args(["-c", &script]).current_dir(REPOSITORY).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
}

#[test]
fn changed_paths_choose_before_the_seed() {
    let changed =
        ["crates/data-node/src/replica/primary.rs", "crates/security/src/token.rs", "src/ui/main.js"];
    for seed in 0..14 {
        let left_out = left_out(&changed, "", seed);
        for check in ["model", "chaos with data", "chaos with TLS", "dashboard"] {
            assert!(!left_out.contains(check), "seed {seed}: {left_out:?}");
        }
    }
}

#[test]
fn change_of_the_attached_sidecar_runs_both_of_its_kinds_of_chaos() {
    for seed in 0..14 {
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
fn seeds_reach_every_check_and_each_name_is_a_step() {
    let runs: Vec<_> = (0..14).map(|seed| left_out(&["README.md"], "", seed)).collect();
    let steps = std::fs::read_to_string(format!("{REPOSITORY}/scripts/test.sh")).unwrap();
    for check in runs.iter().flatten() {
        assert!(runs.iter().any(|left_out| !left_out.contains(check)), "{check} never runs");
        assert!(steps.contains(&format!("check {check} ")) || steps.contains(&format!("check \"{check}\" ")));
    }
}

#[test]
fn run_without_a_cache_takes_one_check_of_each_group() {
    let all: BTreeSet<_> = (0..14).flat_map(|seed| left_out(&["README.md"], "", seed)).collect();
    let changed = ["raft/src/lib.rs", "src/engine/migration.rs", "src/ui/main.js", "deploy/Containerfile"];
    assert_eq!(all.len() - left_out(&changed, "--fewest", 3).len(), 3);
}
