//! Three machines, each with a control node and a data node on one disk, as in the deployment guide. The first disk is rolled back
//! while the third machine is away. Those two then can't tell that the second has newer writes.

use serde_json::json;

use super::*;
use crate::cluster::restored::write;
use crate::cluster::set_back::copy_directory;

impl World {
    /// Returns a stopped cluster with the vectors `0..8`, and copies the first machine's disk.
    async fn stopped_machines() -> Self {
        let mut world = Self::start_with(Options::default().shards(1), 3).await;
        write(&world.nodes[0], 0..8).await;
        world.stop_machines(&[0, 1, 2]);
        copy_directory(&world.cluster.data_dir(0), &world.cluster.folder().join("older-control"));
        copy_directory(world.nodes[0].folder(), &world.cluster.folder().join("older-data"));
        world
    }

    fn stop_machines(&mut self, machines: &[usize]) {
        machines.iter().for_each(|&machine| self.cluster.kill(machine));
        machines.iter().for_each(|&machine| self.nodes[machine].kill());
    }

    fn start_machines(&mut self, machines: &[usize]) {
        for &machine in machines {
            self.cluster.spawn(machine);
            self.nodes[machine].spawn();
        }
    }

    fn roll_back_first_machine(&mut self) {
        std::fs::remove_dir_all(self.cluster.data_dir(0)).unwrap();
        copy_directory(&self.cluster.folder().join("older-control"), &self.cluster.data_dir(0));
        self.nodes[0].wipe();
        copy_directory(&self.cluster.folder().join("older-data"), self.nodes[0].folder());
    }

    /// Starts `machines` once for each range of vectors, and writes those. Each start raises the epoch. The machines keep running.
    async fn write_on(&mut self, machines: &[usize], ranges: &[(usize, usize)]) {
        for (round, &(first, end)) in ranges.iter().enumerate() {
            if round > 0 {
                self.stop_machines(machines);
            }
            self.start_machines(machines);
            write(&self.nodes[0], first..end).await;
        }
    }
}

/// Writes the vectors `8..24`, some before and some after the rollback. The second machine stays away.
async fn write_on_both_sides(before: &[(usize, usize)], after: &[(usize, usize)]) -> World {
    let mut world = World::stopped_machines().await;
    world.write_on(&[0, 1], before).await;
    // At an orderly stop, the data node has saved the last state that it saw.
    world.cluster.kill(0);
    world.cluster.kill(1);
    world.nodes[0].kill();
    world.nodes[1].stop().await;
    world.roll_back_first_machine();
    world.write_on(&[0, 2], after).await;
    world
}

/// Starts the second data node, and then follows the advice of health.
async fn recover_all_writes(before: &[(usize, usize)], after: &[(usize, usize)]) {
    let mut world = write_on_both_sides(before, after).await;
    world.nodes[1].spawn();
    world.reason("nodes_ahead", true).await;

    world.until("snapshot save backup", 0, &[]).await;
    world.cluster.kill(0);
    world.cluster.kill(2);
    std::fs::remove_dir_all(world.cluster.data_dir(0)).unwrap();
    world.run(&format!("snapshot restore backup {}", world.cluster.server_flags(0).join(" ")), 0, &[]).await;
    world.cluster.spawn(0);
    world.until("cluster resume", 0, &[]).await;
    world.until("health", 3, &["rows_displaced", "may have been acknowledged"]).await;
    restore_displaced_rows(&world).await;
}

async fn restore_displaced_rows(world: &World) {
    wait_for("all vectors", DEADLINE, async || {
        world.attempt("shards verify --displaced restore --wait", 0, &[]).await?;
        let counted: Value = world.nodes[0].api().post_as("/v1/count", &json!({})).await?;
        if counted["count"] == 24 { Ok(()) } else { Err(counted.to_string()) }
    })
    .await;
    world.until("shards verify --wait", 0, &["intact", "Copies verified: 3 of 3"]).await;
}

/// Regression: the shorter log passed for a prefix of the longer one.
#[tokio::test(flavor = "multi_thread")]
async fn writes_of_an_epoch_that_was_assigned_twice_are_recovered() {
    recover_all_writes(&[(8, 20)], &[(20, 24)]).await;
}

/// A node that crashes within moments of its start hasn't saved what it saw, so nothing reports the rollback.
#[tokio::test(flavor = "multi_thread")]
async fn writes_are_recovered_if_the_rollback_goes_unnoticed() {
    let mut world = write_on_both_sides(&[(8, 20)], &[(20, 24)]).await;
    std::fs::write(world.nodes[1].folder().join("seen.json"), "").unwrap();
    world.nodes[1].spawn();
    world.reason("rows_displaced", true).await;
    restore_displaced_rows(&world).await;
}

/// Regression: the writes after the rollback were discarded, and health was `healthy`.
#[tokio::test(flavor = "multi_thread")]
async fn writes_are_recovered_if_the_lost_period_had_the_highest_epoch() {
    recover_all_writes(&[(8, 12), (12, 16), (16, 20)], &[(20, 24)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_are_recovered_if_the_highest_epoch_followed_the_rollback() {
    recover_all_writes(&[(8, 20)], &[(20, 21), (21, 22), (22, 24)]).await;
}

/// Regression: a release build took the leader's entries for its own, and continued with another state.
#[tokio::test(flavor = "multi_thread")]
async fn control_node_with_the_lost_changes_stops_and_names_the_cause() {
    let mut world = World::stopped_machines().await;
    world.start_machines(&[0, 1]);
    for _ in 0..10 {
        world.until("rebalance pause", 0, &[]).await;
        world.until("rebalance resume", 0, &[]).await;
    }
    let term = async |world: &World| {
        let leader = world.cluster.wait_for_leader().await;
        wait_for("the term", DEADLINE, async || world.cluster.view(leader).await).await.term
    };
    let lost_term = term(&world).await;
    world.stop_machines(&[0, 1]);
    world.roll_back_first_machine();
    loop {
        world.cluster.spawn(0);
        world.cluster.spawn(2);
        if term(&world).await > lost_term {
            break;
        }
        world.cluster.kill(0);
        world.cluster.kill(2);
    }
    world.cluster.spawn(1);
    let returned = world.cluster.process(1);
    assert_eq!(returned.exit_status(DEADLINE).await.code(), Some(1));
    assert!(returned.log().contains("the disk of a control node was rolled back"), "{}", returned.log());
}
