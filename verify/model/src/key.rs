//! The model's keys. They are chosen by their hashes, so that every shard has one after up to two cuts.

/// A key whose history is checked, identified by its index.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Key(pub(crate) usize);

/// The only key of a scenario without splits. Each cut gives it to the split-off shard.
pub(crate) const KEY: Key = Key(0);

/// Each key and its probe. The lowest two bits of their hashes are 11, 00, 01 and 10.
const NAMES: [(&str, &str); 4] = [("k", "a"), ("d", "m"), ("l", "c"), ("n", "j")];

impl Key {
    pub(crate) fn name(self) -> &'static str {
        NAMES[self.0].0
    }

    /// Returns a key that is always in the same shard, and whose value is not checked.
    pub(crate) fn probe(self) -> &'static str {
        NAMES[self.0].1
    }
}

impl std::fmt::Debug for Key {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{:?}", self.name())
    }
}
