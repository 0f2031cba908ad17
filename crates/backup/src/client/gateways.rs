//! Tracks which data nodes a client uses.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::time::{Duration, Instant};

/// An address is avoided for this many times as long as its failure took, within the bounds below. So a node that restarts is soon
/// used again, and one behind a firewall rarely costs a connect timeout.
const AVOID_FACTOR: u32 = 100;
const MIN_AVOID: Duration = Duration::from_secs(30);
const MAX_AVOID: Duration = Duration::from_secs(600);

/// The data nodes of a cluster that a client may use. It stays with one node until that fails.
pub(super) struct Gateways {
    pub(super) cluster_id: String,
    pub(super) addresses: Vec<String>,
    /// The index of the node in use.
    current: AtomicUsize,
    /// The index of the last node that has responded.
    proven: AtomicUsize,
    /// The index of the last node that was tried in place of that one.
    tried: AtomicUsize,
    avoided_until: Mutex<BTreeMap<String, Instant>>,
}

impl Gateways {
    pub(super) fn new(cluster_id: String, addresses: Vec<String>) -> Self {
        let [current, proven, tried] = [0; 3].map(AtomicUsize::new);
        Self { cluster_id, addresses, current, proven, tried, avoided_until: Mutex::default() }
    }

    pub(super) fn current(&self) -> usize {
        self.current.load(Ordering::Relaxed)
    }

    pub(super) fn stay_at(&self, index: usize) {
        self.current.store(index, Ordering::Relaxed);
        self.proven.store(index, Ordering::Relaxed);
    }

    /// Chooses another node after a transient error at `index`. After an unreachable node comes the proven one, if that is still
    /// reachable, since it may be the only one that this machine can reach. The others take turns.
    pub(super) fn move_past(&self, index: usize) {
        let (proven, count) = (self.proven.load(Ordering::Relaxed), self.addresses.len());
        let next = if self.avoids(&self.addresses[index]) && !self.avoids(&self.addresses[proven]) {
            proven
        } else {
            let last = if index == proven { self.tried.load(Ordering::Relaxed) } else { index };
            let next = (last + 1) % count;
            let next = if next == index { (next + 1) % count } else { next };
            self.tried.store(next, Ordering::Relaxed);
            next
        };
        self.current.store(next, Ordering::Relaxed);
    }

    /// Records that requests should not go directly to `address` for a while. Its failure has taken the time `lost`.
    pub(super) fn avoid(&self, address: &str, lost: Duration) {
        self.avoided_until
            .lock()
            .insert(address.to_owned(), Instant::now() + (lost * AVOID_FACTOR).clamp(MIN_AVOID, MAX_AVOID));
    }

    pub(super) fn avoids(&self, address: &str) -> bool {
        self.avoided_until.lock().get(address).is_some_and(|until| Instant::now() < *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(unreachable: &[&str]) -> [usize; 6] {
        let gateways = Gateways::new(String::new(), ["0", "1", "2", "3"].map(str::to_owned).into());
        unreachable.iter().for_each(|address| gateways.avoid(address, MAX_AVOID));
        std::array::from_fn(|_| {
            gateways.move_past(gateways.current());
            gateways.current()
        })
    }

    #[test]
    fn every_node_gets_a_turn_and_the_only_reachable_one_every_other() {
        assert_eq!(order(&[]), [1, 2, 3, 0, 1, 2]);
        assert_eq!(order(&["0", "1"]), [1, 2, 3, 0, 1, 2]);
        assert_eq!(order(&["1", "2", "3"]), [1, 0, 2, 0, 3, 0]);
    }
}
