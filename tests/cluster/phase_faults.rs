//! Injects every fault into each phase of a migration, on real processes. The node that is to die kills itself with SIGKILL at a
//! fail point (crates/protocol/src/fail_point.rs), as soon as it learns of the phase.
//!
//! In every case:
//!
//! - The migration ends as the table expects, and frees its slot.
//! - Every shard has all its copies again, and each node holds only the copies assigned to it.
//! - Every acknowledged vector is found, and the cluster has kept accepting writes.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ruvector_cluster_protocol::wire::{Migration, Phase, Shard, ShardMap};
use ruvector_cluster_witness::balancer::{Balancer, Operation, Retry};
use ruvector_cluster_witness::workload::{Pace, Turns, Workload};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::support::data::DIMENSIONS;
use crate::support::{Api, ControlCluster, DEADLINE, DataNode, Options, wait_for};

const SHARDS: u32 = 4;
/// The pause between two writes.
const PAUSE: Duration = Duration::from_millis(10);

/// The nodes that are killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dies {
    /// The primary, which is the migration's source. It restarts at once.
    Source,
    /// Like `Source`, but it restarts only after the migration has ended.
    SourceForLong,
    Target,
    TargetForLong,
    Both,
    BothForLong,
    /// The leader of the control cluster.
    Leader,
    /// The leader and a follower. They restart at once.
    Majority,
}

/// How a migration may end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ends {
    Done,
    Aborted,
    /// The outcome depends on whether the restart or the lease's expiry comes first.
    Either,
}

/// Returns the expected outcome if `dies` is killed in `phase`.
fn expected(phase: Phase, dies: Dies) -> Ends {
    match (dies, phase) {
        // The fault affects only control nodes, and those resume the migration.
        (Dies::Leader | Dies::Majority, _) => Ends::Done,
        // The target can't become primary before it is in sync. Afterwards a failover may promote it, or the hand-over may end before
        // the node is declared down. A failover of the target then follows.
        (Dies::SourceForLong | Dies::TargetForLong | Dies::BothForLong, Phase::HandingOver) => Ends::Either,
        (Dies::SourceForLong | Dies::TargetForLong | Dies::BothForLong, _) => Ends::Aborted,
        (Dies::Source | Dies::Target | Dies::Both, _) => Ends::Either,
    }
}

/// A phase may be so short that a node without a part in it never sees it. Returns the active node to hold back in that case, and
/// the fail point that does so.
fn held_back<'a>(
    phase: Phase,
    dies: Dies,
    source: &'a str,
    target: &'a str,
) -> Option<(&'a str, &'static str)> {
    match (phase, dies) {
        (Phase::Copying, Dies::Source | Dies::SourceForLong) => Some((target, "hold.report.copying")),
        (Phase::Admitting, Dies::Target | Dies::TargetForLong) => Some((source, "hold.report.in_sync_set")),
        (Phase::HandingOver, Dies::Target | Dies::TargetForLong) => {
            Some((source, "hold.report.handing_over"))
        }
        _ => None,
    }
}

/// Writes the vectors `v0`, `v1` and so on. Retries each until it is acknowledged.
async fn write_vectors(nodes: Balancer<Api>, mut turns: Turns) -> anyhow::Result<()> {
    while let Some(n) = turns.next().await {
        let write = Operation::write_point(json!({"id": format!("v{n}"), "vector": vector(n)}));
        anyhow::ensure!(nodes.request(0, write).await.is_some(), "{:?}", nodes.log().errors());
    }
    Ok(())
}

fn vector(n: usize) -> [f32; DIMENSIONS] {
    [n as f32, 1.0, 2.0, 3.0]
}

struct World {
    nodes: Vec<DataNode>,
    // Dropped after the nodes, whose logs are in its folder.
    cluster: ControlCluster,
    next_shard: u32,
}

impl World {
    async fn start() -> Self {
        let flags = ["--replication-factor", "2"];
        let cluster = ControlCluster::start_with(Options::default().shards(SHARDS).flags(&flags)).await;
        let nodes: Vec<DataNode> =
            ["d1", "d2", "d3", "d4"].map(|name| DataNode::start(&cluster, name, None)).into();
        cluster.wait_for_healthy(4).await;
        // Only the migrations that a case requests may run.
        let api = cluster.any();
        let mut policy: Value = api.get_as("/v1/rebalance/policy").await.unwrap();
        policy["enabled"] = json!(false);
        api.put_as::<Value>("/v1/rebalance/policy", &policy).await.unwrap();
        // Migrations to a node that missed the initial placement may have started meanwhile.
        cluster.wait_for_healthy(4).await;
        Self { nodes, cluster, next_shard: 0 }
    }

