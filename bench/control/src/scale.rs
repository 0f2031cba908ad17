//! The scale benchmark: measures memory and time with 10,000 shards on 100 data nodes, then at ten and a hundred times that size.

mod asked;
mod follower;
mod report;
mod snapshots;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reqwest::Method;
use ruvector_cluster_local::processes::Processes;
use tokio::time::Instant;

use crate::Common;
use crate::client::Client;
use crate::figures::whole;
use crate::load;
use crate::machine;
use crate::peers::{self, Peer};
use crate::writes;
use asked::Map;
use follower::Installed;
use snapshots::Beside;

/// Shards a data node.
const SHARDS_A_NODE: usize = 100;
const CLIENTS: usize = 64;
/// How long the assignment of all shards may take.
const ASSIGN_PATIENCE: Duration = Duration::from_secs(600);

/// Resident memory of the leader and of a follower, in bytes.
#[derive(Clone, Copy)]
struct Memory {
    leader: u64,
    follower: u64,
}

/// One size, measured.
struct Size {
    shards: usize,
    /// From the first data node's registration until each shard has its copies.
    assigned: Duration,
    /// Once they have, before any load.
    memory: Memory,
    map: Map,
    beats: load::Measured,
    beat_cpu: Duration,
    writes: load::Measured,
    beside: Beside,
    told: Vec<Duration>,
    restarted: Duration,
    restarted_bytes: u64,
    installed: Installed,
}

/// Measures and prints.
///
/// # Errors
/// When a cluster fails, or answers an error.
pub(crate) async fn run(common: &Common, shards: &[usize], all: &mut Processes) -> Result<()> {
    let client = Client::new()?;
    let empty = memory_of_nothing(&client, all).await?;
    let mut sizes = Vec::new();
    for shards in shards {
        let size =
            measure(common, &client, *shards, all).await.with_context(|| format!("with {shards} shards"))?;
        eprintln!("{} shards done", whole(*shards as f64));
        sizes.push(size);
    }
    report::print(empty, &sizes);
    Ok(())
}

/// Of a cluster that was founded a moment ago, and has no data node.
async fn memory_of_nothing(client: &Client, all: &mut Processes) -> Result<Memory> {
    all.set_control_args(peers::control_args_for(1));
    let ours = peers::start_ours(client, all).await?;
    let memory = memory(all, &ours)?;
    ours.end(all)?;
    Ok(memory)
}

fn memory(all: &Processes, ours: &Peer) -> Result<Memory> {
    let resident = |n: usize| machine::resident_bytes(all.pid(&ours.names[n])?);
    Ok(Memory { leader: resident(0)?, follower: resident(1)? })
}

async fn measure(common: &Common, client: &Client, shards: usize, all: &mut Processes) -> Result<Size> {
    let nodes = shards / SHARDS_A_NODE;
    all.set_control_args(peers::control_args_for(shards));
    let ours = peers::start_ours(client, all).await?;
    let term = peers::term(client, &ours).await?;
    let began = Instant::now();
    peers::register(client, &ours, nodes).await?;
    let revision = wait_until_assigned(client, &ours, shards).await?;
    let assigned = began.elapsed();
    step("all shards are assigned");
    let memory = memory(all, &ours)?;
    let map = asked::measure_map(client, &ours).await?;
    let (beats, beat_cpu) = asked::measure_beats(common, all, &ours, nodes, revision).await?;
    step("the map was read, heartbeats were sent");
    let time = Duration::from_secs(common.seconds);
    let writes = load::run(&ours.urls[0], writes::of_labels(nodes), CLIENTS, time).await?;
    let beside = snapshots::measure(client, all, &ours, nodes).await?;
    step("snapshots were made");
    let told = asked::tell_watchers(client, &ours).await?;
    ensure!(
        peers::term(client, &ours).await? == term,
        "there was an election, though nobody was dead: under load a leader was not heard in time"
    );
    let (restarted, restarted_bytes) = follower::restart(client, all, &ours).await?;
    step("a follower was restarted");
    let installed = follower::install(client, all, &ours).await?;
    ours.end(all)?;
    all.kill(follower::NEW)?;
    let failed = beats.errors + writes.errors + beside.errors;
    ensure!(
        failed == 0,
        "{} heartbeats, {} and {} writes failed",
        beats.errors,
        writes.errors,
        beside.errors
    );
    Ok(Size {
        shards,
        assigned,
        memory,
        map,
        beats,
        beat_cpu,
        writes,
        beside,
        told,
        restarted,
        restarted_bytes,
        installed,
    })
}

fn step(what: &str) {
    eprintln!("  {what}");
}

/// Waits until each shard has copies; answers the revision of then.
async fn wait_until_assigned(client: &Client, ours: &Peer, shards: usize) -> Result<u64> {
    let health = format!("{}/v1/health", ours.urls[0]);
    let began = Instant::now();
    loop {
        let view = client.ask(Method::GET, &health, None).await?;
        let told = &view["shards"];
        // Nobody sends in-sync sets here, so that they stay unassigned as their status; a shard row tells more.
        let last = format!("{}/v1/shards/{}?consistency=stale", ours.urls[0], shards - 1);
        let shard = client.ask(Method::GET, &last, None).await?;
        if shard["primary"].is_string() && shard["replicas"].as_array().is_some_and(|r| r.len() == 2) {
            return peers::revision(client, ours).await;
        }
        ensure!(began.elapsed() < ASSIGN_PATIENCE, "not all shards are assigned: {told}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
