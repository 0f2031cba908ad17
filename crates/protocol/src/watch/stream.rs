//! Reads one event stream of `GET /v1/watch` until it ends, and applies its changes to the client's cached shard map.

use std::time::Duration;

use futures::StreamExt;

use super::{Event, EventReader};
use crate::control::{Answered, Body, Call, ControlClient, ControlError, ExchangeError};
use crate::ids::Revision;
use crate::map::{MapCache, Way};
use crate::wire::{ShardMap, WatchBookmark, WatchEvent};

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

fn take_event(event: &Event, cache: &MapCache) -> Result<(), serde_json::Error> {
    let revision = match event.name.as_str() {
        "change" => {
            let event = serde_json::from_str::<WatchEvent>(&event.data)?;
            cache.apply(&event);
            event.revision
        }
        "snapshot" => {
            let map = serde_json::from_str::<ShardMap>(&event.data)?;
            let revision = map.revision;
            cache.install(map);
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
