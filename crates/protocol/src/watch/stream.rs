//! Reads one event stream of `GET /v1/watch` until it ends, and applies its changes to the client's cached shard map.

use serde_json::Value;
use std::time::Duration;

use futures::StreamExt;

use super::{Event, EventReader};
use crate::control::{Answered, Body, Call, ControlClient, ControlError, ExchangeError};
use crate::ids::Revision;
use crate::ids::ShardId;
use crate::map::{MapCache, Way};
use crate::wire::{FullShardMap, WatchBookmark, WatchEvent};

/// Why a stream ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum StreamError {
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error("the event stream failed")]
    Broken(#[source] ExchangeError),
    #[error("the event stream ended")]
    Ended,
    #[error("the event stream sent no event for {0} ms")]
    Silent(u64),
    #[error("cannot parse an event: {0}")]
    Malformed(String),
}

/// Follows one stream to its end, and returns whether it had events. `turn` selects the control node to try first.
pub(super) async fn follow(
    control: &ControlClient,
    cache: &MapCache,
    turn: usize,
    silence_ms: u64,
) -> (bool, StreamError) {
    let from = cache.version().map_or(Revision(0), |version| version.revision);
    let first = control.preferred().wrapping_add(turn);
    let mut last = StreamError::Ended;
    for offset in 0..control.coordinators() {
        let call = Call::get("/v1/watch").query("from", from).at(first.wrapping_add(offset));
        match control.open_stream(&call).await {
            Ok(Answered { body, .. }) => return read_events(body, cache, silence_ms).await,
            Err(error @ ControlError::Refused(_)) => return (false, error.into()),
            Err(error) => last = error.into(),
        }
    }
    (false, last)
}

async fn read_events(mut bytes: Body, cache: &MapCache, silence_ms: u64) -> (bool, StreamError) {
    let (mut reader, mut had_events) = (EventReader::default(), false);
    let silence = Duration::from_millis(silence_ms);
    // Only events count: comments keep the connection open, but don't show that the map is current.
    let mut last_event = tokio::time::Instant::now();
    loop {
        let chunk = match tokio::time::timeout_at(last_event + silence, bytes.next()).await {
            Err(_) => return (had_events, StreamError::Silent(silence_ms)),
            Ok(None) => return (had_events, StreamError::Ended),
            Ok(Some(Err(error))) => return (had_events, StreamError::Broken(error)),
            Ok(Some(Ok(chunk))) => chunk,
        };
        let events = match reader.push(&chunk) {
            Ok(events) => events,
            Err(error) => return (had_events, StreamError::Malformed(error.to_string())),
        };
        for event in events {
            if let Err(error) = take_event(&event, cache) {
                return (had_events, StreamError::Malformed(format!("{}: {error}", event.name)));
            }
            had_events = true;
            last_event = tokio::time::Instant::now();
        }
    }
}

/// Returns the parent and the id of each split-off shard in a `change` event. The released [`WatchEvent`] drops the parent.
fn cuts_in(event: &Value) -> Vec<(ShardId, ShardId)> {
    let id = |value: &Value| Some(ShardId(value.as_u64()?.try_into().ok()?));
    let shards = event["changes"].as_array().into_iter().flatten().filter(|change| change["type"] == "shard");
    shards.filter_map(|shard| id(&shard["from"]).zip(id(&shard["id"]))).collect()
}

fn take_event(event: &Event, cache: &MapCache) -> Result<(), serde_json::Error> {
    let revision = match event.name.as_str() {
        "change" => {
            let parsed = serde_json::from_str::<WatchEvent>(&event.data)?;
            let adds_shards = cache.load().is_some_and(|map| map.lacks_shard_of(&parsed));
            let cuts = if adds_shards { cuts_in(&serde_json::from_str(&event.data)?) } else { Vec::new() };
            let collections = parsed.has_other().then(|| serde_json::from_str(&event.data)).transpose()?;
            cache.apply_with(std::slice::from_ref(&parsed), parsed.revision, &cuts, collections.as_slice());
            parsed.revision
        }
        "snapshot" => {
            let full = FullShardMap::from_json(event.data.as_bytes())?;
            let revision = full.map.revision;
            cache.install_full(full);
            revision
        }
        "bookmark" => {
            let revision = serde_json::from_str::<WatchBookmark>(&event.data)?.revision;
            cache.bookmark(revision);
            revision
        }
        // A newer control node may send other events.
        _ => return Ok(()),
    };
    // An event older than the cached map does not confirm that the map is current.
    if cache.version().is_some_and(|held| held.revision <= revision) {
        cache.note_current(Way::Stream);
    }
    Ok(())
}
