//! Updates the client's cached shard map with one request: for the difference to a control node's map, or for the whole map.

use crate::control::attempt::is_blocking_status;
use crate::control::{Changed, ControlClient, ControlError, LocalRead};
use crate::map::{MapCache, MapVersion, Way};

/// How a control node's map compares with the cached one, after a request for it or for the difference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Difference {
    /// The cached map is now as new as that of the control node at this index.
    Applied(usize),
    /// The control node at this index has an older map.
    Behind(usize),
    /// The control node at this index has no current leader, so it can't confirm the map. Its changes were applied, if it had any.
    NoLeader(usize),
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

    /// Loads the whole map. The request is conditional if the cached map's `ETag` is known. `at` is the index of the control node
    /// to try first.
    pub(crate) async fn read_map(&mut self, at: usize) -> Result<Difference, ControlError> {
        let held = self.cache.version();
        let tag = self.tag.as_ref().filter(|(version, _)| Some(*version) == held);
        let LocalRead { body, by, has_leader } =
            self.control.local_map(tag.map(|(_, tag)| tag.clone()), at).await?;
        let newest = match body {
            Changed::No => held,
            Changed::Yes { body, tag } => {
                let version = MapVersion { generation: body.map.generation, revision: body.map.revision };
                self.tag = tag.map(|tag| (version, tag));
                self.cache.install_full(body);
                Some(version)
            }
        };
        if !has_leader {
            return Ok(Difference::NoLeader(by));
        }
        if newest < self.cache.version() {
            return Ok(Difference::Behind(by));
        }
        self.cache.note_current(Way::Poll);
        Ok(Difference::Applied(by))
    }

    /// Fetches the difference to a control node's map, waiting up to `wait_ms` for one. Loads the whole map if the cached one is
    /// too old for that. `at` is the index of the control node to try first.
    pub(crate) async fn read_difference(
        &mut self,
        wait_ms: u64,
        at: usize,
    ) -> Result<Difference, ControlError> {
        let Some(held) = self.cache.version() else { return self.reload(at).await };
        let LocalRead { body: changes, by, has_leader } =
            match self.control.map_changes(held.revision, wait_ms, at).await {
                Ok(read) => read,
                Err(error) if is_compacted(&error) => return self.reload(at).await,
                Err(error) if is_blocked(&error) => return Ok(Difference::Blocked),
                Err(error) => return Err(error),
            };
        let Some(changes) = changes else { return Ok(Difference::NoLeader(by)) };
        if changes.generation > held.generation {
            return self.reload(by).await;
        }
        self.cache.apply(&changes);
        if !has_leader {
            return Ok(Difference::NoLeader(by));
        }
        if (MapVersion { generation: changes.generation, revision: changes.revision }) < held {
            return Ok(Difference::Behind(by));
        }
        self.cache.note_current(Way::LongPoll);
        Ok(Difference::Applied(by))
    }

    async fn reload(&mut self, at: usize) -> Result<Difference, ControlError> {
        let before = self.cache.version();
        Ok(match self.read_map(at).await? {
            // A restored cluster's map stays older than the held one until a data node has raised its generation.
            Difference::Applied(by) if self.cache.version() == before => Difference::Behind(by),
            difference => difference,
        })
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
