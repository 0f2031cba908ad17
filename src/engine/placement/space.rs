//! What a copy takes on a node, and what a node has left. All numbers are bytes.

/// A node above a watermark gives copies away until it is a tenth of its total below that. Balancing leaves as much free, or it
/// would bring those copies back.
const MARGIN_PART: u64 = 10;

/// What a copy takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Size {
    /// Its `size_bytes`, which is what `capacity_bytes` limits.
    pub(crate) stored: u64,
    /// Its files, with indexes and garbage.
    pub(crate) disk: u64,
    pub(crate) memory: u64,
}

impl Size {
    pub(crate) fn parts(self) -> [u64; 3] {
        [self.stored, self.disk, self.memory]
    }

    fn with(self, other: Self, each: fn(u64, u64) -> u64) -> Self {
        let (stored, disk) = (each(self.stored, other.stored), each(self.disk, other.disk));
        Self { stored, disk, memory: each(self.memory, other.memory) }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        self.with(other, u64::saturating_add)
    }

    pub(crate) fn times(self, factor: u64) -> Self {
        self.with(Self { stored: factor, disk: factor, memory: factor }, u64::saturating_mul)
    }

    pub(crate) fn least(self, other: Self) -> Self {
        self.with(other, u64::min)
    }

    /// Returns by how much this is larger than `other`.
    pub(crate) fn beyond(self, other: Self) -> Self {
        self.with(other, u64::saturating_sub)
    }

    pub(crate) fn at_least_1(self) -> Self {
        self.with(self, |size, _| size.max(1))
    }

    /// Returns a number that rises by one whenever the size doubles. It is 0 up to 1 GiB.
    pub(crate) fn magnitude(self) -> u32 {
        u64::BITS - (self.disk.max(self.memory) >> 30).leading_zeros()
    }

    /// Returns the margin of a node with these totals.
    pub(crate) fn margin(self) -> Self {
        self.with(self, |total, _| total / MARGIN_PART)
    }
}

/// What a node has left below its watermarks. Negative above them, and `None` if unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Space {
    pub(crate) stored: Option<i64>,
    pub(crate) disk: Option<i64>,
    pub(crate) memory: Option<i64>,
}

/// Clamps a number of bytes to the range of [`Space`].
pub(crate) fn signed(bytes: impl Into<i128>) -> i64 {
    let bytes = bytes.into();
    i64::try_from(bytes).unwrap_or(if bytes < 0 { i64::MIN } else { i64::MAX })
}

impl Space {
    /// Returns what is missing for `size`. What takes nothing fits anywhere.
    pub(crate) fn lacking(self, size: Size) -> Size {
        let lacking = |free: Option<i64>, needed: u64| match free.filter(|_| needed > 0) {
            Some(free) if free < 0 => needed.saturating_add(free.unsigned_abs()),
            Some(free) => needed.saturating_sub(free.unsigned_abs()),
            None => 0,
        };
        let (stored, disk) = (lacking(self.stored, size.stored), lacking(self.disk, size.disk));
        Size { stored, disk, memory: lacking(self.memory, size.memory) }
    }

    #[inline]
    pub(crate) fn fits(self, size: Size) -> bool {
        self.lacking(size) == Size::default()
    }

    /// Whether `size` fits, and leaves `margin` of each resource that it takes.
    pub(crate) fn fits_with(self, size: Size, margin: Size) -> bool {
        self.fits(size.with(margin, |size, margin| if size > 0 { size.saturating_add(margin) } else { 0 }))
    }

    /// For a copy that doesn't fit: whether it lacks more memory than disk space.
    pub(crate) fn lacks_memory_for(self, size: Size) -> bool {
        let lacking = self.lacking(size.at_least_1());
        lacking.memory > lacking.disk.max(lacking.stored)
    }

    fn with(self, size: Size, each: fn(i64, u64) -> i64) -> Self {
        Self {
            stored: self.stored.map(|free| each(free, size.stored)),
            disk: self.disk.map(|free| each(free, size.disk)),
            memory: self.memory.map(|free| each(free, size.memory)),
        }
    }

    pub(crate) fn after_adding(self, size: Size) -> Self {
        self.with(size, i64::saturating_sub_unsigned)
    }

    pub(crate) fn after_removing(self, size: Size) -> Self {
        self.with(size, i64::saturating_add_unsigned)
    }

    /// Returns the smallest of the three, and 0 at or above a watermark.
    pub(crate) fn least(self) -> Option<u64> {
        [self.stored, self.disk, self.memory]
            .into_iter()
            .flatten()
            .min()
            .map(|free| free.max(0).unsigned_abs())
    }
}

/// What balancing knows about a node's machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Machine {
    /// Its `capacity_bytes`, its file system, and its memory if copies take that. Each is 0 if unknown.
    pub(crate) total: Size,
    /// What all its copies together may take below the watermarks. Unlimited if the node is known to have its margin.
    pub(crate) for_copies: Space,
}
