//! Faults of sidecars, of their programs and of their index directories, and drains.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use reqwest::Method;
use ruvector_cluster_witness::poll::until_ok;
use ruvector_cluster_witness::vectors::VectorClient;
use ruvector_cluster_witness::{ApiRequest, HistoryRecorder};
use serde_json::json;

use super::{Faults, Kind};
use crate::cluster::{Cluster, POLL_INTERVAL, RECOVERY_TIMEOUT};
use crate::vectors::VectorNodes;

/// The file in which `index.py` keeps an index.
const INDEX_LOG: &str = "changes.jsonl";

impl Faults {
    /// Injects a fault at a random running sidecar. Returns whether it took effect.
    pub(super) async fn fail_sidecar(&mut self, cluster: &mut Cluster, kind: Kind) -> Result<bool> {
        let Some(at) = cluster.data_nodes()?.any(&self.rng) else { return Ok(false) };
        let (name, addr) =
            (cluster.data_nodes()?.names().remove(at), cluster.data_nodes()?.addrs().remove(at));
        // The node may still be recovering from the previous period.
        if kind.needs_healthy_cluster() && check_ready(&addr).await.is_err() {
            return Ok(false);
        }
        cluster.log(&format!("{} at {name}", kind.name()));
        if kind == Kind::Drain {
            return Ok(self.drain(cluster, name).await);
        }
        let (recorder, data_dir) = (cluster.recorder.clone(), cluster.config.work.join(&name));
        let nodes = cluster.data_nodes_mut()?;
        let (rule, checked) = match kind {
            Kind::KillProgram => return Ok(nodes.programs()?.kill(&name)),
            Kind::PauseProgram => return Ok(nodes.programs()?.pause(&name)),
            Kind::OrphanProgram => return self.orphan_program(nodes, at, &name),
            Kind::DeleteIndex | Kind::RollBackIndex | Kind::DamageIndex => {
                nodes.programs()?.stop(&name);
                let is_changed = self.change_indexes(&data_dir, kind);
                if self.rng.per_mille(300) {
                    nodes.kill_at(at);
                }
                nodes.programs()?.kill(&name);
                return Ok(is_changed);
            }
            Kind::HangProgram => ("a sidecar kills a program that hangs", hang_program(nodes, &name).await),
            Kind::StopSidecar => ("a sidecar stops cleanly, after its program", stop(nodes, at, &name).await),
            Kind::DuplicateSidecar => (
                "a second sidecar on the same files exits, and disturbs nothing",
                duplicate(nodes, at, &name).await,
            ),
            _ => bail!("{} is not a fault of a sidecar", kind.name()),
        };
        if let Err(why) = checked {
            recorder.violation(rule, format!("{name}: {why:#}"));
        }
        Ok(true)
    }

    /// Kills a sidecar whose program is paused. Half of the time, the program never resumes, so the next sidecar must kill it.
    fn orphan_program(&self, nodes: &mut VectorNodes, at: usize, name: &str) -> Result<bool> {
        let programs = nodes.programs()?;
        let has_program =
            if self.rng.per_mille(500) { programs.pause(name) } else { !programs.stop(name).is_empty() };
        nodes.kill_at(at);
        Ok(has_program)
    }

    /// Deletes, rolls back or damages about half of the indexes in `data_dir`. Returns whether it changed any.
    fn change_indexes(&self, data_dir: &Path, kind: Kind) -> bool {
        let change = |dir: &PathBuf| -> io::Result<()> {
            let log = dir.join(INDEX_LOG);
            match kind {
                Kind::DeleteIndex => fs::remove_dir_all(dir),
                Kind::RollBackIndex => {
                    let file = File::options().write(true).open(log)?;
                    file.set_len(self.rng.between(0, file.metadata()?.len()))
                }
                _ => fs::write(log, "damaged\n"),
            }
        };
        // A change fails if the sidecar has just deleted that copy.
        index_dirs(data_dir).iter().filter(|dir| self.rng.per_mille(500) && change(dir).is_ok()).count() > 0
    }

    /// Starts a drain, which lasts until [`Self::end_drain`].
    async fn drain(&mut self, cluster: &Cluster, name: String) -> bool {
        let path = format!("/v1/nodes/{name}/drain");
        let request = ApiRequest::write(Method::POST, &path, Some(json!({})));
        self.drain = Some(path);
        let response =
            cluster.retry_until(&request, RECOVERY_TIMEOUT, |response| response.status < 500).await;
        response.is_ok_and(|response| response.status < 300)
    }

    /// Ends the drain, if there is one. The control nodes must be serving.
    pub(crate) async fn end_drain(&mut self, cluster: &Cluster) {
        let Some(path) = self.drain.take() else { return };
        let request = ApiRequest::write(Method::DELETE, &path, None);
        if let Err(why) =
            cluster.retry_until(&request, RECOVERY_TIMEOUT, |response| response.status < 300).await
        {
            cluster.recorder.violation("a drain can be ended", why);
        }
    }
}

/// Checks that the node is ready. A sidecar is ready only while its program runs and no index fails on it alone.
pub(super) async fn check_ready(addr: &str) -> Result<(), String> {
    let client = VectorClient::new(crate::secure::credentials()).map_err(|error| error.to_string())?;
    client.get(addr, "/readyz").await.map(drop).map_err(|failure| format!("{addr}: {}", failure.reason))
}

/// Pauses a program, and waits until it is dead.
async fn hang_program(nodes: &mut VectorNodes, name: &str) -> Result<()> {
    let programs = nodes.programs()?;
    let hung = programs.stop(name);
    until_ok(RECOVERY_TIMEOUT, POLL_INTERVAL * 4, async || {
        anyhow::ensure!(!programs.of(name).iter().any(|pid| hung.contains(pid)), "{hung:?} is still alive");
        Ok(())
    })
    .await
}

async fn stop(nodes: &mut VectorNodes, at: usize, name: &str) -> Result<()> {
    nodes.process(at).terminate().await?;
    let left = nodes.programs()?.of(name);
    anyhow::ensure!(left.is_empty(), "{left:?} is still alive");
    Ok(())
}

async fn duplicate(nodes: &mut VectorNodes, at: usize, name: &str) -> Result<()> {
    let before = nodes.programs()?.of(name);
    let (mut second, _ports) = nodes.start_duplicate(at)?;
    let exited = until_ok(RECOVERY_TIMEOUT, POLL_INTERVAL, async || second.take_exit().ok_or(())).await;
    let Ok((status, log)) = exited else { bail!("the second sidecar keeps running") };
    anyhow::ensure!(matches!(status.code(), Some(1 | 2)), "the second sidecar ended with {status}: {log}");
    let after = nodes.programs()?.of(name);
    anyhow::ensure!(after == before, "the program was {before:?}, and is now {after:?}");
    Ok(())
}

/// Returns the directories below `dir` that hold an index.
fn index_dirs(dir: &Path) -> Vec<PathBuf> {
    if dir.join(INDEX_LOG).exists() {
        return vec![dir.to_owned()];
    }
    fs::read_dir(dir).into_iter().flatten().flatten().flat_map(|entry| index_dirs(&entry.path())).collect()
}
