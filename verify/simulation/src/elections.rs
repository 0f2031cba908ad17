//! Tests elections on slow networks, and under specific partitions that random faults are unlikely to produce.

use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_witness::{ApiRequest, SharedRng};
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::control::{ControlNode, End, World};
use crate::net::Net;
use crate::plan::Plan;
use crate::record::Recorder;
use crate::reference::Reference;
use crate::trace::Trace;

/// Creates five control nodes on a fault-free network, without data nodes.
fn five(seed: u64) -> Arc<Cluster> {
    cluster_of(Plan { control_nodes: 5, data_nodes: 0, ..Plan::of(seed) })
}

fn cluster_of(plan: Plan) -> Arc<Cluster> {
    let (seed, plan) = (plan.seed, Plan { rough_founding: false, expects: None, ..plan });
    let (rng, trace) = (SharedRng::new(seed), Trace::new(false));
    let net = Net::new(rng.fork(), trace.clone());
    let (recorder, reference) = (Recorder::default(), Reference::default());
    Cluster::new(World { net, rng, recorder, trace, plan: Arc::new(plan), reference })
}

/// Waits for a leader other than `old`.
async fn next_leader(cluster: &Cluster, old: Option<&str>) -> String {
    let leads = async {
        loop {
            let leading = cluster.control().into_iter().filter(|node| Some(node.name.as_str()) != old);
            let leader = leading.into_iter().find(|node| node.live().is_some_and(|live| live.node.leads()));
            if let Some(leader) = leader {
                return leader.name.clone();
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), leads).await.expect("a majority elects a leader")
}

/// One node is dead, and the leader reaches only one follower. The three connected nodes need that follower's vote, so the old
/// leader's heartbeats must not keep it from voting.
#[tokio::test(start_paused = true)]
async fn majority_elects_despite_partially_connected_old_leader() {
    for seed in 1..=5 {
        let cluster = five(seed);
        cluster.start();
        let old = next_leader(&cluster, None).await;
        tokio::time::sleep(Duration::from_secs(5)).await;
        let others: Vec<_> = cluster.control().into_iter().filter(|node| node.name != old).collect();
        others[0].kill(End::Kill);
        for other in &others[2..] {
            cluster.world.net.set_cut(&old, &other.name, true);
            cluster.world.net.set_cut(&other.name, &old, true);
        }
        next_leader(&cluster, Some(&old)).await;
        cluster.end();
    }
}

#[tokio::test(start_paused = true)]
async fn slow_network_keeps_its_leader_and_data_nodes_with_default_settings() {
    for (seed, round_trip_ms) in [(107, 50), (117, 50), (109, 200), (119, 200)] {
        let cluster = cluster_of(Plan::of(seed));
        cluster.start();
        let get = async |path| cluster.operate(&ApiRequest::get(path)).await.expect(path).body;
        tokio::time::sleep(Duration::from_secs(20)).await;
        let term = get("/v1/cluster").await["term"].as_u64().unwrap();
        for _ in 0..20 {
            let health = get("/v1/health").await;
            assert_eq!(health["status"], "healthy", "seed {seed}: {health}");
            let names = |ms| health.to_string().contains(&format!("a round trip of {ms} ms between n"));
            assert!((round_trip_ms..round_trip_ms + 5).any(names), "seed {seed}: {health}");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(get("/v1/cluster").await["term"], term, "seed {seed}");
        assert_eq!(cluster.world.reference.failovers().all, 0, "seed {seed}");
        cluster.end();
    }
}

/// A started cluster without data nodes, whose leader has settled.
struct Settled {
    cluster: Arc<Cluster>,
    leader: Arc<ControlNode>,
    followers: Vec<Arc<ControlNode>>,
}

impl Settled {
    async fn start(seed: u64, control_nodes: usize) -> Self {
        let cluster = cluster_of(Plan { control_nodes, data_nodes: 0, ..Plan::of(seed) });
        cluster.start();
        next_leader(&cluster, None).await;
        sleep(Duration::from_secs(5)).await;
        let leader = cluster.leader().unwrap();
        let followers = cluster.control().into_iter().filter(|node| node.name != leader.name).collect();
        Self { cluster, leader, followers }
    }

    fn term(&self) -> u64 {
        let running = self.cluster.control().into_iter().filter_map(|node| node.live());
        running.map(|live| live.node.leadership().borrow().term).max().unwrap()
    }

    /// Makes `follower` believe that the leader is dead, and keeps refusing its connections for a while.
    async fn false_alarm(&self, follower: &ControlNode) {
        let net = &self.cluster.world.net;
        net.set_refused(&follower.name, &self.leader.name, true);
        net.reset_streams(&self.leader.name, &follower.name);
        sleep(Duration::from_millis(400)).await;
        net.set_refused(&follower.name, &self.leader.name, false);
        sleep(Duration::from_secs(2)).await;
    }

    async fn time_to_next_leader(&self) -> Duration {
        let began = Instant::now();
        next_leader(&self.cluster, Some(&self.leader.name)).await;
        began.elapsed()
    }
}

/// One follower notices late, so the first turn may be in vain.
#[tokio::test(start_paused = true)]
async fn killed_leader_is_replaced_at_once_in_one_election() {
    for seed in 1..=8 {
        let settled = Settled::start(seed, if seed > 4 { 5 } else { 3 }).await;
        let term = settled.term();
        let lagging = &settled.followers[usize::from(seed % 2 == 0)];
        settled.cluster.world.net.set_slow(&settled.leader.name, &lagging.name, 3_000);
        settled.leader.kill(End::Kill);
        let time = settled.time_to_next_leader().await;
        assert!(time < Duration::from_millis(100), "seed {seed}: {time:?}");
        assert_eq!(settled.term(), term + 1, "seed {seed}");
        settled.cluster.end();
    }
}

#[tokio::test(start_paused = true)]
async fn leader_that_restarts_during_the_election_causes_no_second_one() {
    for (seed, down_ms) in (1..).zip([0, 1, 2, 4, 8, 12, 20, 40]) {
        let settled = Settled::start(seed, 3).await;
        let term = settled.term();
        settled.leader.kill(End::Kill);
        sleep(Duration::from_millis(down_ms)).await;
        settled.leader.start();
        sleep(Duration::from_millis(500)).await;
        assert!(settled.cluster.leader().is_some(), "seed {seed}");
        sleep(Duration::from_secs(3)).await;
        assert_eq!(settled.term(), term + 1, "seed {seed}");
        settled.cluster.end();
    }
}

/// After the first round, openraft's lease is off at every follower. It would then campaign after 100 to 150 ms of silence.
#[tokio::test(start_paused = true)]
async fn false_alarms_and_short_freezes_never_depose_a_leader() {
    for seed in 1..=6 {
        let settled = Settled::start(seed, if seed > 4 { 5 } else { 3 }).await;
        let term = settled.term();
        for follower in settled.followers.iter().chain(&settled.followers) {
            settled.false_alarm(follower).await;
            settled.leader.set_paused(true);
            sleep(Duration::from_millis(210)).await;
            settled.leader.set_paused(false);
            sleep(Duration::from_secs(1)).await;
            assert_eq!(settled.term(), term, "seed {seed}: after an alarm at {}", follower.name);
        }
        // A leader that stays frozen is still replaced.
        settled.leader.set_paused(true);
        let time = settled.time_to_next_leader().await;
        assert!(time < Duration::from_secs(1), "seed {seed}: {time:?}");
        settled.cluster.end();
    }
}

#[tokio::test(start_paused = true)]
async fn leader_that_is_killed_after_false_alarms_is_replaced_at_once() {
    let settled = Settled::start(1, 3).await;
    for follower in &settled.followers {
        settled.false_alarm(follower).await;
    }
    settled.leader.kill(End::Kill);
    let time = settled.time_to_next_leader().await;
    assert!(time < Duration::from_millis(100), "{time:?}");
    settled.cluster.end();
}
