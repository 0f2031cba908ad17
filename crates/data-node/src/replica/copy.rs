//! Tracks the state of a copy's storage for the copy's replication state machine. The tracked values include the copy's adopted
//! epoch and last position. These values can be ahead of the disk: they describe the storage as it will be once all requested
//! operations have completed.

use ruvector_cluster_protocol::ids::{Epoch, Position};

use super::store::{StoreAction, StoreState};
use super::tail::{TAIL_ENTRIES, Tail};

/// The stream of forwarded writes to a copy that is being filled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Stream {
    /// The epoch of the forwarding primary.
    pub(super) epoch: Epoch,
    /// The last position that is not forwarded.
    pub(super) base: Position,
}

/// The in-memory state of a copy. It runs ahead of the disk, so responses must wait for the actions that they depend on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct CopyState {
    pub(super) adopted: Epoch,
    pub(super) full: bool,
    pub(super) tail: Tail,
    /// The last position that is on disk.
    pub(super) durable: Position,
    /// The copy is known to be a prefix of the log of `adopted`'s primary.
    pub(super) aligned: bool,
    /// The stream, if it has had no gap since its base. `None` after a gap, a restart or a new epoch.
    pub(super) stream: Option<Stream>,
    /// Created by this process, and still empty.
    pub(super) blank: bool,
}

impl CopyState {
    pub(super) fn new(state: StoreState) -> Self {
        let durable = state.tail.last();
        let StoreState { adopted, full, tail } = state;
        Self { adopted, full, tail, durable, aligned: false, stream: None, blank: false }
    }

    /// Returns the state after `StoreAction::Create`.
    pub(super) fn empty() -> Self {
        Self { blank: true, ..Self::new(StoreState { full: true, ..StoreState::default() }) }
    }

    pub(super) fn last(&self) -> Position {
        self.tail.last()
    }

    /// Whether its content is a prefix of the log of `epoch`'s primary.
    pub(super) fn is_prefix_in(&self, epoch: Epoch) -> bool {
        self.full && self.adopted == epoch && (self.aligned || self.last().epoch == epoch)
    }

    /// Whether the copy accepts writes forwarded by `epoch`'s primary: it is being filled, or has all earlier writes.
    pub(super) fn follows(&self, epoch: Epoch) -> bool {
        self.stream.is_some() || self.is_prefix_in(epoch)
    }

    /// Mirrors the effect that `action` has on the store.
    pub(super) fn apply(&mut self, action: &StoreAction) {
        self.blank &= matches!(action, StoreAction::Adopt(_) | StoreAction::ReadChunk { .. });
        match action {
            StoreAction::Adopt(epoch) => {
                self.adopted = self.adopted.max(*epoch);
                self.aligned = false;
                self.stream = None;
            }
            StoreAction::Append(entries) => {
                for entry in entries {
                    self.tail.push(entry.to_tail_entry(), TAIL_ENTRIES);
                }
            }
            StoreAction::Align(alignment) => {
                self.tail.truncate_after(alignment.common);
                for entry in &alignment.tail {
                    self.tail.push(entry.clone(), TAIL_ENTRIES);
                }
                self.aligned = true;
            }
            StoreAction::BeginFill { base, writers } => {
                self.full = false;
                self.tail = Tail::with_writers(*base, writers.clone());
            }
            StoreAction::EndFill => self.full = true,
            StoreAction::Create
            | StoreAction::FillRange { .. }
            | StoreAction::ReadKeys(_)
            | StoreAction::ReadChunk { .. }
            | StoreAction::Delete => {}
        }
    }
}