    fn node(&mut self, name: &str) -> &mut DataNode {
        self.nodes.iter_mut().find(|node| node.name() == name).unwrap()
    }

    /// Runs one combination of phase and fault.
    async fn run(&mut self, phase: Phase, dies: Dies) {
        eprintln!("{dies:?} in {phase:?}");
        let shard = self.next_shard;
        self.next_shard = (shard + 1) % SHARDS;
        let map: ShardMap = self.cluster.map().await;
        let row = &map.shards[shard as usize];
        let source = row.primary.clone().unwrap().to_string();
        let spare = |node: &&DataNode| {
            source != node.name() && !row.replicas.iter().any(|replica| replica.as_str() == node.name())
        };
        let target = self.nodes.iter().find(spare).unwrap().name().to_owned();
        let leader = self.cluster.wait_for_leader().await;
        let controls = match dies {
            Dies::Leader => vec![leader],
            Dies::Majority => vec![leader, (leader + 1) % self.cluster.len()],
            _ => Vec::new(),
        };
        let victims: Vec<&str> = match dies {
            Dies::Source | Dies::SourceForLong => vec![&source],
            Dies::Target | Dies::TargetForLong => vec![&target],
            Dies::Both | Dies::BothForLong => vec![&source, &target],
            Dies::Leader | Dies::Majority => Vec::new(),
        };
        for node in &controls {
            self.cluster.process(*node).arm(&format!("kill.applied.{}", phase.name()));
        }
        for victim in &victims {
            self.node(victim).process().arm(&format!("kill.assigned.{}", phase.name()));
        }
        let held = held_back(phase, dies, &source, &target);
        if let Some((node, point)) = held {
            self.node(node).process().arm(point);
        }
        let body = json!({"shard": shard, "to": target});
        let key = format!("{shard}-{}", map.revision);
        if controls.is_empty() {
            self.begin(&key, &body, &victims, &format!("kill.assigned.{}", phase.name())).await;
        } else {
            // The control node may die before it responds.
            drop(self.try_request(&format!("{key}-0"), &body).await);
        }
        for node in &controls {
            self.cluster.process(*node).exit_status(DEADLINE).await;
            self.cluster.forget(*node);
        }
        for node in controls {
            self.cluster.spawn(node);
        }
        let id = self.request(&key, &body).await;
        for victim in &victims {
            self.node(victim).wait_for_death().await;
        }
        if let Some((node, point)) = held {
            self.node(node).process().disarm(point);
        }
        if matches!(dies, Dies::Source | Dies::Target | Dies::Both) {
            victims.iter().for_each(|victim| self.node(victim).spawn());
        }
        let ended = self.wait_for_end(id).await;
        self.nodes.iter_mut().filter(|node| !node.runs()).for_each(DataNode::spawn);
        let (may_be_done, may_be_aborted) = match expected(phase, dies) {
            Ends::Done => (true, false),
            Ends::Aborted => (false, true),
            Ends::Either => (true, true),
        };
        let is_expected = if ended.phase == Phase::Done { may_be_done } else { may_be_aborted };
        assert!(is_expected, "{dies:?} in {phase:?}: {ended:?}");
        assert!(ended.phase == Phase::Done || ended.error.is_some(), "it says why: {ended:?}");
        self.assert_complete(shard).await;
    }

