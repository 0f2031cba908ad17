//! Runs the commands that remedies, notes and errors print, in clusters that have only named collections, and after a restore.

use serde_json::json;

use super::*;

/// Starts one control node, and two `vector-node`s without `--dimensions`.
async fn start(factor: &str) -> World {
    let options =
        Options { count: 1, ..Options::default() }.shards(2).flags(&["--replication-factor", factor]);
    let cluster = ControlCluster::start_with(options).await;
    let nodes = ["d1", "d2"].map(|name| DataNode::start_for(0, &cluster, name)).into();
    let world = World { cluster, nodes };
    world.until("health", 0, &["2 of 2 data nodes"]).await;
    world
}

/// Returns the arguments of the commands that stand on a line of their own.
fn commands(printed: &str) -> impl Iterator<Item = &str> {
    printed.lines().filter_map(|line| line.trim().strip_prefix("ruvector-cluster "))
}

impl World {
    /// Creates a collection with one shard.
    async fn create(&self, arguments: &str) {
        self.run(&format!("collections create {arguments} --dimensions 4 --shards 1"), 0, &[]).await;
    }

    async fn write_to(&self, collection: &str) {
        let path = format!("/v1/collections/{collection}/vectors");
        let body = json!({"points": [{"id": "a", "vector": [1, 2, 3, 4]}]});
        wait_for("a write", DEADLINE, async || self.nodes[0].api().post_as::<Value>(&path, &body).await)
            .await;
    }

    /// Runs `line`, and then each command that it prints.
    async fn follow(&self, line: &str, exit: i32, part: &str) {
        let printed = self.run(&format!("{line} 2>&1"), exit, &[part]).await;
        assert!(commands(&printed).next().is_some(), "{printed}");
        for command in commands(&printed) {
            self.run(command, 0, &[]).await;
        }
    }

    /// Waits until health has `codes`, and runs all its remedies, except the waits for a repair by the operator.
    async fn run_remedies(&self, exit: i32, codes: &[&str]) {
        let printed = self.until("health", exit, codes).await;
        assert!(!(printed.contains("[suspended]") && commands(&printed).any(|line| line.contains("--wait"))));
        for command in commands(&printed).filter(|command| !command.starts_with("health --wait")) {
            self.run(command, 0, &[]).await;
        }
    }

