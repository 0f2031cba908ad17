//! Updates the client's cached shard map by polling the control nodes: for the difference to their map, for the events
//! of a watch, or for the whole map.

use crate::control::{Answered, Changed, ControlClient, ControlError};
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

/// The result of a request for the difference to a control node's map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Difference {
    /// The cached map is now as new as that of the control node at this index.
    Applied(usize),
    /// The control node at this index has an older map.
    Behind(usize),
    /// The control node is older than 0.1.17, or a proxy doesn't pass the request.
    NotOffered,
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

    /// Fetches the difference to a control node's map, waiting up to `wait_ms` for one. Loads the whole map if the cached one is
    /// too old for that. `at` is the index of the control node to try first.
    pub(crate) async fn read_difference(
        &mut self,
        wait_ms: u64,
        at: usize,
    ) -> Result<Difference, ControlError> {
        let Some(held) = self.cache.version() else { return self.reload(at).await };
        let Answered { body: changes, by } = match self.control.map_changes(held.revision, wait_ms, at).await
        {
            Ok(answered) => answered,
            Err(error) if is_compacted(&error) => return self.reload(at).await,
            // A proxy may allow only the paths that older clients use.
            Err(error) if is_not_offered(&error) || error.status() == Some(403) => {
                return Ok(Difference::NotOffered);
            }
            Err(error) => return Err(error),
        };
        if changes.generation > held.generation {
            return self.reload(by).await;
        }
        if (MapVersion { generation: changes.generation, revision: changes.revision }) < held {
            return Ok(Difference::Behind(by));
        }
        self.cache.apply_changes(&changes);
        self.cache.note_current(Way::LongPoll);
        Ok(Difference::Applied(by))
    }

    async fn reload(&mut self, at: usize) -> Result<Difference, ControlError> {
        let before = self.cache.version();
        self.read_map().await?;
        // A restored cluster's map stays older than the held one until a data node has raised its generation.
        Ok(if self.cache.version() == before { Difference::Behind(at) } else { Difference::Applied(at) })
    }

    /// Fetches the events of a watch since the cached revision, waiting up to `wait_ms` for one. Loads the whole map if the
    /// control node can't return changes. `turn` selects the control node to try first.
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
