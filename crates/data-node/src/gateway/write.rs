//! Routes a client's writes and deletes to the primaries of their shards. A batch is split by shard, and all its parts share one
//! deadline.
//!
//! A write that is in flight at the deadline gets a bounded grace period. The primary may be about to refuse the write, and a
//! refusal tells the client that the write had no effect. Abandoning the write at the deadline would leave its outcome unknown.
//!
//! A write is not sent to a primary that the failure detector suspects, since its outcome would probably be unknown. The write
//! waits until the map names another primary or the suspicion clears, and fails without effect at the deadline.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{self, StreamExt};
use http::StatusCode;
use ruvector_cluster_protocol::ids::{Epoch, NodeId, Position, ShardId};
use ruvector_cluster_protocol::map::{CollectionView, CompactMap};
use tokio::time::{Instant, timeout_at};

use super::{AbandonOnce, Attempts, Gateway, MAX_VALUE_BYTES, SHARDS_AT_A_TIME, Target, markers};
use crate::copies::Outcome;
use crate::gateway::fence::Scope;
use crate::gateway::give_ups::InFlight;
use crate::gateway::request_error::{BatchError, GatewayError, RequestError};
use crate::peers::peer_error::PeerError;
use crate::peers::{Consistency, WriteCall, WriteOutcomes};
use crate::replica::Key;
use crate::replica::input::ClientWrite;
use crate::store::ShardStore;
use crate::store::content::Stage;

/// The maximum number of one request's writes in flight to one shard.
const WRITES_AT_A_TIME: usize = 256;
/// The same limit in bytes of keys and values, exceeded by at most one write. It keeps a call to a primary far below the maximum
/// body size.
const WRITE_BYTES_AT_A_TIME: usize = 2 << 20;
/// The grace period for a write in flight at the deadline, in milliseconds. A primary that can't start a write refuses it
/// after 2 s.
const SETTLE_MS: u64 = 2_500;
/// How many characters of a key an error shows.
const SHOWN_CHARS: usize = 64;

/// A primary that rejected writes because of its background work.
#[derive(Clone)]
struct Throttling(NodeId);

/// The result of writes that have all succeeded.
#[derive(Default)]
pub(crate) struct Written {
    /// The epoch of the last write, if all belong to one shard.
    pub(crate) epoch: Option<Epoch>,
    /// The keys that were left alone, because their condition failed.
    pub(crate) skipped: Vec<Key>,
}

impl<S: ShardStore> Gateway<S> {
    /// Writes each point, or deletes it if it has no value. Returns once all writes are durable on every in-sync copy.
    ///
    /// # Errors
    /// [`BatchError`].
    pub(crate) async fn write(
        &self,
        scope: &Scope,
        points: Vec<ClientWrite>,
        epoch: Option<Epoch>,
    ) -> Result<Written, BatchError> {
        let attempts = Attempts::new(scope, &self.server_state);
        let points = if scope.write_id.is_some() { last_of_each_key(points) } else { points };
        let count = points.len();
        let refused = |error: RequestError| {
            BatchError::new(error, points.iter().map(|write| write.key.clone()).collect(), Vec::new())
        };
        points.iter().try_for_each(|write| scope.check_key(&write.key)).map_err(refused)?;
        let tenant = self.tenant_of_keys(scope, points.iter().map(|write| &*write.key));
        let _permit = self.limits.writes.take(tenant).map_err(refused)?;
        let _keys = self.limits.keys.take_for(tenant, points.len()).map_err(refused)?;
        let _reserved =
            bytes_of(&points).and_then(|bytes| self.limits.budgets.write(tenant, bytes)).map_err(refused)?;
        if points.is_empty() {
            return Ok(Written::default());
        }
        let by_shard = {
            let map = self.map(&attempts).await.map_err(refused)?;
            by_shard(&map, scope.view(&map).map_err(refused)?, points)
        };
        self.write_shards(by_shard, epoch, attempts).await.map_err(|mut failed| {
            if let RequestError::Fenced { is_partial, .. } = &mut failed.error {
                *is_partial = failed.not_written.len() < count;
            }
            failed
        })
    }

