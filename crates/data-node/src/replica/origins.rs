//! Keeps a write that a gateway has given up from taking effect after a later write through that gateway.
//!
//! A gateway doesn't repeat a write whose outcome is unknown, so these writes need an order, and no record of each. A gateway
//! raises its *generation* for the shard whenever it gives up a write (`gateway/give_ups.rs`). A primary refuses a write once it
//! has seen a higher generation of the same gateway. If that write is still wanted, the gateway sends it again.
//!
//! The generations are not replicated. A forwarded write names its epoch, so the primary of any later epoch refuses it.

use std::collections::BTreeMap;

use mutants::{Mutant, is_on};
use ruvector_cluster_protocol::ids::Incarnation;
use serde::{Deserialize, Serialize};

/// The gateway that a write came through.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Origin {
    /// The hash of the gateway's name.
    pub gateway: u64,
    /// The gateway's generation: its incarnation, and a number that rises with each write that it gives up.
    pub generation: (Incarnation, u64),
}

/// The highest generation of each gateway that has written in one epoch. The number of nodes bounds its size.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Origins(BTreeMap<u64, (Incarnation, u64)>);

impl Origins {
    /// Records the origin of a write. Returns false if the gateway may have given up that write.
    pub(super) fn admit(&mut self, origin: Origin) -> bool {
        let highest = self.0.entry(origin.gateway).or_insert(origin.generation);
        *highest = origin.generation.max(*highest);
        origin.generation == *highest || is_on(Mutant::GivenUpForwardAccepted)
    }
}
