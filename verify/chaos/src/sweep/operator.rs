//! What an operator does during a sweep: stop and start nodes, read their errors, and follow the remedies.

use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow, ensure};
use reqwest::Method;
use ruvector_cluster_witness::{ApiRequest, ApiResponse};
use serde_json::{Value, json};

use super::case::State;
use super::files::{Plane, Remedy};
use super::{Sweep, eventually};
use crate::cluster::{Cluster, RECOVERY_TIMEOUT};
use crate::operator::{back_up, command, restore};
use crate::process::NodeProcess;

/// The node whose file is damaged.
pub(super) struct Victim {
    pub(super) plane: Plane,
    pub(super) index: usize,
    pub(super) name: String,
    pub(super) addr: String,
    pub(super) dir: PathBuf,
}

impl Sweep {
    fn process(&mut self, victim: &Victim) -> Result<&mut NodeProcess> {
        Ok(match victim.plane {
            Plane::Control => self.cluster.process(victim.index),
            Plane::Data => self.cluster.data_nodes_mut()?.process(victim.index),
        })
    }

    /// Brings a running node into `state`.
    pub(super) async fn stop(&mut self, victim: &Victim, state: State) -> Result<()> {
        self.cluster.check_processes();
        self.cluster.log(&format!("{}: {state:?}", victim.name));
        match state {
            State::Running => {}
            State::Killed => self.process(victim)?.kill(),
            State::Stopped => self.process(victim)?.terminate().await?,
        }
        Ok(())
    }

    /// Starts the node, and waits until it has opened its files. If it refuses to start, returns its output.
    pub(super) async fn start(&mut self, victim: &Victim) -> Result<Option<String>> {
        match victim.plane {
            Plane::Control => self.cluster.start(victim.index)?,
            Plane::Data => self.cluster.data_nodes_mut()?.heal()?,
        }
        let mut is_rekeyed = false;
        let exited = eventually(async || {
            if let Some(exited) = self.process(victim)?.take_exit() {
                return Ok(Some(exited));
            }
            // A node whose key file was deleted doesn't exit. It logs the remedy, and waits for it.
            if !is_rekeyed && self.process(victim)?.has_logged("if it has lost its key, run") {
                admin(&self.cluster, &["nodes", "rekey", &victim.name]).await?;
                is_rekeyed = true;
            }
            let is_open = match victim.plane {
                Plane::Control => self.cluster.view(victim.index).await.is_ok(),
                Plane::Data => {
                    self.client.get(&victim.addr, "/v1/info").await.is_ok_and(|info| !info.is_not_found)
                }
            };
            ensure!(is_open, "{} neither starts nor exits", victim.name);
            Ok(None)
        });
        let Some((status, output)) = exited.await? else { return Ok(None) };
        ensure!(matches!(status.code(), Some(1 | 2)), "{} crashed ({status}): {output}", victim.name);
        Ok(Some(output))
    }

    /// Checks that a refusal names the file and the remedy, and follows that.
    pub(super) async fn follow(
        &mut self,
        victim: &Victim,
        remedy: Remedy,
        file: &Path,
        refusal: &str,
    ) -> Result<()> {
        let is_helpful =
            |line: &str| line.contains(&*file.to_string_lossy()) && line.contains(remedy.expected_text());
        ensure!(refusal.lines().any(is_helpful), "the refusal lacks the file or the remedy: {refusal}");
        match remedy {
            Remedy::Rejoin => return self.rejoin(victim.index).await,
            Remedy::EmptyDirectory => std::fs::remove_dir_all(&victim.dir)?,
            Remedy::Rekey => {
                if file.exists() {
                    std::fs::remove_file(file)?;
                }
                eventually(async || admin(&self.cluster, &["nodes", "rekey", &victim.name]).await).await?;
            }
        }
        self.start(victim).await?.map_or(Ok(()), |again| Err(anyhow!("the remedy did not help: {again}")))
    }

    /// Scrubs all copies of a shard, and returns the report.
    pub(super) async fn verify(&self, shard: u32) -> Result<Value> {
        let start = ApiRequest::write(Method::POST, "/v1/verifications", Some(json!({ "shard": shard })));
        // A change of the leader or of the in-sync set interrupts a scrub.
        eventually(async || {
            let started =
                self.cluster.retry_until(&start, RECOVERY_TIMEOUT, |response| response.status == 202).await;
            let id = started.map_err(|why| anyhow!(why))?.body["id"].take();
            let poll = ApiRequest::get(format!("/v1/verifications/{id}"));
            let ended = self
                .cluster
                .retry_until(&poll, RECOVERY_TIMEOUT, |response| response.body["status"] != "running");
            let ApiResponse { status, body, .. } = ended.await.map_err(|why| anyhow!(why))?;
            self.cluster.log(&format!("scrub: {body}"));
            ensure!(status == 200 && body["status"] != "incomplete", "the scrub did not complete: {body}");
            Ok(body)
        })
        .await
    }

    /// Removes a control node from the cluster, and lets it join with an empty directory.
    pub(super) async fn rejoin(&mut self, node: usize) -> Result<()> {
        self.cluster.kill(node);
        self.cluster.remove_member(node).await.map_err(|why| anyhow!(why))?;
        self.cluster.wipe(node)?;
        self.cluster.start(node)?;
        ensure!(self.cluster.wait_until_serving().await, "{} did not rejoin", self.cluster.name(node));
        Ok(())
    }
}

/// Replaces a new cluster by the restore of its backup. Every control node then depends on a snapshot, which would otherwise take
/// 50,000 log entries.
pub(super) async fn restore_from_backup(cluster: &mut Cluster) -> Result<()> {
    let backup = back_up(cluster, "backup").await?;
    restore(cluster, &backup).await
}

/// Runs an operator's command against the cluster.
async fn admin(cluster: &Cluster, args: &[&str]) -> Result<()> {
    let target = [Some(format!("--url={}", cluster.addr(0))), crate::secure::flag("--access", "admin.json")];
    command(cluster, args.iter().copied().chain(target.iter().flatten().map(String::as_str))).await
}
