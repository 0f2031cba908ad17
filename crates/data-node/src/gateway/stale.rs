//! Routes *stale* reads, for which the client accepts an outdated value. Any in-sync copy serves one without asking another
//! node, so a stale read needs neither a primary nor a control node.
//!
//! The node that received the read from the client (the *gateway*) prefers its own copy, and then those in its zone. It
//! tries equally near copies in random order, and skips nodes that are down or suspected.

use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use ruvector_cluster_protocol::ids::{NodeId, ShardId};
use ruvector_cluster_protocol::wire::NodeAddr;
use tokio::time::timeout;

use super::damaged_rows::DamageReports;
use super::{AbandonOnce, Attempts, Gateway, PointRead};
use crate::copies::Outcome;
use crate::gateway::fence::Scope;
use crate::gateway::request_error::RequestError;
use crate::peers::read_outcome::ReadOutcome;
use crate::peers::{Consistency, ReadCall};
use crate::replica::Key;
use crate::replica::wire::Write;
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
        scope.check_key(key)?;
        let _permit = self.limits.stale_reads.take(self.tenant_of_keys(scope, std::iter::once(&**key)))?;
        let mut attempts = Attempts::new(scope, &self.server_state);
        let mut shard = scope.view(&*self.map(&attempts).await?)?.shard_of_key(key);
        let mut damage = DamageReports::default();
        while !attempts.is_over() {
            let untried = self.copies_to_try(shard, &mut attempts);
            if let Some(read) = self.read_any(untried, shard, key, &attempts, &mut damage).await? {
                return Ok(read);
            }
            damage.add(shard, self.lost_rows(shard, std::slice::from_ref(key)));
            damage.check_not_lost([shard])?;
            self.wait_for_map(&mut attempts).await;
            self.follow_key(key, &mut shard, &mut attempts)?;
        }
        Err(damage
            .unrepaired(shard)
            .unwrap_or_else(|| self.unavailable(scope, shard, Consistency::Stale))
            .into())
    }

    /// Returns the nodes that can serve a stale read of `shard`. The one to try first comes last.
    pub(super) fn copies_to_try(&self, shard: ShardId, attempts: &mut Attempts) -> Vec<NodeAddr> {
        let map = self.router.cache().load();
        attempts.seen = map.as_ref().map(|map| map.version().revision);
        if self.lease.has_stopped() {
            return Vec::new();
        }
        // An operator may have changed the zone since this node registered.
        let zone = map.as_ref().and_then(|map| map.node(&self.node)?.zone());
        let in_sync = self.router.in_sync_copies_near(shard, zone).into_iter().rev();
        let mut nodes: Vec<_> = in_sync.map(|node| NodeAddr { node: node.id, addr: node.addr }).collect();
        nodes.retain(|at| !self.is_suspected(at));
        let slow = self.lease.slow_peers().named.clone();
        nodes.sort_by_key(|at| (at.node == self.node, !slow.contains(&at.node)));
        nodes
    }

    /// Asks one copy after another, and returns the first result. A slow copy may still respond after the next one was asked.
    async fn read_any(
        &self,
        mut untried: Vec<NodeAddr>,
        shard: ShardId,
        key: &Key,
        attempts: &Attempts,
        damage: &mut DamageReports,
    ) -> Result<Option<PointRead>, RequestError> {
        let mut served = |(served_by, outcome): (NodeId, ReadOutcome<Write>)| match outcome.into_parts() {
            (Outcome::Done { epoch, body }, _) => {
                Some(PointRead { value: body.value, epoch, served_by, stamp: body.position })
            }
            (_, damaged) => {
                damage.add(shard, damaged);
                None
            }
        };
        let mut in_flight = FuturesUnordered::new();
        while let Some(at) = untried.pop() {
            in_flight.push(self.read_copy(at, shard, key, attempts));
            if let Ok(Some(response)) = timeout(HEDGE_AFTER, in_flight.next()).await
                && let Some(read) = served(response?)
            {
                return Ok(Some(read));
            }
        }
        while let Some(response) = in_flight.next().await {
            if let Some(read) = served(response?) {
                return Ok(Some(read));
            }
        }
        Ok(None)
    }

    async fn read_copy(
        &self,
        at: NodeAddr,
        shard: ShardId,
        key: &Key,
        attempts: &Attempts,
    ) -> Result<(NodeId, ReadOutcome<Write>), RequestError> {
        // The call names no epoch, since any in-sync copy may serve it.
        let (fence, consistency) = (attempts.scope.fence().cloned(), Consistency::Stale);
        let authority = self.peers.authority_of(&attempts.scope.caller);
        let call = ReadCall { epoch: None, key: key.clone(), fence, consistency, authority };
        let outcome = if at.node == self.node {
            self.read_here(shard, call, attempts.deadline).await?
        } else {
            let read = self.peers.read(&at.node, &at.addr, shard, &call, attempts.left_ms());
            let read = self.forward(&at, &[], AbandonOnce::Suspected, read).await;
            attempts.scope.check(read.as_ref())?;
            read.and_then(Result::ok).unwrap_or(ReadOutcome::NO_RESPONSE)
        };
        Ok((at.node, outcome))
    }
}
