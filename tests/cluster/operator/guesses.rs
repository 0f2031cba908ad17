//! The commands that a new user would guess.

use super::World;
use crate::support::process::program;

#[test]
fn each_program_prints_its_version() {
    for name in ["ruvector-cluster", "vector-node", "ruvector-sidecar"] {
        let output = std::process::Command::new(program(name)).arg("version").output().unwrap();
        assert!(output.status.success(), "{name}");
        assert_eq!(
            String::from_utf8(output.stdout).unwrap(),
            format!("{name} {}\n", env!("CARGO_PKG_VERSION"))
        );
    }
}

#[test]
fn unclear_guess_is_a_usage_error_that_names_the_commands() {
    for (guess, advice) in [
        ("backup file", "`vector-node backup`"),
        ("restore file", "`snapshot restore FILE`"),
        ("--json member replace n3 n4", "--replaces"),
        ("cordon node d1", "`nodes maintenance`"),
        ("cordon d1", "`nodes drain`"),
    ] {
        let output =
            std::process::Command::new(program("ruvector-cluster")).args(guess.split(' ')).output().unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(2), "{guess}: {error}");
        assert!(error.contains(advice), "{guess}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn guess_runs_the_command_with_its_confirmation() {
    let world = World::start(1, 3).await;
    let url = world.cluster.addrs();
    world.until(&format!("--coordinators {url} get nodes --json"), 0, &["\"next_cursor\""]).await;
    world.run("rebalance policy show", 0, &["max_migrations"]).await;
    world.run("create collection docs --dim 2", 0, &["is active"]).await;
    world.run("collection delete docs", 2, &["needs --yes"]).await;
    world.run("collections rm docs --yes", 0, &[]).await;
    world.run("collections ls --dropped", 0, &["was docs"]).await;
    world.run("node delete d1", 1, &["drain it"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_include_the_policy_and_an_invalid_value_changes_nothing() {
    let world = World::start(1, 3).await;
    let before = world.json("settings").await;
    world.run("settings set split_hot=on max_migrations=0", 1, &["max_migrations"]).await;
    world.run("settings set max_migrations=3 min_in_sync=7", 1, &["min_in_sync"]).await;
    world.run("settings set split_hot=on down_grace=soon", 2, &["the default is"]).await;
    assert_eq!(world.json("settings").await, before);

    let changed = world.json("settings set split_hot=on down-grace=2m").await;
    assert_eq!(changed["split_hot"], true);
    assert_eq!(changed["down_grace_ms"], 120_000);
    assert_eq!(changed["stop_grace_ms"], 120_000);
    world.run("settings set max_migrations=3", 0, &["max_migrations", "split_hot"]).await;
    let policy = world.json("rebalance policy").await;
    assert_eq!(policy["down_grace_ms"], 120_000);
    assert_eq!(policy["max_migrations"], 3);
    assert_eq!(world.json("settings get down_grace").await, serde_json::json!({"down_grace_ms": 120_000}));
    world.run("settings get grace", 2, &["unknown key"]).await;
}