    /// Retries until the migration is accepted. A primary that has just restarted may first hand over by itself, and a victim may die
    /// in that migration's phase. The victim is then restarted and armed again.
    async fn begin(&mut self, key: &str, body: &Value, victims: &[&str], point: &str) {
        let (started, mut refusals) = (Instant::now(), 0);
        while let Err(why) = self.try_request(&format!("{key}-{refusals}"), body).await {
            assert!(started.elapsed() < DEADLINE, "the migration was not accepted: {why}");
            refusals += u64::from(why.contains("was refused"));
            for victim in victims {
                let node = self.node(victim);
                if !node.is_alive() {
                    node.wait_for_death().await;
                    node.spawn();
                    node.process().arm(point);
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Requests the migration with an idempotency key. Nodes that were just killed are not eligible for a few heartbeats. The cluster
    /// replays a rejection for the same key, so each retry after one uses a new key.
    async fn request(&self, key: &str, body: &Value) -> u64 {
        let refusals = AtomicU64::new(0);
        let attempt = async || {
            let key = format!("{key}-{}", refusals.load(Ordering::Relaxed));
            let response = self.try_request(&key, body).await;
            let is_refused = response.as_ref().is_err_and(|why| why.contains("was refused"));
            refusals.fetch_add(u64::from(is_refused), Ordering::Relaxed);
            response
        };
        wait_for("the migration to be accepted", DEADLINE, attempt).await.id.0
    }

    async fn try_request(&self, key: &str, body: &Value) -> Result<Migration, String> {
        let mut last = "no control node runs".to_owned();
        for node in self.cluster.running() {
            let (api, keyed) = (self.cluster.api(node), [("idempotency-key", key)]);
            match api.send("POST", "/v1/migrations", &keyed, Some(body)).await {
                Ok(response) if response.status == 202 => return response.ok(),
                // The request may still have been accepted, so the retry uses the same key.
                Ok(response) if response.status >= 500 || response.status == 429 => {
                    last = format!("no final response to {body}: {}", response.body);
                }
                Ok(response) => last = format!("{body} was refused: {}", response.body),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    async fn wait_for_end(&self, id: u64) -> Migration {
        wait_for(&format!("migration {id} to end"), DEADLINE, async || {
            for node in self.cluster.running() {
                let found = self.cluster.api(node).get_as::<Migration>(&format!("/v1/migrations/{id}")).await;
                if let Ok(row) = found {
                    return if row.phase.is_ended() { Ok(row) } else { Err(format!("{row:?}")) };
                }
            }
            Err("no control node responds".to_owned())
        })
        .await
    }

    /// Waits until all shards have their copies, no migration is in flight, and each node holds exactly its assigned copies.
    async fn assert_complete(&self, shard: u32) {
        self.cluster.wait_for_healthy(4).await;
        let api = self.cluster.any();
        let row: Shard = api.get_as(&format!("/v1/shards/{shard}")).await.unwrap();
        assert!(row.learners.is_empty(), "{row:?}");
        // A primary that has just restarted may still hand over by itself.
        wait_for("no active migration", DEADLINE, async || {
            let active: Value = api.get_as("/v1/migrations?active=true").await?;
            assert!(
                active["migrations"].as_array().unwrap().iter().all(|it| it["kind"] == "promote"),
                "{active}"
            );
            if active["migrations"] == json!([]) { Ok(()) } else { Err(active.to_string()) }
        })
        .await;
        let map = self.cluster.map().await;
        for node in &self.nodes {
            let is_on = |shard: &usize| {
                let row = &map.shards[*shard];
                row.primary.iter().chain(&row.replicas).any(|copy| copy.as_str() == node.name())
            };
            let own: BTreeSet<usize> = (0..map.shards.len()).filter(is_on).collect();
            wait_for(&format!("{} to hold its own copies alone", node.name()), DEADLINE, async || {
                let stats: Value = node.api().get_as("/v1/stats").await?;
                let held = stats["shards"].as_array().into_iter().flatten();
                let held: BTreeSet<usize> =
                    held.filter_map(|copy| copy["id"].as_u64()?.try_into().ok()).collect();
                if held == own { Ok(()) } else { Err(format!("it holds {held:?}, and {own:?} are its own")) }
            })
            .await;
        }
    }
}

/// Injects each of `faults` into each phase, under writes. Every acknowledged vector must be readable afterwards.
async fn run_all(faults: &[Dies], phases: &[Phase]) {
    let mut world = World::start().await;
    let retry = Retry::Until { timeout: DEADLINE * 10, pause: PAUSE };
    let nodes = Balancer::new(world.nodes.iter().map(DataNode::api).collect(), retry);
    let mut writer = Workload::default();
    writer.spawn(Pace::Pause(PAUSE), |turns| write_vectors(nodes.clone(), turns));
    for phase in phases {
        for dies in faults {
            let before = nodes.log().total();
            world.run(*phase, *dies).await;
            wait_for("writes to go on", DEADLINE, async || {
                if nodes.log().total() > before { Ok(()) } else { Err("none was acknowledged") }
            })
            .await;
        }
    }
    writer.stop().await.unwrap();
    for n in 0..nodes.log().total() {
        let node = &world.nodes[n % world.nodes.len()];
        let found =
            wait_for(&format!("vector v{n}"), DEADLINE, async || node.read(&format!("v{n}")).await).await;
        assert_eq!(found, vector(n));
    }
}

const PHASES: [Phase; 4] = [Phase::Preparing, Phase::Copying, Phase::Admitting, Phase::HandingOver];

#[tokio::test(flavor = "multi_thread")]
async fn migration_ends_safely_whichever_data_node_dies_in_any_phase() {
    let short = [Dies::Source, Dies::Target, Dies::Both];
    let long = [Dies::SourceForLong, Dies::TargetForLong, Dies::BothForLong];
    run_all(&[short, long].concat(), &PHASES).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_is_done_although_the_leader_or_a_majority_dies_in_any_phase() {
    let phases = [&[Phase::Queued][..], &PHASES, &[Phase::Done]].concat();
    run_all(&[Dies::Leader, Dies::Majority], &phases).await;
}
