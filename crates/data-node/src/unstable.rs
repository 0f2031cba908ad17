//! Internals for the model checker and the simulation in `verify/`. This module is outside the compatibility
//! promise: anything in it may change in any release.

use ruvector_cluster_protocol::ids::{Epoch, Position, ShardId};

use crate::copies::{Copies, NodeStore, Outcome};
use crate::replica::Replica;
pub use crate::replica::input::{ClientWrite, Input, Operation};
pub use crate::replica::output::{Output, Reply};
use crate::replica::wire::Request;

/// Passes an input to the replica, and returns the outputs in order. `now_ms` must be monotonic.
pub fn handle(replica: &mut Replica, now_ms: u64, input: Input) -> Vec<Output> {
    replica.handle(now_ms, input)
}

/// Whether the replica may get `request` now. `cut_epoch` is the sender's.
pub fn can_admit(replica: &Replica, cut_epoch: Epoch, request: &Request) -> bool {
    replica.can_admit(cut_epoch, request)
}

/// Like [`Copies::write`], for writes that may have a condition. A write whose condition fails is done, with
/// the position (0, 0).
pub async fn submit_writes<N: NodeStore>(
    copies: &Copies<N>,
    shard: ShardId,
    epoch: Option<Epoch>,
    writes: Vec<ClientWrite>,
) -> Vec<Outcome<Position>> {
    copies.submit_writes(shard, epoch, writes).await
}
