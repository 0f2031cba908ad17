//! Tests elections on slow networks, and under specific partitions that random faults are unlikely to produce.

use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_witness::{ApiRequest, SharedRng};

use crate::cluster::Cluster;
use crate::control::{End, World};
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
            tokio::time::sleep(Duration::from_millis(10)).await;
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
