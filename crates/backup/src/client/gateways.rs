//! Tracks which data nodes a client uses.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use ruvector_cluster_protocol::control::ControlClient;
use tokio::time::{Duration, Instant};

/// An address is avoided for this many times as long as its failure took, within the bounds below. So a node that restarts is soon
/// used again, and one behind a firewall rarely costs a connect timeout.
const AVOID_FACTOR: u32 = 100;
const MIN_AVOID: Duration = Duration::from_secs(30);
const MAX_AVOID: Duration = Duration::from_secs(600);

/// The data nodes of a cluster that a client may use, and any proxies in front of them. It stays with one until that fails.
///
/// No address is ever removed, because a node that is down may be the only one that can serve a request.
#[derive(Default)]
pub(super) struct Gateways {
    /// Every request names it, so that a node of another cluster rejects it.
    pub(super) cluster_id: OnceLock<Arc<str>>,
    /// Lists further nodes.
    pub(super) control: Option<ControlClient>,
    pub(super) is_surveying: AtomicBool,
    /// The first is the one in use.
    addresses: Mutex<VecDeque<String>>,
    avoided_until: Mutex<BTreeMap<String, Instant>>,
}

impl Gateways {
    pub(super) fn new(addresses: Vec<String>, control: Option<ControlClient>) -> Self {
        Self { addresses: Mutex::new(addresses.into()), control, ..Self::default() }
    }

    pub(super) fn of_cluster(self, id: Arc<str>) -> Self {
        Self { cluster_id: OnceLock::from(id), ..self }
    }

    /// Returns all addresses, in the order in which to try them. The avoided ones come last.
    pub(super) fn in_turn(&self) -> Vec<String> {
        let mut addresses = Vec::from(self.addresses.lock().clone());
        addresses.sort_by_cached_key(|address| self.avoids(address));
        addresses
    }

    /// Keeps using the node at `address`, which has responded.
    pub(super) fn stay_at(&self, address: &str) {
        self.avoided_until.lock().remove(address);
        self.rotate(address, 0);
    }

    pub(super) fn move_past(&self, address: &str) {
        self.rotate(address, 1);
    }

    fn rotate(&self, address: &str, beyond: usize) {
        let mut addresses = self.addresses.lock();
        if let Some(index) = addresses.iter().position(|other| other == address) {
            addresses.rotate_left(index + beyond);
        }
    }

    /// Records that a data node responds at `address`, which may be new.
    pub(super) fn admit(&self, address: String) {
        self.avoided_until.lock().remove(&address);
        let mut addresses = self.addresses.lock();
        if !addresses.contains(&address) {
            addresses.push_back(address);
        }
    }

    /// Records that requests should not go to `address` for a while. Its failure has taken the time `lost`.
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

    /// Returns the nodes that get the attempts of a request that always fails.
    fn order(unreachable: &[&str]) -> String {
        let gateways = Gateways::new(["0", "1", "2", "3"].map(str::to_owned).into(), None);
        unreachable.iter().for_each(|address| gateways.avoid(address, MAX_AVOID));
        let attempt = |_| {
            let address = gateways.in_turn().remove(0);
            gateways.move_past(&address);
            address
        };
        (0..6).map(attempt).collect()
    }

    #[test]
    fn reachable_nodes_take_turns_and_the_others_only_if_there_are_none() {
        assert_eq!(order(&[]), "012301");
        assert_eq!(order(&["0", "1"]), "232323");
        assert_eq!(order(&["1", "2", "3"]), "000000");
        assert_eq!(order(&["0", "1", "2", "3"]), "012301");
    }
}
