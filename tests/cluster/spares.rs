//! The roles of control nodes. A spare takes the place of a dead voter without an operator.

use ruvector_cluster::unstable::metadata::COMMAND_VERSION;
use ruvector_cluster_protocol::wire::{ClusterView, MemberRole, Shard};
use serde_json::{Value, json};
use tokio::process::Command;

use crate::support::process::program;
use crate::support::{ControlCluster, DEADLINE, Options, ScriptedNode, wait_for};

fn name(node: usize) -> String {
    format!("n{}", node + 1)
}

/// Waits until `node` has this role, and has responded to the leader. No poll may show fewer than `voters` voters.
async fn wait_for_role(cluster: &ControlCluster, node: usize, role: MemberRole, voters: usize) {
    wait_for(&format!("{} to be a {role:?}", name(node)), DEADLINE, async || {
        let ClusterView { members, .. } = cluster.any().get_as("/v1/cluster").await?;
        let count = members.iter().filter(|member| member.role == MemberRole::Voter).count();
        assert!(count >= voters, "{members:?}");
        let found = members.iter().find(|member| member.id.as_str() == name(node));
        // During a change, the voters of both sides are listed.
        let has_role = count == voters && found.is_some_and(|it| it.role == role && it.matched.is_some());
        if has_role { Ok(()) } else { Err(format!("{members:?}")) }
    })
    .await;
}

/// Starts `voters` voters and one spare, which is the last node.
async fn with_spare(voters: usize, after: &str) -> (ControlCluster, usize) {
    let flags = ["--max-voters", &voters.to_string(), "--replace-voter-after", after];
    let options = Options { count: voters, ..Options::default().shards(2).flags(&flags) };
    let mut cluster = ControlCluster::start_with(options.flags(&["--replication-factor", "1"])).await;
    let spare = cluster.add();
    cluster.spawn(spare);
    wait_for_role(&cluster, spare, MemberRole::Learner, voters).await;
    (cluster, spare)
}

#[tokio::test(flavor = "multi_thread")]
async fn five_voters_and_a_spare_survive_three_failures_and_the_first_voter_returns() {
    let (mut cluster, spare) = with_spare(5, "2s").await;
    let _nodes =
        [ScriptedNode::start(&cluster, "d1", None).await, ScriptedNode::start(&cluster, "d2", None).await];
    cluster.wait_for_healthy(2).await;
    let leader = cluster.wait_for_leader().await;
    let first = (leader + 1) % 5;
    cluster.kill(first);
    wait_for_role(&cluster, spare, MemberRole::Voter, 5).await;
    cluster.process(leader).wait_for_log("a spare has replaced a voter").await;

    cluster.kill(leader);
    cluster.kill((leader + 2) % 5);
    let api = cluster.api(cluster.wait_for_leader().await);
    let owner =
        async || api.get_as::<Shard>("/v1/shards/0").await.map(|shard| shard.primary.unwrap().to_string());
    let to = if wait_for("the owner", DEADLINE, owner).await == "d1" { "d2" } else { "d1" };
    // Balancing would move the shard back.
    wait_for("the pause", DEADLINE, async || api.post_as::<Value>("/v1/rebalance/pause", &json!({})).await)
        .await;
    wait_for("a migration", DEADLINE, async || {
        let accepted: Value = api.post_as("/v1/migrations", &json!({"shard": 0, "to": to})).await?;
        let ended: Value = api.get_as(&format!("/v1/migrations/{}?wait_ms=10000", accepted["id"])).await?;
        if ended["phase"] == "done" { Ok(()) } else { Err(ended.to_string()) }
    })
    .await;
    assert_eq!(owner().await.unwrap(), to);

    // It returns as a learner, and is then the spare for one of the other two.
    cluster.spawn(first);
    wait_for_role(&cluster, first, MemberRole::Voter, 5).await;
    let view: ClusterView = api.get_as("/v1/cluster").await.unwrap();
    assert_eq!(view.members.len(), 6);
}