    /// Runs the first command that a reason's advice quotes, with `more` appended.
    async fn run_quoted(&self, code: &str, more: &str) {
        let reason = self.reason(code, true).await.unwrap();
        let command = reason["advice"].as_str().unwrap().split('`').nth(1).expect(code);
        self.run(&format!("{command} {more}"), 0, &[]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_and_maintenance_name_the_collections_and_their_commands_work() {
    let mut world = start("1").await;
    world.create("docs").await;
    world.create("scratch").await;
    world.run("nodes set d2 --label gpu=yes", 0, &[]).await;
    world.run("collections drop scratch --yes", 0, &[]).await;
    world
        .follow(
            "settings set replication_factor=2 min_in_sync=2",
            0,
            "docs (replication_factor=1 min_in_sync=auto).",
        )
        .await;
    assert_eq!(world.json("collections show docs").await["min_in_sync"], 2);
    world.run("health --wait", 0, &[]).await;

    let holder = world.json("shards show 3").await["primary"].as_str().unwrap().to_owned();
    let maintenance = format!("nodes maintenance {holder} 10m");
    world.follow(&maintenance, 0, "scratch (@3) has only one copy").await;
    let images = "collections create images --dimensions 4 --require gpu=yes";
    world
        .run_all(&[
            (&format!("{maintenance} --wait"), 0, "it is safe to stop it"),
            (&format!("nodes undrain {holder}"), 0, "stays in maintenance"),
            (&format!("nodes maintenance {holder} end"), 0, "not in maintenance"),
            ("settings set replication_factor=3", 1, "the cluster has 2"),
            (images, 1, "min_in_sync would be 2, but it has 1 eligible data node"),
            (&format!("{images} --min-in-sync 1"), 0, "only 1 of its 2 copies"),
            (
                "settings set min_in_sync=2 --all-collections",
                1,
                "images: the collection would refuse all writes",
            ),
            ("collections set docs --min-in-sync 2", 0, "already has these values"),
            ("settings set replication_factor=1 min_in_sync=1 --all-collections", 2, "of docs keeps only 1"),
            ("settings set replication_factor=1 min_in_sync=1", 0, "keep their own"),
            ("settings show", 0, "docs (replication_factor=2"),
            ("route a", 0, "Name a collection"),
            ("cluster resume", 0, "nothing to resume"),
            ("rebalance pause", 0, "paused"),
        ])
        .await;
    world.follow("collections set docs --split-hot on", 0, "rebalancing is paused").await;
    assert_eq!(world.json("collections show docs").await["split_hot"], true);
    world.run_remedies(3, &["[collection_lacks_nodes]", "[shards_degraded]"]).await;
    world.run_quoted("shards_degraded", "").await;
    world.run("health --wait", 0, &[]).await;

    // No decision is behind this shortage, so the advice is a lower factor.
    world.nodes[1].kill();
    world.until("health", 3, &["[nodes_down]", "lower the factor with `collections set docs"]).await;
    world.run_quoted("shards_degraded", "--yes").await;
    assert_eq!(world.json("collections show docs").await["replication_factor"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn remedies_for_a_lost_node_lead_back_to_health() {
    let mut world = start("2").await;
    world.create("docs --min-in-sync 2").await;
    world.create("old").await;
    world.run("collections drop old --yes", 0, &[]).await;
    world.run("rebalance pause", 0, &[]).await;
    world.nodes[1].stop().await;
    let codes = ["[nodes_down]", "[below_min_in_sync]", "[dropped_copies_missing]", "[rebalancing_paused]"];
    world.run_remedies(3, &codes).await;
    world.run_quoted("below_min_in_sync", "").await;
    world.write_to("docs").await;
    world.nodes.push(DataNode::start_for(0, &world.cluster, "d3"));
    world.run_remedies(3, &["nodes drain --wait d2"]).await;
    world.run_remedies(0, &["nodes remove d2"]).await;
    world.until("health", 0, &["2 of 2 data nodes"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stray_node_can_leave_while_default_is_empty() {
    let mut world = start("2").await;
    world.nodes.push(DataNode::start(&world.cluster, "d3", None));
    world.until("health", 3, &["2 degraded", "in use because of d3"]).await;
    world.until("nodes drain d3 --wait", 0, &["safe to stop"]).await;
    world.until("health", 0, &["0 shards"]).await;

    world.run("nodes undrain d3", 0, &[]).await;
    wait_for("a write", DEADLINE, async || world.nodes[2].write("a", [1.0; 4]).await).await;
    world.nodes[2].stop().await;
    world.reason("nodes_down", true).await;
    world.run("nodes remove d3", 1, &["still holds"]).await;

    world.nodes[2].spawn();
    let (api, ids) = (world.nodes[2].api(), json!({"ids": ["a"]}));
    wait_for("a delete", DEADLINE, async || api.post_as::<Value>("/v1/delete", &ids).await).await;
    world.until("nodes drain d3 --dry-run", 0, &[]).await;
    world.nodes[2].stop().await;
    world
        .until(
            "nodes remove d3 -o json",
            0,
            &["Warning: no data node holds", "It was released", "\"warnings\""],
        )
        .await;
    world.until("health", 0, &["2 of 2 data nodes alive; 0 shards"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn advice_after_a_restore_leads_back_to_health() {
    let mut world = start("1").await;
    world.run("nodes set d2 --label lost=yes", 0, &[]).await;
    world.create("v1 --require lost=yes").await;
    world.create("v2 --exclude lost=yes").await;
    for line in [
        "aliases create docs v1",
        "aliases create old v1",
        "collections drop v2 --yes",
        "snapshot save backup",
    ] {
        world.run(line, 0, &[]).await;
    }
    world.create("v2 --exclude lost=yes").await;
    world.run("aliases switch docs --from v1 --to v2", 0, &[]).await;
    // Only d1's record tells of this collection, and half of it is lost with d2.
    world.run("collections create tmp --dimensions 4 --shards 2", 0, &[]).await;
    world.nodes[1].kill();
    world.lose_and_restore("backup").await;
    world.run_remedies(3, &["[suspended]", "since the restore: d2", "[shards_unavailable]"]).await;
    world
        .run_all(&[
            ("collections list", 0, "the backup's state"),
            ("collections drop v1", 1, "v1 is @2"),
            ("collections drop @5 --purge", 1, "newer than the backup"),
            ("settings set split_hot=on --all-collections", 1, "nothing was done"),
            ("nodes drain d1 --wait", 1, "no copy moves until"),
            ("nodes maintenance d1 1m --wait", 3, "not waiting"),
            ("nodes maintenance d1 end", 0, "not in maintenance"),
            ("cluster resume --without d2,d9 --dry-run", 0, "are unknown: d9."),
        ])
        .await;
    let resume = "cluster resume --without d2 --yes 2>&1";
    let printed = world.run(resume, 1, &["v1 (@2)", "tmp (@5)", "aliases remove old"]).await;
    for command in commands(&printed).filter(|command| !command.contains("--accept-data-loss")) {
        world.run(&command.replace("--purge", "--purge --yes"), 0, &[]).await;
    }
    world.run(resume, 0, &["The cluster is serving"]).await;
    world.write_to("docs").await;
    world.run_remedies(3, &["nodes remove d2", "[dropped_without_deadline]"]).await;
    // The decisions come only now, since `run_remedies` also runs the commands of their notices, which undo them.
    let decisions =
        Decisions::make(&world.cluster, |name| DataNode::start_for(0, &world.cluster, name)).await;
    decisions.assert_advice(&world.cluster, "dropped_without_deadline").await;
    world.run_remedy("dropped_without_deadline").await;
    world.run_quoted("dropped_without_deadline", "").await;
    world.run("health --wait", 0, &[]).await;
}