    /// The future is boxed because this is recursive: a shard's writes are routed again if the shard splits.
    pub(super) fn write_shards(
        &self,
        by_shard: ByShard,
        epoch: Option<Epoch>,
        attempts: Attempts,
    ) -> BoxFuture<'_, Result<Written, BatchError>> {
        Box::pin(async move {
            let is_one_shard = by_shard.len() == 1;
            let each = by_shard
                .into_iter()
                .map(|(shard, writes)| self.write_shard(shard, writes, epoch, attempts.clone()));
            let results: Vec<_> = stream::iter(each).buffer_unordered(SHARDS_AT_A_TIME).collect().await;
            let (mut all, mut errors) = (Written::default(), Vec::new());
            for result in results {
                match result {
                    Ok(Written { epoch, skipped }) => {
                        all.epoch = epoch.filter(|_| is_one_shard);
                        all.skipped.extend(skipped);
                    }
                    Err(error) => errors.push(error),
                }
            }
            errors.into_iter().reduce(BatchError::merge).map_or(Ok(all), Err)
        })
    }

    /// Executes writes that another node forwarded. Rejects oversized values again, since the sender may have another limit.
    pub(crate) async fn write_here(
        &self,
        shard: ShardId,
        WriteCall { epoch, writes, fence, .. }: WriteCall,
    ) -> Result<WriteOutcomes, RequestError> {
        if writes.iter().any(|write| write.size_bytes() > MAX_VALUE_BYTES) {
            return Ok(vec![Outcome::Unavailable; writes.len()]);
        }
        self.collections().fenced_for(&[shard], fence.as_ref(), || self.submit(shard, epoch, writes)).await
    }

    /// Passes writes to this node's copy.
    ///
    /// A repair keeps a row's stamp, so the stamp doesn't show whether the row is still lost. If it isn't, the write that should
    /// replace it expects a stamp that no row has. The copy then decides as usual whether it may report the failed condition.
    async fn submit(
        &self,
        shard: ShardId,
        epoch: Option<Epoch>,
        mut writes: Vec<ClientWrite>,
    ) -> WriteOutcomes {
        for write in writes.iter_mut().filter(|write| write.if_missing && write.if_stamp.is_some()) {
            let stage = self
                .copies
                .store(shard)
                .and_then(|store| store.inner().inspect(|content| content.stage(&write.key)));
            if stage.flatten() != Some(Stage::Lost) {
                write.if_stamp = Some(Position::default());
            }
        }
        self.copies.submit_writes(shard, epoch, writes).await
    }

    /// Whether this node's copy of `shard` makes `writes` wait. Deletes never do.
    pub(crate) fn throttles(&self, shard: ShardId, writes: &[ClientWrite]) -> bool {
        let throttles = || self.copies.store(shard)?.inner().with_database(S::throttles_writes);
        writes.iter().any(|write| write.value.is_some()) && throttles() == Some(true)
    }

    /// Takes the `pending` writes and routes them again, if their shard has split since it had `cut_count` cuts. Fails if the
    /// collection has lost the request's name.
    fn reroute(
        &self,
        scope: &Scope,
        (shard, cut_count): (ShardId, usize),
        pending: &mut Vec<ClientWrite>,
    ) -> Result<Option<ByShard>, RequestError> {
        let Some(map) = self.router.cache().load() else { return Ok(None) };
        let collection = scope.view(&map)?;
        if map.cut_count(shard) == cut_count {
            return Ok(None);
        }
        let writes = std::mem::take(pending);
        if writes.iter().any(|write| write.marker_cuts.is_some()) {
            return Ok(Some(markers::for_shards(&map, map.parts_of(shard, cut_count))));
        }
        Ok(Some(by_shard(&map, collection, writes)))
    }

    async fn write_shard(
        &self,
        (shard, cut_count): (ShardId, usize),
        mut pending: Vec<ClientWrite>,
        epoch: Option<Epoch>,
        mut attempts: Attempts,
    ) -> Result<Written, BatchError> {
        let (mut written, mut unknown, mut throttling) = (Written::default(), Vec::new(), None);
        let error = loop {
            if pending.is_empty() {
                return Ok(written);
            }
            match self.reroute(&attempts.scope, (shard, cut_count), &mut pending) {
                Ok(Some(parts)) => {
                    let mut rest =
                        self.write_shards(parts, None, Attempts { hint: None, ..attempts }).await?;
                    rest.skipped.append(&mut written.skipped);
                    return Ok(rest);
                }
                Ok(None) => {}
                Err(changed) => break changed,
            }
            if attempts.is_over() {
                break self.timed_out(&attempts.scope, shard, throttling).into();
            }
            let target = match self.target(shard, &mut attempts, epoch) {
                Ok(target) => target,
                Err(error) => break error.into(),
            };
            let is_suspected = |target: &&Target| self.is_suspected(&target.at);
            if let Some(suspect) = target.as_ref().filter(is_suspected) {
                tokio::select! {
                    biased;
                    () = self.wait_for_map(&mut attempts) => {}
                    () = self.until_cleared(&suspect.at) => {}
                }
                continue;
            }
            let later = pending.split_off(count_at_a_time(&pending));
            let tried = self.try_writes(shard, &pending, &attempts, target.as_ref()).await;
            let outcomes = match tried {
                Ok(outcomes) => outcomes,
                Err(refusal @ RequestError::TokenRefused) => {
                    pending.extend(later);
                    break refusal;
                }
                Err(changed) => {
                    // The primary may have refused the name after it had executed the writes.
                    unknown.extend(std::mem::replace(&mut pending, later).into_iter().map(|write| write.key));
                    break changed;
                }
            };
            throttling = outcomes.as_ref().err().cloned();
            let outcomes = outcomes.unwrap_or_else(|_| vec![Outcome::Unavailable; pending.len()]);
            let refused = sort_out(outcomes, &mut pending, &mut unknown, &mut written);
            pending.extend(later);
            if !unknown.is_empty() {
                break GatewayError::Unknown.into();
            }
            if let Some(refused) = refused {
                if let Some(error) = self.final_refusal(shard, &refused, &attempts) {
                    break error;
                }
                attempts.hint = target.and_then(|target| target.after(&refused));
                self.wait_for_map(&mut attempts).await;
            } else {
                attempts.has_failed = false;
            }
        };
        Err(self.batch_error(shard, error, pending, unknown).await)
    }

    /// Returns the request's error if another attempt would be refused too.
    fn final_refusal(
        &self,
        shard: ShardId,
        refused: &Outcome<Position>,
        attempts: &Attempts,
    ) -> Option<RequestError> {
        match *refused {
            Outcome::Fenced { next_sequence } => {
                Some(RequestError::Fenced { next_sequence, is_partial: false })
            }
            Outcome::Unavailable => {
                Some(GatewayError::Unavailable(self.lasting_shortfall(shard, attempts)?).into())
            }
            Outcome::Done { .. }
            | Outcome::StaleEpoch { .. }
            | Outcome::NotPrimary { .. }
            | Outcome::Unknown => None,
        }
    }

    async fn batch_error(
        &self,
        shard: ShardId,
        error: RequestError,
        not_written: Vec<ClientWrite>,
        unknown: Vec<Key>,
    ) -> BatchError {
        let is_unknown = error == GatewayError::Unknown.into();
        let why_unknown = if is_unknown { self.recent_shortfall(shard).await } else { None };
        let not_written = not_written.into_iter().map(|write| write.key).collect();
        BatchError { why_unknown: why_unknown.map(Box::from), ..BatchError::new(error, not_written, unknown) }
    }

    fn timed_out(&self, scope: &Scope, shard: ShardId, throttling: Option<Throttling>) -> GatewayError {
        match throttling {
            Some(Throttling(node)) => GatewayError::Unavailable(format!(
                "{node}, the primary of shard {shard}, is overloaded and throttled the writes"
            )),
            None => self.unavailable(scope, shard, Consistency::Linearizable),
        }
    }

    /// Sends writes to the target once. Without a response, each outcome is `Unavailable` or `Unknown`, depending on the failure.
    /// Fails if the target refuses the request's name or token, or doesn't know the writes' condition.
    async fn try_writes(
        &self,
        shard: ShardId,
        writes: &[ClientWrite],
        attempts: &Attempts,
        target: Option<&Target>,
    ) -> Result<Result<WriteOutcomes, Throttling>, RequestError> {
        let Some(target) = target else { return Ok(Ok(vec![Outcome::Unavailable; writes.len()])) };
        let in_flight =
            self.give_ups.start(shard, target.epoch, attempts.map_epoch, self.lease.incarnation());
        let result = self.send_writes(shard, writes, attempts, target, &in_flight).await;
        if !matches!(&result, Ok(Ok(outcomes)) if outcomes.contains(&Outcome::Unknown)) {
            in_flight.finish();
        }
        result
    }

    async fn send_writes(
        &self,
        shard: ShardId,
        writes: &[ClientWrite],
        attempts: &Attempts,
        target: &Target,
        in_flight: &InFlight<'_>,
    ) -> Result<Result<WriteOutcomes, Throttling>, RequestError> {
        let none_done = || Ok(vec![Outcome::Unavailable; writes.len()]);
        let all_unknown = || Ok(vec![Outcome::Unknown; writes.len()]);
        let epoch = in_flight.epoch;
        let identify = |write: &ClientWrite| ClientWrite {
            id: attempts.scope.write_id,
            origin: Some(in_flight.origin),
            is_selected: attempts.scope.selects_rows,
            ..write.clone()
        };
        let identified: Vec<ClientWrite> = writes.iter().map(identify).collect();
        let (timeout_ms, fence) = (attempts.left_ms() + SETTLE_MS, attempts.scope.fence());
        if target.at.node == self.node {
            if self.throttles(shard, writes) {
                return Ok(Err(Throttling(self.node.clone())));
            }
            let write = || self.submit(shard, Some(epoch), identified);
            let until = Instant::now() + Duration::from_millis(timeout_ms);
            let written = timeout_at(until, self.collections().fenced(fence, write)).await;
            return written.map_or_else(|_| Ok(all_unknown()), |written| written.map(Ok));
        }
        let (layout, fence) = (self.peers.layout_hash(), fence.cloned());
        let kind = self.collections().kind.clone();
        let authority = self.peers.authority_of(&attempts.scope.caller);
        let call = WriteCall { layout, kind, epoch: Some(epoch), writes: identified, fence, authority };
        let written = self.peers.write(&target.at.node, &target.at.addr, shard, &call, timeout_ms);
        let response = self.forward(&target.at, &[(shard, call.epoch)], AbandonOnce::Down, written).await;
        attempts.scope.check(response.as_ref())?;
        Ok(match response {
            Some(Ok(outcomes)) if outcomes.len() == writes.len() => Ok(outcomes),
            // A primary of 0.1.17 fences no attempts, so it has no use for a marker.
            Some(Ok(_)) if call.is_marker() => Ok(vec![Outcome::Done { epoch, body: Position::default() }]),
            Some(Err(PeerError::Status(StatusCode::TOO_MANY_REQUESTS))) => {
                Err(Throttling(target.at.node.clone()))
            }
            Some(Err(PeerError::NotReached(_))) => none_done(),
            Some(Err(PeerError::Status(status))) if is_refusal(status) => none_done(),
            None | Some(Ok(_) | Err(PeerError::NoAnswer(_) | PeerError::Status(_))) => all_unknown(),
        })
    }
}

