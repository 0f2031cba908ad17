//! What routers share. `engine/metadata/tests/properties/routers.rs` checks what they get.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::MapChanges;
use ruvector_cluster_raft::StateMachine;
use tokio::time::{Instant, sleep};

use super::*;
use crate::engine::metadata::{Command, LogEntry, Register, Replayed, Settings};
use crate::state_machine::{Machine, encode};

struct Cluster {
    machine: Machine,
    feed: MapFeed,
    index: u64,
}

impl Cluster {
    fn founded() -> Self {
        let (machine, published, changes) = Machine::new(None);
        let mut cluster = Self { machine, feed: MapFeed::new(published, changes), index: 0 };
        let settings = Settings {
            num_shards: 4,
            replication_factor: 1,
            failure_timeout_ms: 5_000,
            lease_ms: 4_000,
            heartbeat_interval_ms: 1_000,
        };
        cluster.apply(Command::Bootstrap { cluster_id: "c".into(), settings, first_tokens: None });
        cluster
    }

    fn apply(&mut self, command: Command) {
        self.index += 1;
        let entry = encode(&LogEntry::upgrading("test", command)).unwrap();
        self.machine.apply(self.index, self.index, &entry, false);
        self.machine.publish(self.index, self.index);
    }

    /// Registers `count` new nodes, each in a revision of its own.
    fn join(&mut self, count: usize) {
        for _ in 0..count {
            let name = format!("d{}", self.index + 1);
            self.apply(Command::Replayed(Replayed::Register(Register {
                node: NodeId::new(&name).unwrap(),
                addr: format!("{name}:1"),
                store_id: name,
                zone: None,
                rack: None,
                labels: BTreeMap::new(),
                capacity: None,
                capacity_bytes: None,
                accept_data_loss: false,
                lease_over_of: None,
                if_match: None,
            })));
        }
    }

    async fn ask(&self, from: u64) -> Encoded {
        let state = self.feed.published.borrow().clone();
        self.feed.difference(Revision(from), state).await.unwrap()
    }
}

async fn decoded(encoded: Encoded) -> MapChanges {
    serde_json::from_slice(&encoded.plain().await.unwrap().body).unwrap()
}

#[tokio::test]
async fn routers_at_one_revision_share_an_exact_response() {
    let mut cluster = Cluster::founded();
    cluster.join(40);
    let first = cluster.ask(11).await;
    assert!(first.is_gzipped);
    assert_eq!(first.body.as_ptr(), cluster.ask(11).await.body.as_ptr());
    assert_eq!(decoded(first).await.nodes.len(), 30);
    assert_eq!(decoded(cluster.ask(40).await).await.nodes.len(), 1);
    // A control node that is behind says so by its revision.
    let behind = decoded(cluster.ask(50).await).await;
    assert_eq!((behind.revision, behind.nodes.len()), (Revision(41), 0));
}

#[tokio::test]
async fn routers_that_lag_follow_the_large_responses_of_the_others() {
    let mut cluster = Cluster::founded();
    cluster.join(300);
    let first = cluster.ask(1).await;
    cluster.join(300);
    let second = cluster.ask(301).await;
    for from in [1, 100, 300] {
        assert_eq!(cluster.ask(from).await.body.as_ptr(), first.body.as_ptr(), "{from}");
    }
    assert_eq!(cluster.ask(first.revision.0).await.body.as_ptr(), second.body.as_ptr());
    assert_eq!(second.revision, Revision(601));
}

#[test]
fn cache_is_bounded_in_bytes_and_keeps_the_newest_response() {
    let cache = Cache::default();
    for (from, bytes) in [(1, 10), (2, MAX_CACHED_BYTES - 10), (3, 1), (4, 2 * MAX_CACHED_BYTES)] {
        let body = vec![0; bytes].into();
        cache.add(Encoded { from: Revision(from), revision: Revision(from + 1), body, is_gzipped: true });
        assert_eq!(cache.lock().len(), if from == 1 || from == 4 { 1 } else { 2 });
        assert!(cache.covering(Revision(from)).is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn lone_changes_start_a_round_at_once_and_a_burst_is_merged() {
    let mut cluster = Cluster::founded();
    let (sender, mut rounds) = watch::channel(cluster.feed.published.borrow().clone());
    let _routers = vec![rounds.clone(); 300];
    tokio::spawn(send_rounds(cluster.feed.published.clone(), sender, || false));
    let began = Instant::now();
    for _ in 0..2 {
        cluster.join(1);
        rounds.changed().await.unwrap();
    }
    assert_eq!(began.elapsed(), Duration::ZERO);

    let mut count = 0;
    for _ in 0..500 {
        cluster.join(1);
        sleep(Duration::from_millis(10)).await;
        count += usize::from(rounds.borrow_and_update().has_changed());
    }
    assert!((8..=11).contains(&count), "{count} rounds in 5 s");
    rounds.wait_for(|state| state.revision() == Revision(cluster.index)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn rounds_without_changes_delay_none_with_changes() {
    let mut cluster = Cluster::founded();
    let (sender, mut rounds) = watch::channel(cluster.feed.published.borrow().clone());
    let _routers = vec![rounds.clone(); 300];
    tokio::spawn(send_rounds(cluster.feed.published.clone(), sender, || false));
    let mut count = 0;
    for turn in 0..100 {
        cluster.apply(Command::SetPaused { paused: turn % 2 == 0 });
        sleep(Duration::from_millis(10)).await;
        count += usize::from(rounds.borrow_and_update().has_changed());
    }
    assert!((3..=5).contains(&count), "{count} rounds in 1 s");
    let began = Instant::now();
    cluster.join(1);
    rounds.wait_for(|state| state.num_nodes() == 1).await.unwrap();
    assert_eq!(began.elapsed(), Duration::ZERO);
}
