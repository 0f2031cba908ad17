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

    /// Waits until health, read with the cluster's access file, has this finding with a remedy that contains `word`.
    pub(super) async fn wait_for_remedy(&self, code: &str, word: &str) -> Finding {
        wait_for(code, DEADLINE, async || {
            let reasons = self.cluster.any().get_as::<HealthReport>("/v1/health").await?.reasons;
            let found = reasons.iter().find(|finding| finding.code == code && finding.remedy.contains(word));
            found.cloned().ok_or_else(|| format!("{reasons:?}"))
        })
        .await
    }

    /// Runs a finding's remedy, and waits until the finding has ended.
    async fn follow(&self, code: &str) {
        // Remedies name the directory as the manual does, which runs `security init --out sec`.
        if !self.file("sec").exists() {
            std::fs::create_dir(self.file("sec")).unwrap();
            std::os::unix::fs::symlink("../control", self.file("sec/control")).unwrap();
        }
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

/// Regression: the remedy said `--security-dir control`, which doesn't exist after the manual's `--out sec`.
#[tokio::test(flavor = "multi_thread")]
async fn rotation_remedy_has_the_path_of_the_manual() {
    let mut world = World::without_ca(1);
    world.run(&format!("security init --out sec --url {}", world.cluster.addrs())).await.ok();
    let dir = world.file("sec/control");
    world.cluster.spawn_with(0, &["--security-dir", dir.to_str().unwrap()]);
    world.authenticate_as("sec/admin");
    world.cluster.wait_for_leader().await;
    let as_admin = [("RUVECTOR_CLUSTER_ACCESS", "sec/admin.json")];
    world.run_with("security rotate --security-dir sec/control", &as_admin).await.ok();
    world.wait_for_all("CA 2", |report| report.stage.generation == 2).await;
    world.run_with("security refresh sec/admin.json --security-dir sec/control", &as_admin).await.ok();

    let finding = world.wait_for_remedy("rotation_unfinished", "--finish").await;
    assert!(!finding.advice.contains("where you ran"), "{finding:?}");
    world.run_with(finding.remedy.strip_prefix("ruvector-cluster ").unwrap(), &as_admin).await.ok();
    world.wait_for_all("the new CA alone", |report| report.stage.finished).await;
}