/// Writes by their shard and its number of cuts.
pub(super) type ByShard = BTreeMap<(ShardId, usize), Vec<ClientWrite>>;

fn by_shard(map: &CompactMap, collection: CollectionView<'_>, writes: Vec<ClientWrite>) -> ByShard {
    let mut by_shard = ByShard::new();
    for write in writes {
        let shard = collection.shard_of_key(&write.key);
        by_shard.entry((shard, map.cut_count(shard))).or_default().push(write);
    }
    by_shard
}

/// Drops each write that a later one of its key replaces. Under one id, the later write would count as a repeat.
fn last_of_each_key(mut writes: Vec<ClientWrite>) -> Vec<ClientWrite> {
    if writes.len() > 1 {
        let mut seen = HashSet::with_capacity(writes.len());
        writes.reverse();
        writes.retain(|write| seen.insert(write.key.clone()));
        writes.reverse();
    }
    writes
}

/// Leaves only the refused writes in `pending`, and returns the last refusal. Adds those that are done to `written`.
fn sort_out(
    outcomes: WriteOutcomes,
    pending: &mut Vec<ClientWrite>,
    unknown: &mut Vec<Key>,
    written: &mut Written,
) -> Option<Outcome<Position>> {
    let mut refused = None;
    for (write, outcome) in std::mem::take(pending).into_iter().zip(outcomes) {
        match outcome {
            Outcome::Done { epoch, body: position } => {
                written.epoch = written.epoch.max(Some(epoch));
                written.skipped.extend((position == Position::default()).then_some(write.key));
            }
            Outcome::Unknown => unknown.push(write.key),
            outcome => {
                pending.push(write);
                refused = Some(outcome);
            }
        }
    }
    refused
}

