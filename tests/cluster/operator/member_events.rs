use super::*;

impl World {
    /// Waits until the last event of `kind` is about `node`, and has this actor.
    async fn last_event(&self, kind: &str, node: &str, actor: &str) {
        wait_for(kind, DEADLINE, async || {
            let listed = self.json(&format!("events --kind {kind} -n 1")).await;
            let event = &listed["events"][0];
            if event["node"] == node && event["actor"] == actor { Ok(()) } else { Err(listed.to_string()) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_of_control_nodes_are_events_and_notices_and_can_be_repeated() {
    let cluster =
        ControlCluster::start_with(Options::default().shards(1).flags(&["--max-voters", "4"])).await;
    let mut world = World { cluster, nodes: Vec::new() };
    world.until("events --kind leader", 0, &["is the leader in term"]).await;
    for to in ["n1", "n2"] {
        world.until(&format!("leader transfer --to {to}"), 0, &[]).await;
    }
    world.last_event("leader_elected", "n2", "client").await;

    let n4 = world.cluster.add();
    world.cluster.spawn(n4);
    world.last_event("member_added", "n4", "control:n4").await;
    world.last_event("member_promoted", "n4", "coordinator").await;
    world.reason("even_voters", true).await;
    let n5 = world.cluster.add();
    world.cluster.spawn(n5);
    world.until("members add n5", 3, &["is still a learner", "--max-voters"]).await;
    world.until("members add n5 --learner-only", 0, &["has joined as a learner"]).await;
    world.until("members add n4 --learner-only", 0, &["has joined as a learner"]).await;
    world.last_event("member_demoted", "n4", "client").await;
    world.reason("even_voters", false).await;
    world.reason("no_spare_voter", false).await;

    // The next leader carries this out.
    world.until("members remove n2", 0, &["is removed"]).await;
    world.cluster.kill(1);
    world.last_event("member_removed", "n2", "client").await;
    world.run("members remove n2", 0, &["is removed"]).await;
    world.run("members remove n9", 1, &["no control node n9"]).await;
    let notice = world.reason("no_spare_voter", true).await.unwrap();
    assert!(
        notice["status"] == "healthy" && notice["detail"].to_string().contains("from 4 to 2"),
        "{notice}"
    );

    world.run("members add n4 --replaces n2", 0, &["has replaced"]).await;
    world.last_event("member_promoted", "n4", "client").await;
    world.reason("no_spare_voter", false).await;
}
