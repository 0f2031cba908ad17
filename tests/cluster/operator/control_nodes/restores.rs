//! Repeated restores, data nodes that joined after the backup, and data nodes whose control nodes were all replaced.

use crate::cluster::operator::World;
use crate::support::{DEADLINE, DataNode, wait_for};

impl World {
    /// The only control node loses its disk, and starts from `backup`. Returns what the restore printed.
    pub(in crate::cluster::operator) async fn lose_and_restore(&mut self, backup: &str) -> String {
        self.cluster.kill(0);
        std::fs::remove_dir_all(self.cluster.data_dir(0)).unwrap();
        let flags = self.cluster.server_flags(0).join(" ");
        let next = format!("ruvector-cluster server {flags}\n");
        let printed = self.run(&format!("snapshot restore {backup} {flags}"), 0, &[&next]).await;
        self.cluster.spawn(0);
        printed
    }

    /// Runs the last command in `printed` until it prints `part`.
    async fn paste(&self, printed: &str, part: &str) -> String {
        let command = printed.lines().rev().find_map(|line| line.strip_prefix("  ruvector-cluster "));
        self.until(command.expect(printed), 0, &[part]).await
    }

    /// Writes vector number `last`, and reads all up to it.
    async fn write_and_read(&self, last: u8) {
        let (node, vector) = (&self.nodes[0], |n: u8| [f32::from(n); 4]);
        wait_for("a write", DEADLINE, async || node.write(&format!("v{last}"), vector(last)).await).await;
        for n in 0..=last {
            assert_eq!(
                wait_for("a read", DEADLINE, async || node.read(&format!("v{n}")).await).await,
                vector(n)
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn any_backup_is_restored_any_number_of_times() {
    let mut world = World::start(1, 3).await;
    world.write_and_read(0).await;
    world.run("snapshot save old", 0, &[]).await;
    let mut generation = 1;
    for (round, backup) in (1..).zip(["old", "old", "new", "old"]) {
        let printed = world.lose_and_restore(backup).await;
        if round == 2 {
            // This restore is lost before its resume, and a data node restarts.
            world.paste(&printed, "Missing data nodes: none").await;
            world.nodes[1].kill();
            world.lose_and_restore(backup).await;
            world.until("health", 3, &["2 of 3 data nodes alive", "since the restore: d2"]).await;
            world.nodes[1].spawn();
        }
        let printed = world.paste(&printed, "Missing data nodes: none").await;
        world.paste(&printed, "The cluster is serving").await;
        world.write_and_read(round).await;
        let now = world.cluster.view(0).await.unwrap().generation;
        assert!(now > std::mem::replace(&mut generation, now));
        world.run("snapshot save new", 0, &[]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn printed_command_adopts_the_data_nodes_of_a_later_restore() {
    let mut world = World::start(1, 3).await;
    world.write_and_read(0).await;
    let mut decisions = world.decide().await;
    // The spares stop and start with the other nodes.
    world.nodes.append(&mut decisions.spares);
    world.run("snapshot save old", 0, &[]).await;
    world.nodes.iter_mut().for_each(DataNode::kill);
    world.lose_and_restore("old").await;
    world.reason("suspended", true).await;
    world.cluster.kill(0);
    let (disk, earlier) = (world.cluster.data_dir(0), world.cluster.folder().join("earlier"));
    assert!(std::process::Command::new("cp").arg("-a").args([&disk, &earlier]).status().unwrap().success());
    world.cluster.spawn(0);

    world.lose_and_restore("old").await;
    world.nodes.iter_mut().for_each(DataNode::spawn);
    world.until("cluster resume", 0, &["The cluster is serving"]).await;
    world.write_and_read(1).await;

    world.cluster.kill(0);
    std::fs::remove_dir_all(&disk).unwrap();
    std::fs::rename(&earlier, &disk).unwrap();
    world.cluster.spawn(0);
    decisions.assert_advice(&world.cluster, "other_restore").await;
    world.run_remedy("other_restore").await;
    world.reason("other_restore", false).await;
    world.until("cluster resume", 0, &["The cluster is serving"]).await;
    world.write_and_read(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resume_waits_for_a_stopped_node_that_joined_after_the_backup() {
    let mut world = World::start(1, 3).await;
    world.run("snapshot save old", 0, &[]).await;
    world.nodes.push(DataNode::start(&world.cluster, "d4", Some("r4")));
    world.cluster.wait_for_healthy(4).await;
    world.until("nodes drain d3 --wait", 0, &[]).await;
    world.write_and_read(0).await;
    // Only the disks of the others know of d4.
    world.nodes.iter_mut().for_each(DataNode::kill);
    world.lose_and_restore("old").await;
    world.nodes[..3].iter_mut().for_each(DataNode::spawn);
    world.until("cluster resume --dry-run", 0, &["Missing data nodes: d4\n"]).await;
    world.until("health", 3, &["joined after the backup: d4"]).await;
    world.run("cluster resume", 1, &["Start d4", "stop d4.", "--without=d4"]).await;
    world.run("cluster resume --without=d4", 2, &["stop d4.", "needs --yes"]).await;
    // Its volume is not mounted.
    let disk = world.nodes[3].folder().to_owned();
    std::fs::rename(&disk, disk.with_extension("current")).unwrap();
    world.nodes[3].spawn();
    world.until("cluster resume --dry-run", 0, &["an empty disk", "Missing data nodes: d4\n"]).await;
    world.nodes[3].kill();
    world.nodes[3].wipe();
    std::fs::rename(disk.with_extension("current"), &disk).unwrap();
    world.nodes[3].spawn();
    world.until("cluster resume", 0, &["The cluster is serving"]).await;
    world.write_and_read(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resume_accepts_a_late_joiner_whose_own_disk_has_no_copies() {
    let mut world = World::start(1, 3).await;
    world.write_and_read(0).await;
    world.run("snapshot save old", 0, &[]).await;
    world.nodes.push(DataNode::start(&world.cluster, "d4", Some("r4")));
    world.cluster.wait_for_healthy(4).await;
    world.until("nodes drain d3 --wait", 0, &[]).await;
    world.run("nodes undrain d3", 0, &[]).await;
    world.until("nodes drain d4 --wait", 0, &[]).await;
    world.write_and_read(1).await;
    world.nodes.iter_mut().for_each(DataNode::kill);
    // The first restore is never resumed, so the disks no longer name the cluster of the backup.
    for _ in 0..2 {
        world.lose_and_restore("old").await;
        world.nodes[..3].iter_mut().for_each(DataNode::spawn);
        world.until("cluster resume --dry-run", 0, &["Missing data nodes: d4\n"]).await;
        world.nodes[3].spawn();
        world.until("cluster resume --dry-run", 0, &["Missing data nodes: none"]).await;
        world.nodes.iter_mut().for_each(DataNode::kill);
    }
    world.nodes.iter_mut().for_each(DataNode::spawn);
    world.until("cluster resume", 0, &["The cluster is serving"]).await;
    world.write_and_read(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resume_waits_for_a_node_that_is_back_with_an_empty_or_an_older_disk() {
    let mut world = World::start(1, 3).await;
    let disk = world.nodes[2].folder().to_owned();
    let (old, current) = (disk.with_extension("old"), disk.with_extension("current"));
    world.nodes[2].stop().await;
    assert!(std::process::Command::new("cp").arg("-a").args([&disk, &old]).status().unwrap().success());
    world.nodes[2].spawn();
    world.cluster.wait_for_healthy(3).await;
    for n in 0..8 {
        world.write_and_read(n).await;
    }
    // A graceful stop reports the final positions.
    world.nodes[2].stop().await;
    world.nodes[2].spawn();
    world.cluster.wait_for_healthy(3).await;
    world.run("snapshot save backup", 0, &[]).await;
    world.nodes[2].kill();
    std::fs::rename(&disk, &current).unwrap();
    world.lose_and_restore("backup").await;

    for next in [old, current] {
        world.nodes[2].spawn();
        world.until("health", 3, &["2 of 3 data nodes alive", "older than the backup: d3"]).await;
        world.until("cluster resume", 1, &["older than the backup: d3", "--without=d3"]).await;
        world.nodes[2].kill();
        world.nodes[2].wipe();
        std::fs::rename(next, &disk).unwrap();
        // The leader must not rely on the heartbeats of the previous process.
        world.cluster.kill(0);
        world.cluster.spawn(0);
    }
    world.nodes[2].spawn();
    world.until("cluster resume", 0, &["The cluster is serving"]).await;
    world.write_and_read(8).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_data_nodes_find_the_cluster_after_all_control_nodes_were_replaced() {
    let mut world = World::start(1, 3).await;
    let new = world.cluster.add();
    world.cluster.spawn(new);
    let addr = world.cluster.addr(new);
    for node in &mut world.nodes {
        wait_for("the new control node to be stored", DEADLINE, async || {
            let stored = std::fs::read_to_string(node.folder().join("cluster.json")).unwrap_or_default();
            if stored.contains(&addr) { Ok(()) } else { Err(stored) }
        })
        .await;
    }
    world.nodes.iter_mut().for_each(DataNode::kill);
    world.until("members remove n1", 0, &[]).await;
    world.cluster.kill(0);
    world.nodes.iter_mut().for_each(DataNode::spawn);
    world.write_and_read(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_copy_moves_by_a_rule_whose_edit_was_lost() {
    let mut world = World::start(1, 3).await;
    let create = "collections create --dimensions 4 --shards 4 --replication-factor 2";
    world.run("nodes set d3 --zone us", 0, &[]).await;
    world.run(&format!("{create} fitting --exclude zone=us"), 0, &[]).await;
    world.run("snapshot save old", 0, &[]).await;
    // A restore always reverts the edit of a rack.
    world.run("nodes set d2 --rack lost", 0, &[]).await;
    world.run(&format!("{create} excluding --exclude rack=lost"), 0, &[]).await;
    world.run(&format!("{create} requiring --require rack=r1,lost"), 0, &[]).await;
    let small = "collections create small --dimensions 4 --shards 1 --replication-factor 1 --exclude zone=us";
    world.run(small, 0, &[]).await;
    world.until("health", 0, &[]).await;

    world.lose_and_restore("old").await;
    let doubts = ["`exclude rack=lost` matches no data node", "could move to d2,", "would leave d2"];
    world.until("cluster resume --dry-run", 0, &["Missing data nodes: none"]).await;
    world.until("cluster resume --dry-run", 0, &doubts).await;
    let printed = world.run("cluster resume 2>&1", 0, &doubts).await;
    assert!(printed.contains("rebalance resume"), "{printed}");
    assert!(!printed.contains("fitting has") && !printed.contains("small has"), "{printed}");
    let notice = world.reason("rebalancing_paused", true).await.unwrap();
    assert!(notice["advice"].as_str().unwrap().contains("placement rule"), "{notice}");

    // With the edit repeated in time, the rules fit the copies.
    world.lose_and_restore("old").await;
    world.until("cluster resume --dry-run", 0, &["Missing data nodes: none"]).await;
    world.run("nodes set d2 --rack lost", 0, &[]).await;
    let printed = world.run("cluster resume 2>&1", 0, &["The cluster is serving"]).await;
    assert!(!printed.contains("has the rules"), "{printed}");
    world.reason("rebalancing_paused", false).await;
}
