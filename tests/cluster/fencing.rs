//! A node that lost a primary role no longer serves that shard. A silent node loses its primary roles, and is fenced by the epoch
//! when it returns. A paused node serves no request that was sent after the new primary's first response.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::{
    InSyncMember, InSyncProposal, MapShard, Node, NodeStatus, Report, ShardMap,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::support::{Api, ControlCluster, DEADLINE, DataNode, Options, ScriptedNode, wait_for};

async fn wait_for_status(cluster: &ControlCluster, node: &str, status: NodeStatus) {
    wait_for(&format!("{node} to be {status:?}"), DEADLINE, async || {
        let node: Node = cluster.any().get_as(&format!("/v1/nodes/{node}")).await?;
        if node.status == status { Ok(()) } else { Err(format!("{node:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_node_loses_its_primaries_to_in_sync_copies_and_is_refused_by_epoch() {
    let cluster = ControlCluster::start(3).await;
    let mut nodes = Vec::new();
    for name in ["d1", "d2", "d3"] {
        nodes.push(ScriptedNode::start(&cluster, name, None).await);
    }
    cluster.wait_for_healthy(3).await;
    let before = cluster.map().await;
    let silent = &nodes[0];
    let led = |shard: &MapShard| shard.primary.as_ref() == Some(silent.id());
    assert!(before.shards.iter().any(led), "the node to fall silent has no primary");

    silent.fall_silent();
    wait_for_status(&cluster, "d1", NodeStatus::Down).await;
    wait_for("the primaries to move", DEADLINE, async || {
        let left = cluster.map().await.shards.iter().filter(|shard| led(shard)).count();
        if left == 0 { Ok(()) } else { Err(format!("{left} left")) }
    })
    .await;
    let after = cluster.map().await;
    for (old, new) in before.shards.iter().zip(&after.shards).filter(|(old, _)| led(old)) {
        let primary = new.primary.as_ref().unwrap();
        assert!(old.in_sync.contains(primary), "{primary} was not in sync: {old:?}, {new:?}");
        assert!(new.epoch > old.epoch, "{old:?}, {new:?}");
    }

    // The node returns and reports as the former primary. Its report is rejected, and nothing changes.
    silent.speak();
    wait_for_status(&cluster, "d1", NodeStatus::Alive).await;
    let lost = before.shards.iter().position(led).unwrap();
    let mut report = Report::new(ShardId(u32::try_from(lost).unwrap()), before.shards[lost].epoch);
    let alone = InSyncMember { node: silent.id().clone(), incarnation: silent.incarnation() };
    report.in_sync_set = Some(InSyncProposal { if_version: u64::MAX, members: vec![alone] });
    let response = silent.report(vec![report]).await.unwrap();
    assert!(!response.results[0].accepted);
    assert_eq!(response.results[0].code.as_deref(), Some("stale_epoch"));
}

/// The maximum number of reads in flight at each node.
const READS_AT_ONCE: usize = 48;
/// The number of reads queued at the paused node. With those in flight, they fit into its accept backlog of 128 connections.
const LATE_READS: usize = 40;

/// A successful read.
#[derive(Clone, Copy, Debug)]
struct ServedRead {
    shard: usize,
    epoch: u64,
    invoked: Instant,
    completed: Instant,
}

/// Reads `keys` concurrently at one node, until it is stopped.
async fn read_on(api: Api, keys: Vec<(String, usize)>, responses: Arc<Mutex<Vec<ServedRead>>>) {
    let mut reads = JoinSet::new();
    for turn in 0..=usize::MAX {
        let (id, shard) = keys[turn % keys.len()].clone();
        let (api, responses) = (api.clone(), Arc::clone(&responses));
        reads.spawn(async move {
            let invoked = Instant::now();
            let Ok(response) = api.get(&format!("/v1/vectors/{id}")).await else { return };
            if let (200, Some(epoch)) = (response.status, response.number("x-shard-epoch")) {
                let read = ServedRead { shard, epoch, invoked, completed: Instant::now() };
                responses.lock().unwrap().push(read);
            }
        });
        while reads.len() > READS_AT_ONCE {
            reads.join_next().await;
        }
        while reads.try_join_next().is_some() {}
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Sends a read. On return, the kernel has accepted it, even if the node is paused.
async fn invoke_read(addr: &str, id: &str) -> TcpStream {
    let connected = tokio::time::timeout(DEADLINE, TcpStream::connect(addr)).await;
    let mut stream = connected.expect("room among the connections to be accepted").unwrap();
    let request = format!("GET /v1/vectors/{id} HTTP/1.1\r\nHost: {addr}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    stream
}

/// Returns the epoch under which that read was served, or `None` if it failed.
async fn epoch_served(mut stream: TcpStream) -> Option<u64> {
    let mut response = String::new();
    tokio::time::timeout(DEADLINE, stream.read_to_string(&mut response)).await.expect("an end").ok()?;
    let response = response.to_ascii_lowercase();
    let is_success = response.starts_with("http/1.1 200");
    let epoch = response.lines().find_map(|line| line.strip_prefix("x-shard-epoch:"));
    epoch.filter(|_| is_success)?.trim().parse().ok()
}

/// Finds reads that were served under an older epoch although they started after the first response under a newer one.
fn too_old(responses: &[ServedRead]) -> Vec<ServedRead> {
    let mut first: BTreeMap<(usize, u64), Instant> = BTreeMap::new();
    for response in responses {
        let at = first.entry((response.shard, response.epoch)).or_insert(response.completed);
        *at = (*at).min(response.completed);
    }
    let newer_before = |old: &&ServedRead| {
        let newer = first.range((old.shard, old.epoch + 1)..(old.shard + 1, 0));
        newer.into_iter().any(|(_, at)| *at < old.invoked)
    };
    responses.iter().filter(newer_before).copied().collect()
}

#[test]
fn check_detects_a_response_under_an_outdated_epoch() {
    let start = Instant::now();
    let response = |epoch, invoked: u64, completed: u64| ServedRead {
        shard: 3,
        epoch,
        invoked: start + Duration::from_millis(invoked),
        completed: start + Duration::from_millis(completed),
    };
    assert!(too_old(&[response(1, 0, 50), response(2, 10, 20), response(1, 15, 60)]).is_empty());
    assert_eq!(too_old(&[response(1, 0, 50), response(2, 10, 20), response(1, 21, 60)]).len(), 1);
}

/// Returns a map in which `node` leads a shard. A node that missed the initial placement gets its primaries by balancing.
async fn wait_for_primary_on(cluster: &ControlCluster, node: &str) -> ShardMap {
    wait_for(&format!("{node} to lead a shard"), DEADLINE * 2, async || {
        let map = cluster.map().await;
        let leads =
            map.shards.iter().filter_map(|row| row.primary.as_ref()).any(|primary| primary.as_str() == node);
        leads.then_some(map).ok_or_else(|| "it leads none".to_owned())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_primary_serves_no_read_sent_after_its_successors_first_response() {
    let cluster = ControlCluster::start_with(Options::default().shards(8)).await;
    let nodes: Vec<DataNode> =
        ["d1", "d2", "d3"].iter().map(|name| DataNode::start(&cluster, name, None)).collect();
    cluster.wait_for_healthy(3).await;
    let keys: Vec<String> = (0..64).map(|n| format!("key-{n}")).collect();
    for (n, key) in (0_u8..).zip(&keys) {
        wait_for("a write", DEADLINE, async || nodes[0].write(key, [f32::from(n), 0.0, 1.0, 2.0]).await)
            .await;
    }
    let map = wait_for_primary_on(&cluster, "d1").await;
    let shard_of = |key: &String| {
        usize::try_from(ruvector_cluster_protocol::hashing::shard_of_key(key, map.num_shards).0).unwrap()
    };
    let paused = &nodes[0];
    let is_led = |key: &&String| {
        map.shards[shard_of(key)].primary.as_ref().is_some_and(|primary| primary.as_str() == paused.name())
    };
    let led: Vec<(String, usize)> =
        keys.iter().filter(is_led).map(|key| (key.clone(), shard_of(key))).collect();
    assert!(!led.is_empty(), "the node to pause leads no shard with a key");

    let responses = Arc::new(Mutex::new(Vec::new()));
    let mut readers = JoinSet::new();
    for node in &nodes {
        readers.spawn(read_on(node.api(), led.clone(), Arc::clone(&responses)));
    }
    let answered_above = async |epochs: &BTreeMap<usize, u64>| {
        wait_for("every shard to be served under a newer epoch", DEADLINE, async || {
            let seen = epochs_of(&responses.lock().unwrap());
            let newer = |(shard, epoch): (&usize, &u64)| seen.get(shard).is_some_and(|newest| newest > epoch);
            if epochs.iter().all(newer) { Ok(()) } else { Err(format!("{seen:?} after {epochs:?}")) }
        })
        .await;
    };
    answered_above(&led.iter().map(|(_, shard)| (*shard, 0)).collect()).await;
    let old = epochs_of(&responses.lock().unwrap());
    paused.process().pause();
    wait_for_status(&cluster, paused.name(), NodeStatus::Down).await;
    answered_above(&old).await;
    // These reads start after the failover, and are queued at the paused node when it resumes.
    let mut late = Vec::new();
    for (id, shard) in led.iter().cycle().take(LATE_READS) {
        let invoked = Instant::now();
        late.push((*shard, invoked, invoke_read(&paused.addr(), id).await));
    }
    paused.process().resume();
    let resumed = Instant::now();
    wait_for_status(&cluster, paused.name(), NodeStatus::Alive).await;
    wait_for("reads that are invoked after the node resumed to be served", DEADLINE, async || {
        let late = responses.lock().unwrap().iter().filter(|response| response.invoked > resumed).count();
        if late > 100 { Ok(()) } else { Err(late) }
    })
    .await;
    readers.shutdown().await;
    let mut responses = responses.lock().unwrap().clone();
    let before = responses.len();
    for (shard, invoked, stream) in late {
        if let Some(epoch) = epoch_served(stream).await {
            responses.push(ServedRead { shard, epoch, invoked, completed: Instant::now() });
        }
    }
    assert!(responses.len() > before, "the node that was paused served none of its queued reads");
    let wrong = too_old(&responses);
    assert!(
        wrong.is_empty(),
        "{} of {} answers under an epoch that was over: {wrong:?}",
        wrong.len(),
        responses.len()
    );
}

/// Returns the highest epoch of each shard in any response.
fn epochs_of(responses: &[ServedRead]) -> BTreeMap<usize, u64> {
    let mut newest = BTreeMap::new();
    for response in responses {
        let epoch = newest.entry(response.shard).or_insert(response.epoch);
        *epoch = response.epoch.max(*epoch);
    }
    newest
}
