//! Describes how the cached shard map is updated, and how recent it is.

use tokio::time::Instant;

use super::MapVersion;

/// How the map is kept up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// Long polls of `GET /v1/map/changes`.
    LongPoll,
    /// Requests for `GET /v1/map`.
    Poll,
}

/// How stale the cached map may be.
#[derive(Clone, Debug)]
pub struct Freshness {
    /// The version of the cached map, or `None` until one has been loaded.
    pub version: Option<MapVersion>,
    /// Milliseconds since a control node with a current leader last confirmed the map, or `None` if none has yet.
    pub current_ms_ago: Option<u64>,
    /// How the last confirmation arrived.
    pub way: Option<Way>,
    /// The last error, unless a control node has confirmed the map since.
    pub last_error: Option<String>,
}

/// The recorded state from which [`Freshness`] is computed.
#[derive(Debug, Default)]
pub(super) struct FreshnessState {
    pub(super) current: Option<(Instant, Way)>,
    pub(super) last_error: Option<String>,
}

impl FreshnessState {
    pub(super) fn freshness(&self, version: Option<MapVersion>) -> Freshness {
        let ago = |at: Instant| u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
        Freshness {
            version,
            current_ms_ago: self.current.map(|(at, _)| ago(at)),
            way: self.current.map(|(_, way)| way),
            last_error: self.last_error.clone(),
        }
    }
}