/// Returns how many of the first `writes` to send in one batch: at least one, since `writes` is not empty.
fn count_at_a_time(writes: &[ClientWrite]) -> usize {
    let mut bytes = 0;
    let fits = |write: &&ClientWrite| {
        let fits = bytes < WRITE_BYTES_AT_A_TIME;
        bytes += write.size_bytes();
        fits
    };
    writes.iter().take(WRITES_AT_A_TIME).take_while(fits).count()
}

/// Returns the total size of keys and values, or an error if one value is too large.
fn bytes_of(points: &[ClientWrite]) -> Result<usize, RequestError> {
    let mut all = 0;
    for write in points {
        let (key, bytes) = (&write.key, write.size_bytes());
        if bytes > MAX_VALUE_BYTES {
            let what = format!("the value of {:?}", key.chars().take(SHOWN_CHARS).collect::<String>());
            return Err(RequestError::TooLarge { what, bytes: bytes as u64, limit_bytes: MAX_VALUE_BYTES });
        }
        all += bytes;
    }
    Ok(all)
}

/// Whether the status proves that the request had no effect. A node checks permissions and limits before anything else.
fn is_refusal(status: StatusCode) -> bool {
    matches!(status.as_u16(), 401 | 403 | 413)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::Value;

    #[test]
    fn last_write_of_a_key_replaces_the_earlier_ones() {
        let write = |key: &str, value: &'static str| ClientWrite::new(key.into(), Some(value.into()));
        let writes = vec![write("a", "old"), write("a", "new"), write("b", "only")];
        assert_eq!(last_of_each_key(writes), [write("a", "new"), write("b", "only")]);
    }

    /// A batch of large values must not exceed the receiver's body limit.
    #[test]
    fn batches_are_limited_by_count_and_bytes() {
        let writes = |count: usize, bytes: usize| {
            let value = Some(Value::from(vec![0; bytes]));
            vec![ClientWrite::new("a".into(), value); count]
        };
        assert_eq!(count_at_a_time(&writes(1_000, 8)), WRITES_AT_A_TIME);
        assert_eq!(count_at_a_time(&writes(12, 1 << 20)), 2);
        assert_eq!(count_at_a_time(&writes(12, MAX_VALUE_BYTES - 1)), 1);
    }
}
