//! Tracks which versions of each key were sent and acknowledged, so that a read can be checked as soon as it returns.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteResult {
    /// It was acknowledged.
    Acknowledged,
    /// It was rejected, and had no effect.
    Rejected,
    /// It may or may not have taken effect.
    Unknown,
}

/// The write progress of a key.
#[derive(Clone, Debug, Default)]
pub struct Versions {
    /// The highest version that was acknowledged.
    pub acknowledged: u32,
    /// The highest version that was sent.
    pub attempted: u32,
    unknown: Vec<u32>,
    is_in_flight: bool,
}

impl Versions {
    /// Returns whether a read may see `version`. `before` was acknowledged when the read started, and `self` is as of its end.
    pub fn allow(&self, before: u32, version: u32) -> bool {
        (before..=self.attempted).contains(&version) || self.unknown.contains(&version)
    }
}

/// The write progress of all keys. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Ledger<K>(Arc<Mutex<BTreeMap<K, Versions>>>);

impl<K: Clone + Ord> Ledger<K> {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<K, Versions>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the key's next version, and records it as sent.
    pub fn attempt(&self, key: &K) -> u32 {
        let mut keys = self.lock();
        let versions = keys.entry(key.clone()).or_default();
        versions.attempted += 1;
        versions.attempted
    }

    /// Like [`Self::attempt`], but returns `None` while another exclusive write is in flight, or after an unknown outcome.
    pub fn attempt_exclusive(&self, key: &K) -> Option<u32> {
        let mut keys = self.lock();
        let versions = keys.entry(key.clone()).or_default();
        if versions.is_in_flight || !versions.unknown.is_empty() {
            return None;
        }
        versions.is_in_flight = true;
        versions.attempted += 1;
        Some(versions.attempted)
    }

    /// Records the outcome of a write.
    pub fn settle(&self, key: &K, version: u32, outcome: WriteResult) {
        let mut keys = self.lock();
        let versions = keys.entry(key.clone()).or_default();
        versions.is_in_flight = false;
        match outcome {
            WriteResult::Acknowledged => versions.acknowledged = versions.acknowledged.max(version),
            WriteResult::Rejected => {}
            WriteResult::Unknown => versions.unknown.push(version),
        }
    }

    /// Returns the key's write progress.
    pub fn versions(&self, key: &K) -> Versions {
        self.lock().get(key).cloned().unwrap_or_default()
    }

    /// Picks a key by `choice`, and returns it if it has an acknowledged version.
    pub fn any(&self, choice: usize) -> Option<K> {
        let keys = self.lock();
        let (key, versions) = keys.iter().nth(choice % keys.len().max(1))?;
        (versions.acknowledged > 0).then(|| key.clone())
    }

    /// Returns the write progress of every key.
    pub fn all(&self) -> BTreeMap<K, Versions> {
        self.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempted_version_is_not_acknowledged_until_settled() {
        let ledger = Ledger::default();
        assert_eq!(ledger.any(3), None);
        assert_eq!(ledger.attempt(&"k"), 1);
        assert_eq!(ledger.any(3), None);
        ledger.settle(&"k", 1, WriteResult::Acknowledged);
        assert_eq!(ledger.attempt(&"k"), 2);
        let versions = ledger.versions(&"k");
        assert_eq!((versions.acknowledged, versions.attempted), (1, 2));
        assert_eq!(ledger.any(3), Some("k"));
    }

    #[test]
    fn key_has_one_write_in_flight_and_none_after_unknown_outcome() {
        let ledger = Ledger::default();
        assert_eq!(ledger.attempt_exclusive(&20), Some(1));
        assert_eq!(ledger.attempt_exclusive(&20), None);
        ledger.settle(&20, 1, WriteResult::Acknowledged);
        assert_eq!(ledger.attempt_exclusive(&20), Some(2));
        ledger.settle(&20, 2, WriteResult::Rejected);
        assert!(ledger.versions(&20).allow(1, 1) && !ledger.versions(&20).allow(1, 3));
        assert_eq!(ledger.attempt_exclusive(&20), Some(3));
        ledger.settle(&20, 3, WriteResult::Unknown);
        assert_eq!(ledger.attempt_exclusive(&20), None);
        assert!(!ledger.versions(&20).allow(3, 1) && ledger.versions(&20).allow(9, 3));
    }
}
