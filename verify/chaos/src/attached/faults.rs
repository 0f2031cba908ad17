//! The faults of a run with attached servers. Each is counted only once it has taken effect.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Error, Result, ensure};
use reqwest::Method;
use rustix::process::Signal;
use ruvector_cluster_protocol::unstable::AttachedStorage;
use ruvector_cluster_witness::poll::until_ok;
use ruvector_cluster_witness::{ApiRequest, SharedRng};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::clients::{Clients, Writer};
use super::servers::{Part, Servers, name};
use super::service;
use crate::cluster::{Cluster, POLL_INTERVAL, RECOVERY_TIMEOUT, SHARDS};
use crate::operator::{self, read};
use crate::rounds::DATA_NODES;
use crate::settings;
use crate::summary::Steps;

const NODES: usize = DATA_NODES as usize;
/// About the time from the request of a move to its end.
const MOVE_MS: u64 = 150;
/// The cluster's failure timeout. Health may be wrong for that long after a fault.
const FAILURE_TIMEOUT: Duration = Duration::from_millis(2_500);

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// Sends the signal to these processes of one data node.
    Node(Signal, &'static [Part]),
    Leader(Signal),
    Move,
    Drain,
    /// Makes one task `fail`, or makes it `slow`.
    Task(&'static str),
    /// Restarts a server whose opens are all `slow`, `failing` or `blocking`.
    Opens(&'static str),
    Restore,
    /// Adds or removes the standbys of shared storage, so that a run has both takeovers and promotions.
    Standbys,
}

/// The faults with their names. The first [`SIGNALS`] may also accompany another one of those.
const FAULTS: [(&str, Fault); 17] = [
    ("kill-server", Fault::Node(Signal::KILL, &[Part::Server])),
    ("pause-server", Fault::Node(Signal::STOP, &[Part::Server])),
    ("kill-sidecar", Fault::Node(Signal::KILL, &[Part::Sidecar])),
    ("pause-sidecar", Fault::Node(Signal::STOP, &[Part::Sidecar])),
    ("kill-both", Fault::Node(Signal::KILL, &[Part::Server, Part::Sidecar])),
    ("kill-leader", Fault::Leader(Signal::KILL)),
    ("pause-leader", Fault::Leader(Signal::STOP)),
    ("stop-sidecar", Fault::Node(Signal::TERM, &[Part::Sidecar])),
    ("move", Fault::Move),
    ("drain", Fault::Drain),
    ("failing-task", Fault::Task("fail")),
    ("slow-task", Fault::Task("slow")),
    ("slow-opens", Fault::Opens("slow")),
    ("failing-opens", Fault::Opens("failing")),
    ("blocking-opens", Fault::Opens("blocking")),
    ("restore", Fault::Restore),
    ("standbys", Fault::Standbys),
];
const SIGNALS: usize = 7;

pub(super) struct Injector {
    pub(super) cluster: Cluster,
    pub(super) servers: Servers,
    pub(super) clients: Clients,
    pub(super) storage: AttachedStorage,
    pub(super) rng: SharedRng,
    pub(super) steps: Steps,
}

impl Injector {
    /// Runs one whole round, and then continues until `end`.
    pub(super) async fn run_until(&mut self, end: Instant) -> Result<()> {
        for round in 0_u64.. {
            let backup = operator::back_up(&self.cluster, "backup").await?;
            let mut faults = FAULTS.to_vec();
            faults.retain(|(_, fault)| {
                self.storage == AttachedStorage::Shared || !matches!(fault, Fault::Standbys)
            });
            faults.sort_by_cached_key(|_| self.rng.bits());
            for (what, fault) in faults {
                if self.cluster.recorder.has_violation() || (round > 0 && Instant::now() >= end) {
                    return Ok(());
                }
                self.cluster.log(&format!("begin {what}"));
                self.inject(fault, &backup).await.with_context(|| format!("during {what}"))?;
                *self.steps.entry(what).or_default() += 1;
                self.recover().await.with_context(|| format!("after {what}"))?;
            }
            println!("{}: round {round} has ended", self.storage.as_str());
        }
        Ok(())
    }

    async fn inject(&mut self, fault: Fault, backup: &Path) -> Result<()> {
        match fault {
            Fault::Node(..) | Fault::Leader(_) => self.disrupt(fault).await,
            Fault::Move => self.complete_move().await,
            Fault::Drain => self.drain().await,
            Fault::Task(harm) => self.disturb_task(harm).await,
            Fault::Opens(harm) => self.disturb_opens(harm).await,
            Fault::Restore => {
                // The backup then names a wrong owner, and an old token.
                self.complete_move().await?;
                self.choose_victim().await?;
                operator::restore(&mut self.cluster, backup).await
            }
            Fault::Standbys => {
                let has_none = read(&self.cluster, "/v1/settings").await?["replication_factor"] == 1;
                settings::set(&self.cluster, "replication_factor", json!(if has_none { 2 } else { 1 })).await;
                Ok(())
            }
        }
    }

    /// Signals a process, and sometimes a second one. The fault then lasts either less than a grant, or longer than a lease.
    async fn disrupt(&mut self, fault: Fault) -> Result<()> {
        let leader = eventually(async || self.cluster.leader().await.context("there is no leader")).await?;
        let victim = self.choose_victim().await?;
        ensure!(self.signal(fault, victim, leader).await?, "the process was not running");
        let is_alone = self.rng.per_mille(700);
        if !is_alone {
            self.rng.wait_ms(0, 1_000).await;
            let (what, second) = FAULTS[self.random_below(SIGNALS)];
            if self.signal(second, self.random_below(NODES), leader).await? {
                *self.steps.entry(what).or_default() += 1;
            }
        }
        if self.rng.per_mille(400) {
            self.rng.wait_ms(0, 1_500).await;
            return Ok(());
        }
        self.rng.wait_ms(2_000, 4_000).await;
        if is_alone && self.storage != AttachedStorage::Local {
            self.serve_all().await.context("the other servers did not take over")?;
        }
        Ok(())
    }

    /// Returns whether the signal reached a process.
    async fn signal(&mut self, fault: Fault, node: usize, leader: usize) -> Result<bool> {
        let mut was_up = false;
        if let Fault::Leader(signal) = fault {
            was_up = self.cluster.is_up(leader);
            if signal == Signal::KILL { self.cluster.kill(leader) } else { self.cluster.pause(leader) }
        } else if let Fault::Node(signal, parts) = fault {
            for part in parts {
                self.cluster.log(&format!("{signal:?} to the {part:?} of {}", name(node)));
                let process = self.servers.process(node, *part);
                was_up |= process.is_up();
                match signal {
                    Signal::KILL => process.kill(),
                    Signal::TERM => process.terminate().await?,
                    _ => process.signal(signal),
                }
            }
        }
        Ok(was_up)
    }

    /// Returns the owner of a shard. More often, starts a move, and returns its source or its target at some point during it.
    async fn choose_victim(&self) -> Result<usize> {
        if self.rng.per_mille(300) {
            return Ok(eventually(async || self.random_shard().await).await?.1);
        }
        let migration = eventually(async || self.request_move().await).await?;
        self.rng.wait_ms(0, MOVE_MS).await;
        index_of(&migration[if self.rng.per_mille(500) { "from" } else { "to" }])
    }

    /// Returns a shard and its primary.
    async fn random_shard(&self) -> Result<(usize, usize)> {
        let shard = self.random_below(SHARDS as usize);
        Ok((shard, index_of(&read(&self.cluster, &format!("/v1/shards/{shard}")).await?["primary"])?))
    }

    /// Requests one move of a random shard's primary, and returns the migration.
    async fn request_move(&self) -> Result<Value> {
        let (shard, primary) = self.random_shard().await?;
        let body = json!({"shard": shard, "to": name((primary + 1 + self.random_below(NODES - 1)) % NODES)});
        self.send_once(Method::POST, "/v1/migrations", body).await
    }

    /// Requests a move, and waits until it has ended. Fails if it was aborted.
    async fn try_move(&self) -> Result<()> {
        let path = format!("/v1/migrations/{}", self.request_move().await?["id"]);
        let ended = eventually(async || {
            let migration = read(&self.cluster, &path).await?;
            ensure!(
                migration["phase"] == "done" || migration["phase"] == "aborted",
                "still running: {migration}"
            );
            Ok(migration)
        })
        .await?;
        ensure!(ended["phase"] == "done", "the move was aborted: {ended}");
        Ok(())
    }

    async fn complete_move(&self) -> Result<()> {
        eventually(async || self.try_move().await).await
    }

    /// Drains the owner of a shard completely, and then ends the drain.
    async fn drain(&self) -> Result<()> {
        let (_, owner) = eventually(async || self.random_shard().await).await?;
        self.clear_to_stop(owner, "drain", json!({})).await
    }

    /// Begins a `drain` or `maintenance`, waits until the server is safe to stop, and ends it again.
    async fn clear_to_stop(&self, node: usize, how: &str, body: Value) -> Result<()> {
        let path = format!("/v1/nodes/{}/{how}", name(node));
        eventually(async || self.send_once(Method::POST, &path, body.clone()).await).await?;
        eventually(async || {
            let is_safe = service::check_stop(&self.cluster, &self.clients, node).await?;
            let node = read(&self.cluster, &format!("/v1/nodes/{}", name(node))).await?;
            ensure!(is_safe && node["intent"] != "draining", "the {how} has not finished: {node}");
            Ok(())
        })
        .await?;
        eventually(async || self.send_once(Method::DELETE, &path, json!({})).await).await.map(drop)
    }

    /// Restarts a shard's owner with a fault in each of its opens. The fault lasts until the cluster has coped with it.
    async fn disturb_opens(&mut self, harm: &str) -> Result<()> {
        let (_, owner) = eventually(async || self.random_shard().await).await?;
        let file = self.cluster.config.work.join(format!("{}.{harm}-opens", name(owner)));
        self.cluster.log(&format!("create {}, and restart that server", file.display()));
        std::fs::write(&file, "")?;
        self.servers.process(owner, Part::Server).kill();
        self.servers.heal()?;
        sleep(FAILURE_TIMEOUT).await;
        self.check_health().await?;
        match harm {
            "slow" => {
                let other = (owner + 1 + self.random_below(NODES - 1)) % NODES;
                if read(&self.cluster, "/v1/settings").await?["replication_factor"] == 1 {
                    self.clear_to_stop(other, "drain", json!({})).await?;
                } else {
                    self.clear_to_stop(other, "maintenance", json!({"duration_ms": 600_000})).await?;
                }
            }
            // No other server has these shards.
            "failing" if self.storage == AttachedStorage::Local => {}
            "failing" => {
                eventually(async || {
                    let served: BTreeSet<u32> = self.clients.grants().await?.into_iter().flatten().collect();
                    ensure!(served.len() == SHARDS as usize, "the other servers serve only {served:?}");
                    Ok(())
                })
                .await?;
            }
            _ => self.recover().await?,
        }
        self.check_health().await?;
        Ok(std::fs::remove_file(file)?)
    }

    async fn check_health(&self) -> Result<()> {
        eventually(async || service::check_health(&self.cluster, &self.clients).await).await
    }

    /// Moves shards until a server has deleted the file that disturbs its task.
    async fn disturb_task(&self, harm: &str) -> Result<()> {
        let ops: &[&str] = match self.storage {
            AttachedStorage::Shared => &["load", "open", "flush", "unload"],
            AttachedStorage::Local => &["load", "open", "flush", "delete"],
            AttachedStorage::ReadOnly => &["load", "open", "delete"],
        };
        let file = self.cluster.config.work.join(format!("{harm}-{}", ops[self.random_below(ops.len())]));
        self.cluster.log(&format!("create {}", file.display()));
        std::fs::write(&file, "")?;
        eventually(async || {
            let moved = self.try_move().await;
            ensure!(!file.exists(), "no task has taken {}; the last move: {moved:?}", file.display());
            Ok(())
        })
        .await
    }

    /// Starts or resumes all processes, and waits until the cluster is healthy and serves all shards.
    pub(super) async fn recover(&mut self) -> Result<()> {
        self.cluster.heal()?;
        self.servers.heal()?;
        ensure!(self.cluster.wait_until_serving().await, "the control nodes don't serve");
        let settled = Instant::now() + FAILURE_TIMEOUT;
        eventually(async || {
            if Instant::now() >= settled {
                service::check_health(&self.cluster, &self.clients).await?;
            }
            self.visit_all().await?;
            let health = read(&self.cluster, "/v1/health").await?;
            ensure!(
                health["status"] == "healthy" && health["healthy_nodes"] == DATA_NODES,
                "health: {health}"
            );
            Ok(())
        })
        .await
    }

    async fn serve_all(&self) -> Result<()> {
        eventually(async || self.visit_all().await).await
    }

    /// Requires each shard to be served by its primary, and in read-only storage by its live replicas too.
    async fn visit_all(&self) -> Result<()> {
        let map = read(&self.cluster, "/v1/map").await?;
        let is_alive = |id: &&Value| id.as_str().is_some_and(|id| map["nodes"][id]["status"] == "alive");
        for shard in 0..SHARDS {
            let row = &map["shards"][shard as usize];
            let replicas = row["replicas"].as_array().filter(|_| self.storage == AttachedStorage::ReadOnly);
            for id in replicas.into_iter().flatten().filter(is_alive).chain([&row["primary"]]) {
                let visit = async { self.clients.visit(index_of(id)?, shard, Writer::Mapped).await };
                visit.await.with_context(|| format!("shard {shard} is {row}"))?;
            }
        }
        Ok(())
    }

    async fn send_once(&self, method: Method, path: &str, body: Value) -> Result<Value> {
        let line = format!("{method} {path} {body}");
        let sent =
            self.cluster.api.send(&self.cluster.addr(0), &ApiRequest::write(method, path, Some(body))).await;
        let response = sent.map_err(|error| Error::msg(format!("{line}: {error:?}")))?;
        ensure!(response.status < 300, "{line}: {}", response.body);
        self.cluster.log(&line);
        Ok(response.body)
    }

    fn random_below(&self, count: usize) -> usize {
        self.rng.bits() as usize % count
    }
}

fn index_of(id: &Value) -> Result<usize> {
    (0..NODES).find(|node| *id == name(*node)).with_context(|| format!("{id} is no server"))
}

async fn eventually<T>(attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    until_ok(RECOVERY_TIMEOUT, POLL_INTERVAL, attempt).await
}
