//! Runs the commands that health's notices about security print.

use ruvector_cluster_protocol::wire::operator::{Finding, HealthReport};
use ruvector_cluster_security::{Authority, SecurityDir, now_ms};

use crate::security::world::{DAY_MS, World};
use crate::support::{DEADLINE, wait_for};

impl World {
    /// Waits until health has this finding, or no longer has it.
    pub(super) async fn finding(&self, code: &str, is_there: bool) -> Option<Finding> {
        wait_for(code, DEADLINE, async || {
            let ran = self.run("health -o json --security-dir control").await;
            let health: HealthReport = serde_json::from_str(&ran.stdout).map_err(|_| ran.stderr)?;
            let found = health.reasons.into_iter().find(|finding| finding.code == code);
            if found.is_some() == is_there { Ok(found) } else { Err(ran.stdout) }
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
    world.run("security enforce --off").await.ok();
    world.follow("security_not_enforced").await;

    world.run("security rotate --security-dir control").await.ok();
    world.run_until_ok("security refresh admin.json join.json --security-dir control").await;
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
    world.follow("certificate_ends").await;
}
