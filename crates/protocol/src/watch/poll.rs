//! Updates the client's cached shard map by polling the control nodes. The client polls only when event streams don't work.

use crate::control::{Changed, ControlClient, ControlError};
use crate::map::{MapCache, MapVersion, Way};
use crate::wire::WatchEvent;

/// What a read showed that the control node supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Found {
    /// The changes since a revision.
    Changes,
    /// Only the whole map, which has been loaded.
    Map,
}

/// Reads the map or its changes into a cache.
pub(crate) struct Reader {
    control: ControlClient,
    cache: MapCache,
    /// The version and `ETag` of the last map that was loaded in full.
    tag: Option<(MapVersion, String)>,
}

impl Reader {
    pub(crate) fn new(control: ControlClient, cache: MapCache) -> Self {
        Self { control, cache, tag: None }
    }

    /// Loads the whole map. The request is conditional if the cached map's `ETag` is known.
    pub(crate) async fn read_map(&mut self) -> Result<(), ControlError> {
        let held = self.cache.version();
        let tag = self.tag.as_ref().filter(|(version, _)| Some(*version) == held);
        let newest = match self.control.full_map_unless(tag.map(|(_, tag)| tag.clone())).await? {
            Changed::No => held,
            Changed::Yes { body, tag } => {
                let version = MapVersion { generation: body.map.generation, revision: body.map.revision };
                self.tag = tag.map(|tag| (version, tag));
                self.cache.install_full(body);
                Some(version)
            }
        };
        if newest >= self.cache.version() {
            self.cache.note_current(Way::Poll);
        }
        Ok(())
    }

    /// Fetches the changes since the cached revision, waiting up to `wait_ms` for one. Loads the whole map if the control node
    /// can't return changes. `turn` selects the control node to try first.
    pub(crate) async fn catch_up(&mut self, wait_ms: u64, turn: usize) -> Result<Found, ControlError> {
        let Some(held) = self.cache.version() else {
            return self.read_map().await.map(|()| Found::Map);
        };
        let at = self.control.preferred().wrapping_add(turn);
        let lacks_shard = |event: &WatchEvent| self.cache.load().is_some_and(|map| map.lacks_shard_of(event));
        match self.control.all_changes(held.revision, wait_ms, at).await {
            // A shard was split off. The parsed events don't name its parent.
            Ok((changes, _)) if changes.events.iter().any(lacks_shard) => {
                self.read_map().await.map(|()| Found::Changes)
            }
            Ok((changes, collections)) => {
                self.cache.apply_with(&changes.events, changes.revision, &[], &collections);
                if self.cache.version().is_some_and(|held| held.revision <= changes.revision) {
                    self.cache.note_current(Way::LongPoll);
                }
                Ok(Found::Changes)
            }
            Err(error) if is_compacted(&error) => self.read_map().await.map(|()| Found::Changes),
            Err(error) if is_not_offered(&error) => self.read_map().await.map(|()| Found::Map),
            Err(error) => Err(error),
        }
    }
}

pub(super) fn is_compacted(error: &ControlError) -> bool {
    error.status() == Some(410)
}

/// Whether the control node, or a proxy in front of it, doesn't support long polls. A response that is not JSON comes from a
/// proxy.
fn is_not_offered(error: &ControlError) -> bool {
    match error {
        ControlError::Malformed { .. } => true,
        ControlError::Refused(problem) => matches!(problem.status, 400 | 404 | 405 | 406 | 415 | 501),
        ControlError::NoCoordinators
        | ControlError::Setup(_)
        | ControlError::Unavailable { .. }
        | ControlError::RetriesExhausted { .. } => false,
    }
}
