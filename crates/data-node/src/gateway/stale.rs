//! Routes *stale* reads, for which the client accepts an outdated value. Any in-sync copy serves one without asking another
//! node, so a stale read needs neither a primary nor a control node.
//!
//! The node that received the read from the client (the *gateway*) prefers its own copy. It tries the other copies in random
//! order, and skips nodes that are down or suspected. A node of a build before 0.1.3 treats the read as linearizable, and so
//! may refuse or delay the read. The gateway then tries the next copy.

use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::NodeAddr;
use tokio::time::timeout;

use super::{AbandonOnce, Attempts, Gateway, PointRead};
use crate::copies::Outcome;
use crate::gateway::fence::Scope;
use crate::gateway::request_error::RequestError;
use crate::peers::{Consistency, ReadCall};
use crate::replica::Key;
use crate::store::ShardStore;

/// How long a read waits for a copy before it also asks the next one. This is longer than the 100 ms after which the failure
/// detector probes a silent node, so a node that hangs becomes a suspect even though the read is served elsewhere.
const HEDGE_AFTER: Duration = Duration::from_millis(150);

impl<S: ShardStore> Gateway<S> {
    /// Reads `key` at any in-sync copy of its shard.
    ///
    /// # Errors
    /// [`RequestError`].
    pub(crate) async fn read_stale(&self, scope: &Scope, key: &Key) -> Result<PointRead, RequestError> {
        let _permit = self.limits.stale_reads.take()?;
        let mut attempts = Attempts::new(scope, &self.server_state);
        let mut shard = scope.view(&*self.map(&attempts).await?)?.shard_of_key(key);
        while !attempts.is_over() {
            let untried = self.copies_to_try(shard, &mut attempts);
            if let Some(read) = self.read_any(untried, shard, key, &attempts).await {
                return read;
            }
            self.check_not_lost(shard, key)?;
            self.wait_for_map(&mut attempts).await;
            self.follow_key(key, &mut shard, &mut attempts)?;
        }
        Err(self.unavailable(shard, Consistency::Stale).into())
    }

    /// Returns the nodes that can serve a stale read of `shard`. The one to try first comes last.
    pub(super) fn copies_to_try(&self, shard: ShardId, attempts: &mut Attempts) -> Vec<NodeAddr> {
        attempts.seen = self.router.cache().version().map(|version| version.revision);
        let in_sync = self.router.in_sync_copies(shard).into_iter();
        let mut nodes: Vec<_> = in_sync.map(|node| NodeAddr { node: node.id, addr: node.addr }).collect();
        nodes.retain(|at| !self.is_suspected(at));
        nodes.sort_by_key(|at| at.node == self.node);
        nodes
    }

    /// Asks one copy after another, and returns the first result. A slow copy may still respond after the next one was asked.
    async fn read_any(
        &self,
        mut untried: Vec<NodeAddr>,
        shard: ShardId,
        key: &Key,
        attempts: &Attempts,
    ) -> Option<Result<PointRead, RequestError>> {
        let mut in_flight = FuturesUnordered::new();
        while let Some(at) = untried.pop() {
            in_flight.push(self.read_copy(at, shard, key, attempts));
            if let Ok(Some(Some(read))) = timeout(HEDGE_AFTER, in_flight.next()).await {
                return Some(read);
            }
        }
        while let Some(result) = in_flight.next().await {
            if result.is_some() {
                return result;
            }
        }
        None
    }

    async fn read_copy(
        &self,
        at: NodeAddr,
        shard: ShardId,
        key: &Key,
        attempts: &Attempts,
    ) -> Option<Result<PointRead, RequestError>> {
        // The call names no epoch, since a released build would hold or refuse it if its own epoch differs.
        let (fence, consistency) = (attempts.scope.fence().cloned(), Consistency::Stale);
        let call = ReadCall { epoch: None, key: key.clone(), fence, consistency };
        let outcome = if at.node == self.node {
            self.read_here(shard, call, attempts.deadline).await
        } else {
            let read = self.peers.read(&at.node, &at.addr, shard, &call, attempts.left_ms());
            let read = self.forward(&at, &[], AbandonOnce::Suspected, read).await?;
            attempts.scope.check(Some(&read)).map(|()| read.unwrap_or(Outcome::Unavailable))
        };
        match outcome {
            Ok(Outcome::Done { epoch, body }) => {
                Some(Ok(PointRead { value: body.value, epoch, served_by: at.node }))
            }
            Ok(_) => None,
            Err(changed) => Some(Err(changed)),
        }
    }
}
