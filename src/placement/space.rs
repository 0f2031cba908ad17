//! The two resources that a copy takes on a node: its disk and its memory. All numbers are bytes.

/// What a copy takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) disk: u64,
    pub(crate) memory: u64,
}

impl Size {
    pub(crate) fn plus(self, other: Self) -> Self {
        Self { disk: self.disk.saturating_add(other.disk), memory: self.memory.saturating_add(other.memory) }
    }
}

/// What a node has left below its watermarks. `None` if unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Space {
    pub(crate) disk: Option<u64>,
    pub(crate) memory: Option<u64>,
}

impl Space {
    pub(crate) fn fits(self, size: Size) -> bool {
        self.disk.is_none_or(|free| free >= size.disk) && self.memory.is_none_or(|free| free >= size.memory)
    }

    /// For a copy that doesn't fit: whether it lacks more memory than disk space.
    pub(crate) fn lacks_memory_for(self, size: Size) -> bool {
        let lacking =
            |free: Option<u64>, needed: u64| free.map_or(0, |free| needed.max(1).saturating_sub(free));
        lacking(self.memory, size.memory) > lacking(self.disk, size.disk)
    }

    pub(crate) fn after_adding(self, size: Size) -> Self {
        Self {
            disk: self.disk.map(|free| free.saturating_sub(size.disk)),
            memory: self.memory.map(|free| free.saturating_sub(size.memory)),
        }
    }

    pub(crate) fn after_removing(self, size: Size) -> Self {
        Self {
            disk: self.disk.map(|free| free.saturating_add(size.disk)),
            memory: self.memory.map(|free| free.saturating_add(size.memory)),
        }
    }

    /// Returns the smaller of the two.
    pub(crate) fn least(self) -> Option<u64> {
        self.disk.into_iter().chain(self.memory).min()
    }
}
