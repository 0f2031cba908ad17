//! Operates a control cluster through the shipped [`ControlClient`], which retries and finds the leader.
//!
//! These requests set up and observe a run. They never enter a history, since a retry hides the outcome of each attempt.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::StreamExt;
use http::Method;
use ruvector_cluster_protocol::control::{Call, ControlClient, ControlOptions};
use ruvector_cluster_protocol::ids::{NodeId, Revision, ShardId};
use ruvector_cluster_protocol::watch::EventReader;
use ruvector_cluster_protocol::wire::{
    CollectionChange, FullShardMap, Health, HealthStatus, Shard, ShardMap, WatchBookmark, WatchEvent,
};
use ruvector_cluster_security::{Access, Credentials, SecurityDir, now_ms};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The delay before a broken watch is resumed.
const RESUME_AFTER: Duration = Duration::from_millis(50);

/// Does what `security init` does in `folder`, and returns the admin's credentials.
///
/// # Errors
/// If the files can't be written.
pub fn init_security(folder: &Path, coordinators: &[String]) -> Result<Credentials> {
    SecurityDir::init(folder, coordinators, now_ms())?;
    Ok(Credentials::of_client(&Access::read_file(&folder.join("admin.json"))?)?)
}

/// Creates a client, which uses TLS and a token if it has `credentials`.
///
/// # Errors
/// If an address is invalid.
pub fn connect(coordinators: Vec<String>, credentials: Option<&Credentials>) -> Result<ControlClient> {
    let options = ControlOptions::new(coordinators);
    Ok(match credentials {
        Some(credentials) => ControlClient::secure(options, credentials)?,
        None => ControlClient::new(options)?,
    })
}

/// Reads `path`, which may have a query string.
///
/// # Errors
/// If the request fails despite the client's retries.
pub async fn get<T: DeserializeOwned>(control: &ControlClient, path: &str) -> Result<T> {
    let (path, query) = path.split_once('?').unwrap_or((path, ""));
    let mut call = Call::get(path);
    for (name, value) in query.split('&').filter_map(|pair| pair.split_once('=')) {
        call = call.query(name, value);
    }
    Ok(control.send(&call).await.with_context(|| path.to_owned())?.body)
}

/// Sends a write, and returns the response body.
///
/// # Errors
/// If the request fails despite the client's retries.
pub async fn write<T: DeserializeOwned>(
    control: &ControlClient,
    method: Method,
    path: &str,
    body: &impl Serialize,
) -> Result<T> {
    let call = Call::write(method, path, body)?;
    Ok(control.send(&call).await.with_context(|| path.to_owned())?.body)
}

/// Whether exactly `nodes` data nodes are healthy, and every shard has all its copies in sync.
pub fn is_healthy(health: &Health, nodes: u64) -> bool {
    health.status == HealthStatus::Healthy
        && health.shards.active == health.shards.total
        && health.healthy_nodes == nodes
}

/// Returns the bootstrap shards whose primary is `node`.
pub fn shards_led_by(map: &ShardMap, node: &NodeId) -> Vec<ShardId> {
    let shards = (0..).map(ShardId).zip(&map.shards);
    shards.filter(|(_, shard)| shard.primary.as_ref() == Some(node)).map(|(id, _)| id).collect()
}

/// An event of `GET /v1/watch`.
pub enum Update {
    /// The whole map.
    Snapshot(Box<FullShardMap>),
    /// The changes of one revision, and the changed shards of named collections.
    Change(WatchEvent, Vec<Shard>),
    /// The stream has delivered all changes up to this revision.
    Bookmark(Revision),
}

/// Passes each event after revision `from` to `on_update`, forever. With revision 0, it starts with a snapshot.
pub async fn follow_watch(control: ControlClient, mut from: Revision, mut on_update: impl FnMut(Update)) {
    for turn in 0..=usize::MAX {
        // If the control node died, the next one resumes the stream where it broke off.
        read_stream(&control, turn, &mut from, &mut on_update).await.ok();
        tokio::time::sleep(RESUME_AFTER).await;
    }
}

async fn read_stream(
    control: &ControlClient,
    turn: usize,
    from: &mut Revision,
    on_update: &mut impl FnMut(Update),
) -> Result<()> {
    let call = Call::get("/v1/watch").at(turn);
    let resumed = if *from == Revision(0) { call.clone() } else { call.clone().query("from", *from) };
    let mut stream = match control.open_stream(&resumed).await {
        // After all control nodes have restarted, none may have the changes since `from`. Continue from a snapshot.
        Err(error) if error.status() == Some(410) => control.open_stream(&call).await?,
        opened => opened?,
    };
    let mut reader = EventReader::default();
    while let Some(chunk) = stream.body.next().await {
        for event in reader.push(&chunk?)? {
            let update = match event.name.as_str() {
                "snapshot" => Update::Snapshot(serde_json::from_str(&event.data)?),
                "change" => Update::Change(serde_json::from_str(&event.data)?, named_shards(&event.data)?),
                "bookmark" => Update::Bookmark(serde_json::from_str::<WatchBookmark>(&event.data)?.revision),
                _ => continue,
            };
            *from = match &update {
                Update::Snapshot(full) => full.map.revision,
                Update::Change(change, _) => change.revision,
                Update::Bookmark(revision) => (*from).max(*revision),
            };
            on_update(update);
        }
    }
    Ok(())
}

fn named_shards(event: &str) -> Result<Vec<Shard>> {
    #[derive(serde::Deserialize)]
    struct Event {
        changes: Vec<CollectionChange>,
    }
    let changes = serde_json::from_str::<Event>(event)?.changes.into_iter();
    Ok(changes
        .filter_map(|change| match change {
            CollectionChange::CollectionShard { shard, .. } => Some(shard),
            _ => None,
        })
        .collect())
}
