//! Programs that use the released clients get correct results while shards split, and while the halves move apart.
//!
//! The programs are `routing.py` and `src/routing.rs` in verify/released. They check their own results, and exit at a wrong one.

use std::path::{Path, PathBuf};

use ruvector_cluster_local::skip;
use serde_json::{Value, json};

use crate::support::process::Process;
use crate::support::{Api, ControlCluster, DEADLINE, DataNode, Options, wait_for};
use crate::upgrade::splits::split;

const REPOSITORY: &str = env!("CARGO_MANIFEST_DIR");

/// Returns the directory of the released clients. Without it, reports the test as skipped.
pub(super) fn built_clients() -> Option<PathBuf> {
    let built = std::env::var_os("RUVECTOR_CLUSTER_TEST_CLIENTS").map(PathBuf::from);
    if built.is_none() {
        skip::for_lack_of(
            "the released clients: run scripts/test-upgrade.sh in a clone with the whole history",
        );
    }
    built
}

/// Starts the Python program with the client in the source tree `source`.
fn python(cluster: &ControlCluster, name: &str, source: &Path, mode: &str, named_shards: u32) -> Process {
    let name = format!("python-{name}-{mode}");
    let path = format!("PYTHONPATH={}/clients/python/src", source.display());
    let program = format!("{REPOSITORY}/verify/released/routing.py");
    let named = format!("NAMED_SHARDS={named_shards}");
    // With -S, Python can't fall back to an installed client.
    let args = [&path, &named, "python3", "-BS", &program, &cluster.addr(0), &name, mode].map(str::to_owned);
    Process::spawn(&name, Path::new("env"), &args, &cluster.folder().join(format!("{name}.log")))
}

/// Starts the programs with the release's clients, and the Python program also with the current client.
pub(super) fn start_programs(
    cluster: &ControlCluster,
    built: &Path,
    suffix: &str,
    named_shards: u32,
) -> Vec<Process> {
    let current =
        python(cluster, &format!("current-{suffix}"), Path::new(REPOSITORY), "follow", named_shards);
    let name = format!("released-{suffix}");
    let [follow, poll] = ["follow", "poll"].map(|mode| python(cluster, &name, built, mode, named_shards));
    let name = format!("rust-{name}");
    let log = cluster.folder().join(format!("{name}.log"));
    let rust = Process::spawn(&name, &built.join("routing"), &[cluster.addr(0), name.clone()], &log);
    vec![current, follow, poll, rust]
}

fn rounds(program: &Process) -> usize {
    program.log().matches("passed round").count()
}

/// Waits until each program has passed a round that began after this call.
pub(super) async fn wait_for_rounds(programs: &mut [Process]) {
    let before: Vec<usize> = programs.iter().map(rounds).collect();
    for (program, before) in programs.iter_mut().zip(before) {
        let has_passed = async || {
            if program.is_running() && rounds(program) < before + 2 { Err(program.log()) } else { Ok(()) }
        };
        wait_for("two more rounds", DEADLINE, has_passed).await;
        assert!(program.is_running(), "{program:?} failed:\n{}", program.log());
    }
}

/// Moves the shard's primary to the node that has no copy of it.
async fn move_primary(control: &Api, nodes: &[DataNode], shard: u64) {
    let migration: Value = wait_for("the migration to be accepted", DEADLINE, async || {
        let row: Value = control.get_as(&format!("/v1/shards/{shard}")).await?;
        let has_copy = |name: &str| row["primary"] == name || row["replicas"][0] == name;
        let target = nodes.iter().map(DataNode::name).find(|name| !has_copy(name));
        control.post_as("/v1/migrations", &json!({"shard": shard, "to": target})).await
    })
    .await;
    wait_for("the migration", DEADLINE, async || {
        let now: Value = control.get_as(&format!("/v1/migrations/{}", migration["id"])).await?;
        if now["phase"] == "done" { Ok(()) } else { Err(now.to_string()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn released_clients_get_correct_results_across_splits() {
    let Some(built) = built_clients() else { return };
    let options = Options { count: 1, ..Options::default() }.shards(2);
    let cluster = ControlCluster::start_with(options.flags(&["--replication-factor", "2"])).await;
    let (control, nodes) =
        (cluster.any(), ["d1", "d2", "d3"].map(|name| DataNode::start(&cluster, name, None)));
    cluster.wait_for_healthy(3).await;
    control.post_as::<Value>("/v1/rebalance/pause", &json!({})).await.unwrap();

    // The second programs start in a cluster that already has split-off shards.
    for (shard, suffix) in [(0, "first"), (1, "second")] {
        let mut programs = start_programs(&cluster, &built, suffix, 0);
        wait_for_rounds(&mut programs).await;
        let half = split(&control, shard).await;
        wait_for_rounds(&mut programs).await;
        // The clients send the parent's epoch, to the parent's primary. Now both differ from those of the half.
        move_primary(&control, &nodes, half).await;
        wait_for_rounds(&mut programs).await;
        for shard in [half, shard] {
            split(&control, shard).await;
            wait_for_rounds(&mut programs).await;
        }
    }
}
