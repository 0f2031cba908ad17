//! Keeps the sidecar registered for as long as its server polls, and carries out what the state machine asks for.

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_data_node::agent::AgentError;
use ruvector_cluster_data_node::unstable::{HandlerNode, read_json, write_json};
use ruvector_cluster_protocol::control::{Call, ControlClient};
use ruvector_cluster_protocol::recurring::Recurring;
use ruvector_cluster_protocol::unstable::AttachedStorage;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::machine::{Known, Machine};
use super::shell::{ON_CHANGE, Shell};
use crate::now_ms;

/// The file of the copies that the cluster has assigned to this node.
pub(super) const KNOWN_FILE: &str = "assigned.json";

/// How long a stopping sidecar waits for the server's flushes.
const FLUSH_WAIT: Duration = Duration::from_secs(10);
/// The pause after a failed request or write.
const RETRY: Duration = Duration::from_millis(250);
/// The interval at which the log repeats that no server polls.
const REMIND_EVERY: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
struct KnownFile {
    shards: Known,
}

/// The field of `GET /v1/cluster` that matters here. Control nodes before 0.1.16 omit it.
#[derive(Deserialize)]
struct Cluster {
    #[serde(default)]
    command_version: u32,
}

/// Reads [`KNOWN_FILE`]. Blocks.
pub(super) fn read_known(file: &Path) -> io::Result<Known> {
    match read_json::<KnownFile>(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Known::new()),
        read => read.map(|file| file.shards),
    }
}

/// Runs the node until `shutdown`, or until the control nodes refuse it.
pub(super) async fn run(
    shell: &Shell,
    node: &HandlerNode,
    known_file: PathBuf,
    shutdown: &CancellationToken,
) -> Result<(), AgentError> {
    tokio::select! {
        ended = follow_server(shell, node, shutdown) => ended,
        never = carry_out_effects(shell, node) => match never {},
        never = persist(shell, known_file) => match never {},
    }
}

async fn follow_server(
    shell: &Shell,
    node: &HandlerNode,
    shutdown: &CancellationToken,
) -> Result<(), AgentError> {
    shutdown.run_until_cancelled(until_supported(node.control())).await;
    // The first heartbeat must list all that the server has stored, so the node registers only after a poll.
    while !shutdown.is_cancelled() && shutdown.run_until_cancelled(until_polled(shell)).await.is_some() {
        shell.update(|machine, _| machine.resume());
        let stop = CancellationToken::new();
        let stopping = async {
            until_revoked(shell, node, shutdown).await;
            stop.cancel();
            std::future::pending::<Infallible>().await
        };
        tokio::select! {
            ended = node.run(stop.clone()) => ended?,
            never = stopping => match never {},
        }
    }
    Ok(())
}

/// Waits until no control node can lead that would ignore the node's kind, and place empty shards on it. The command version
/// never falls, so any control node may answer.
async fn until_supported(control: &ControlClient) {
    let (call, waits) = (Call::get("/v1/cluster").query("consistency", "stale"), Recurring::default());
    loop {
        let reason = match control.send::<Cluster>(&call).await {
            Ok(answered) if answered.body.command_version >= AttachedStorage::COMMAND_VERSION => return,
            Ok(_) => "attached servers need all control nodes to run 0.1.16 or later".to_owned(),
            Err(error) => error.to_string(),
        };
        if waits.came(now_ms()).is_some() {
            tracing::warn!(reason, "waiting for the control nodes");
        }
        control.prefer(control.preferred() + 1);
        sleep(RETRY).await;
    }
}

async fn until_polled(shell: &Shell) {
    let is_polled = |machine: &mut Machine, now_ms: u64| {
        (now_ms < machine.silent_at_ms(0)).then_some(()).ok_or(ON_CHANGE)
    };
    let mut wait = Duration::ZERO;
    while timeout(wait, shell.until(is_polled)).await.is_err() {
        tracing::info!("waiting for the server to poll `POST /v1/sync`");
        wait = REMIND_EVERY;
    }
}

/// Waits for `shutdown` or the server's silence. Then revokes the grants, and lets the server flush while the lease is still renewed.
async fn until_revoked(shell: &Shell, node: &HandlerNode, shutdown: &CancellationToken) {
    let silence = shell.until_time(|machine| machine.silent_at_ms(node.lease_ms()));
    if shutdown.run_until_cancelled(silence).await.is_some() {
        tracing::warn!(
            "the server has stopped polling, so this node gives up its shards until the server polls again"
        );
    }
    shell.update(Machine::stop);
    let flushed = shell.until_time(|machine| if machine.is_flushed() { 0 } else { machine.silent_at_ms(0) });
    if timeout(FLUSH_WAIT, flushed).await.is_err() {
        tracing::warn!("the server has not flushed its shards within {} s", FLUSH_WAIT.as_secs());
    }
}

async fn carry_out_effects(shell: &Shell, node: &HandlerNode) -> Infallible {
    let faults = Recurring::default();
    loop {
        let effects = shell.until(|machine, _| machine.take_effects().ok_or(ON_CHANGE)).await;
        effects.to_report.into_iter().for_each(|shard| node.nudge(shard));
        if effects.needs_heartbeat {
            node.send_heartbeat_soon();
        }
        if effects.needs_registration {
            node.register_again();
        }
        if let Some((shard, error)) = effects.fault
            && let Some(times) = faults.came(now_ms())
        {
            tracing::warn!(%shard, error, times, "a shard is failing on the server");
        }
    }
}

async fn persist(shell: &Shell, file: PathBuf) -> Infallible {
    let failures = Recurring::default();
    loop {
        let shards = shell.until(|machine, _| machine.take_unsaved().ok_or(ON_CHANGE)).await;
        let content = Arc::new(KnownFile { shards });
        loop {
            let (path, content) = (file.clone(), content.clone());
            let written = spawn_blocking(move || write_json(&path, &*content)).await;
            let Err(error) = written.unwrap_or_else(|error| Err(io::Error::other(error))) else { break };
            if let Some(times) = failures.came(now_ms()) {
                tracing::error!(file = %file.display(), %error, times, "cannot write a file, retrying; moves and new grants may wait for it");
            }
            sleep(RETRY).await;
        }
        shell.update(|machine, now_ms| machine.saved(&content.shards, now_ms));
    }
}
