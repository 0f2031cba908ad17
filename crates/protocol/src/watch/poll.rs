//! Updates the client's cached shard map with one request: for the difference to a control node's map, or for the whole map.

use crate::control::attempt::is_blocking_status;
use crate::control::{Answered, Changed, ControlClient, ControlError};
use crate::map::{MapCache, MapVersion, Way};

/// The result of a request for the difference to a control node's map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Difference {
    /// The cached map is now as new as that of the control node at this index.
    Applied(usize),
    /// The control node at this index has an older map.
    Behind(usize),
    /// A proxy doesn't pass the request.
    Blocked,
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
            Err(error) if is_blocked(&error) => return Ok(Difference::Blocked),
            Err(error) => return Err(error),
        };
        if changes.generation > held.generation {
            return self.reload(by).await;
        }
        if (MapVersion { generation: changes.generation, revision: changes.revision }) < held {
            return Ok(Difference::Behind(by));
        }
        self.cache.apply(&changes);
        self.cache.note_current(Way::LongPoll);
        Ok(Difference::Applied(by))
    }

    async fn reload(&mut self, at: usize) -> Result<Difference, ControlError> {
        let before = self.cache.version();
        self.read_map().await?;
        // A restored cluster's map stays older than the held one until a data node has raised its generation.
        Ok(if self.cache.version() == before { Difference::Behind(at) } else { Difference::Applied(at) })
    }
}

fn is_compacted(error: &ControlError) -> bool {
    error.status() == Some(410)
}

/// Whether a proxy has refused the request. A response that is not JSON also comes from a proxy.
fn is_blocked(error: &ControlError) -> bool {
    match error {
        ControlError::Malformed { .. } => true,
        ControlError::Refused(problem) => is_blocking_status(problem.status),
        ControlError::NoCoordinators
        | ControlError::Setup(_)
        | ControlError::Unavailable { .. }
        | ControlError::RetriesExhausted { .. } => false,
    }
}
