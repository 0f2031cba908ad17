//! Runs the commands that health's notices about security print.

use ruvector_cluster_protocol::wire::operator::{Finding, HealthReport};
use ruvector_cluster_security::{Authority, SecurityDir, now_ms};

use crate::security::world::{DAY_MS, World};
use crate::support::process::program;
use crate::support::{DEADLINE, DataNode, Decisions, wait_for};

impl World {
    /// Pauses rebalancing, drains a new data node, and puts another into maintenance.
    pub(super) async fn decide(&self) -> Decisions {
        let access = self.file("join.json");
        let start = |name: &str| {
            let mut node = DataNode::prepare(&self.cluster, name);
            node.spawn_program(&program("vector-node"), &["--access", access.to_str().unwrap()]);
            node
        };
        Decisions::make(&self.cluster, start).await
    }

    /// Reads health with the security directory, which also works after a rotation or a restore.
    pub(super) async fn health(&self) -> Result<HealthReport, String> {
        let ran = self.run("health -o json --security-dir control").await;
        serde_json::from_str(&ran.stdout).map_err(|_| ran.stderr)
    }

    /// Waits until health has this finding, or no longer has it.
    pub(super) async fn finding(&self, code: &str, is_there: bool) -> Option<Finding> {
        wait_for(code, DEADLINE, async || {
            let reasons = self.health().await?.reasons;
            let found = reasons.iter().find(|finding| finding.code == code).cloned();
            if found.is_some() == is_there { Ok(found) } else { Err(format!("{reasons:?}")) }
        })
        .await
    }

    /// Runs a finding's remedy, and waits until the finding has ended.
    async fn follow(&self, code: &str) {
        let remedy = self.finding(code, true).await.unwrap().remedy;
        self.run_until_ok(remedy.strip_prefix("ruvector-cluster ").unwrap()).await;
        self.finding(code, false).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn printed_commands_enforce_security_and_finish_a_rotation() {
    let world = World::start(1, 1).await;
    let decisions = world.decide().await;
    world.run("security enforce --off").await.ok();
    decisions.assert_advice_of(async || world.health().await, "security_not_enforced").await;
    world.follow("security_not_enforced").await;

    world.run("security rotate --security-dir control").await.ok();
    world.run_until_ok("security refresh admin.json join.json --security-dir control").await;
    decisions.assert_advice_of(async || world.health().await, "rotation_unfinished").await;
    world.follow("rotation_unfinished").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn printed_command_replaces_a_ca_that_ends() {
    let mut world = World::prepare(1).await;
    std::fs::remove_dir_all(world.file("control")).unwrap();
    for access in ["admin.json", "join.json"] {
        std::fs::remove_file(world.file(access)).unwrap();
    }
    let lifetime_ms = Authority::generate(0).unwrap().validity().until_ms;
    let created_ms = now_ms() + 5 * DAY_MS - lifetime_ms;
    SecurityDir::init(world.cluster.folder(), &[world.cluster.addrs()], created_ms).unwrap();
    world.spawn_control(0, &[]);
    world.authenticate_as("admin");
    world.cluster.wait_for_leader().await;
    // The first join token is as old as the CA, and has expired.
    let join = world.run("tokens create recent --role join").await.ok();
    std::fs::write(world.file("join.json"), join).unwrap();
    // This node takes the shards, so that the spares stay empty.
    world.add_data_nodes(1).await;
    let decisions = world.decide().await;
    decisions.assert_advice_of(async || world.health().await, "certificate_ends").await;
    world.follow("certificate_ends").await;
}