#[tokio::test(flavor = "multi_thread")]
async fn health_names_the_command_that_replaces_a_dead_voter_at_once() {
    let (mut cluster, spare) = with_spare(3, "off").await;
    let dead = (cluster.wait_for_leader().await + 1) % 3;
    cluster.kill(dead);
    let command = format!("ruvector-cluster members add {} --replaces {}", name(spare), name(dead));
    for node in cluster.running() {
        wait_for("the remedy", DEADLINE, async || {
            let health = cluster.api(node).get_as::<Value>("/v1/health").await?.to_string();
            if health.contains(&command) && health.contains("No spare takes over by itself") {
                Ok(())
            } else {
                Err(health)
            }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replacement_of_a_voter_that_a_spare_has_relieved_is_the_next_spare() {
    let (mut cluster, spare) = with_spare(3, "2s").await;
    let lost = (cluster.wait_for_leader().await + 1) % 3;
    cluster.kill(lost);
    wait_for_role(&cluster, spare, MemberRole::Voter, 3).await;
    let new = cluster.add();
    cluster.spawn(new);
    let mut add = Command::new(program("ruvector-cluster"));
    add.args(["members", "add", &name(new), "--replaces", &name(lost), "--url", &cluster.addrs()]);
    let output = add.output().await.unwrap();
    assert!(
        output.status.success() && String::from_utf8_lossy(&output.stdout).contains("is a spare"),
        "{output:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_learner_only_gets_no_free_slot_and_gives_up_the_one_it_has() {
    let mut cluster = ControlCluster::start(3).await;
    let [distant, other] = [cluster.add(), cluster.add()];
    cluster.spawn_with(distant, &["--learner-only"]);
    wait_for_role(&cluster, distant, MemberRole::Learner, 3).await;
    // The leader would have promoted the node that came first.
    cluster.spawn(other);
    wait_for("a fourth voter", DEADLINE, async || {
        let ClusterView { members, .. } = cluster.any().get_as("/v1/cluster").await?;
        let voters = members.iter().filter(|member| member.role == MemberRole::Voter).count();
        if voters == 4 { Ok(()) } else { Err(format!("{members:?}")) }
    })
    .await;
    wait_for_role(&cluster, distant, MemberRole::Learner, 4).await;
    let mut add = Command::new(program("ruvector-cluster"));
    let refused =
        add.args(["members", "add", &name(distant), "--url", &cluster.addrs()]).output().await.unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("runs with --learner-only"), "{refused:?}");
    cluster.kill(other);
    cluster.spawn_with(other, &["--learner-only"]);
    wait_for_role(&cluster, other, MemberRole::Learner, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn voter_that_asks_to_be_a_learner_does_not_block_the_spare() {
    let (mut cluster, spare) = with_spare(3, "5s").await;
    let leader = cluster.wait_for_leader().await;
    let [lost, distant] = [(leader + 1) % 3, (leader + 2) % 3];
    cluster.kill(lost);
    cluster.kill(distant);
    cluster.spawn_with(distant, &["--learner-only"]);
    wait_for_role(&cluster, spare, MemberRole::Voter, 2).await;
    wait_for_role(&cluster, distant, MemberRole::Learner, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_list_tells_a_spare_from_a_node_that_never_votes() {
    let (mut cluster, spare) = with_spare(3, "10m").await;
    let distant = cluster.add();
    cluster.spawn_with(distant, &["--learner-only"]);
    wait_for_role(&cluster, distant, MemberRole::Learner, 3).await;
    let listed: Value = cluster.api(0).get_as("/v1/members").await.unwrap();
    let learner_only = [spare, distant].map(|node| &listed["members"][node]["learner_only"]);
    assert_eq!(learner_only, [false, true], "{listed}");
    let mut list = Command::new(program("ruvector-cluster"));
    let table = list.args(["members", "list", "--url", &cluster.addrs()]).output().await.unwrap().stdout;
    let table = String::from_utf8(table).unwrap();
    let last_column: Vec<_> = table.lines().filter_map(|line| line.split(' ').next_back()).collect();
    assert_eq!(last_column, ["SPARE", "-", "-", "-", "yes", "never"], "{table}");
}

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_reaches_the_newest_version_although_upgrades_are_manual() {
    let options = Options { count: 1, ..Options::default() }.flags(&["--upgrade", "manual"]);
    let cluster = ControlCluster::start_with(options).await;
    let version = async || cluster.any().get_as::<Value>("/v1/cluster").await;
    assert_eq!(wait_for("the bootstrap", DEADLINE, version).await["command_version"], COMMAND_VERSION);
    let again: Value = cluster.any().post_as("/v1/cluster/upgrade", &json!({})).await.unwrap();
    assert_eq!(again["command_version"], COMMAND_VERSION);
}
