//! The writes whose attempts the network holds, and delivers after the client has given them up. The delays are long enough for
//! failovers, moves, splits and restarts to happen in between.
//!
//! - A *call* has an id, and is retried. All its attempts are recorded as one operation, so the checkers require that an
//!   acknowledged call took effect once, before it returned.
//! - A *forward* has the origin of a gateway, which this client plays. It is not retried. The checkers require that one which was
//!   given up takes no effect after a later forward.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ruvector_cluster_data_node::unstable::Origin;
use ruvector_cluster_protocol::ids::{Epoch, Incarnation, NodeId, Position};
use ruvector_cluster_protocol::map::MapCache;
use ruvector_cluster_protocol::write_id::WriteId;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{Client, Target};
use crate::data::keys::PlacedKey;
use crate::data::message::{Act, Reply, Sender};
use crate::data::record::{Record, Recorded, WriteOutcome};
use crate::net::{CallError, Repeatable};

const MAX_ATTEMPTS: u32 = 5;
/// How many first attempts are held, and how many of the others, in thousandths.
const HELD_PER_MILLE: (u32, u32) = (600, 200);
/// The longest delays of held attempts, in milliseconds. One of them is chosen for each. Without a delay, only the reply is lost.
const DELAYS_MS: [u64; 4] = [0, 300, 3_000, 20_000];
/// The longest waits before the next attempt, in milliseconds.
const WAITS_MS: [u64; 3] = [20, 200, 2_000];
/// Added to a client's number, to tell its forwards from its calls.
const GATEWAY: u64 = 1 << 32;

/// A client's state for these writes.
#[derive(Default)]
pub(super) struct LateWrites {
    sequence: u64,
    given_up: u64,
    /// The attempts that the network holds. They end with the client, so that none reaches into a later history.
    held: JoinSet<()>,
}

/// The node to which a call has sent its attempts of each epoch. A repeat's reply doesn't say who made the write.
#[derive(Clone, Default)]
struct Primaries(Arc<Mutex<BTreeMap<Epoch, NodeId>>>);

impl Primaries {
    /// Routes an attempt to the primary in `map`.
    fn route(&self, map: &MapCache, key: &PlacedKey) -> Option<Target> {
        let map = map.get()?;
        let shard = map.shard_of_key(&key.key);
        let row = map.shard(shard)?;
        let node = row.primary()?.id.clone();
        let addr = map.node(&node)?.addr()?.to_owned();
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(row.epoch, node.clone());
        Some(Target { node, addr, shard, epoch: Some(row.epoch) })
    }

    /// Returns the outcome of an attempt that ends its call.
    fn outcome(&self, reply: &Result<Reply, CallError>) -> Option<WriteOutcome> {
        match *reply {
            Ok(Reply::Written(position) | Reply::Repeated { position, .. }) => {
                let by = self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&position.epoch).cloned();
                let by = by.expect("a write has the epoch of one of its attempts");
                Some(WriteOutcome::Acknowledged { by, position })
            }
            Ok(Reply::ConditionFailed(_)) => Some(WriteOutcome::ConditionFailed),
            Ok(_) | Err(_) => None,
        }
    }
}

impl Client {
    /// Makes a call or a forward that puts `value`, and records it.
    pub(super) async fn put_with_late_attempts(
        &mut self,
        key: &PlacedKey,
        value: String,
        if_stamp: Option<Position>,
    ) {
        let act = match if_stamp {
            Some(stamp) => Act::PutIf(value.clone(), stamp),
            None => Act::Put(value.clone()),
        };
        let call = self.parts.recorder.call();
        let mut writer = u64::from(self.number);
        let outcome = if self.rng.per_mille(500) {
            self.call_with_retries(key, act, writer).await
        } else {
            writer += GATEWAY;
            self.forward(key, act, writer).await
        };
        let act = Recorded::Write { value: Some(value), outcome };
        let returned = self.parts.recorder.call();
        let record = Record {
            client: self.number,
            call,
            returned,
            key: key.clone(),
            if_stamp,
            writer: Some(writer),
            act,
        };
        self.parts.recorder.add(record);
    }

    async fn call_with_retries(&mut self, key: &PlacedKey, act: Act, writer: u64) -> WriteOutcome {
        self.late.sequence += 1;
        let primaries = Primaries::default();
        let mut outcome = WriteOutcome::NotDone;
        for attempt in 1..=MAX_ATTEMPTS {
            let sender = Sender { id: Some(WriteId::new(writer, self.late.sequence, attempt)), origin: None };
            if self.rng.per_mille(if attempt == 1 { HELD_PER_MILLE.0 } else { HELD_PER_MILLE.1 }) {
                // The node that gets a late attempt routes it by the map of that time.
                let primaries = primaries.clone();
                let map = self.map.clone();
                let routed = key.clone();
                self.hold(key, act.clone(), sender, move || primaries.route(&map, &routed));
                outcome = WriteOutcome::Unknown;
            } else if let Some(reply) = self.attempt(key, &act, sender, &primaries).await {
                if let Some(outcome) = primaries.outcome(&reply) {
                    return outcome;
                }
                if matches!(reply, Ok(Reply::Unknown) | Err(CallError::Broken)) {
                    outcome = WriteOutcome::Unknown;
                }
            }
            sleep(self.random_time(&WAITS_MS)).await;
            self.refresh().await;
        }
        outcome
    }

    /// Sends an attempt, after a marker if it needs one. Returns `None` if it was not sent.
    async fn attempt(
        &mut self,
        key: &PlacedKey,
        act: &Act,
        sender: Sender,
        primaries: &Primaries,
    ) -> Option<Result<Reply, CallError>> {
        let target = primaries.route(&self.map, key)?;
        if matches!(act, Act::PutIf(..)) && sender.id?.attempt > 1 {
            let marker = Act::Mark(self.map.get()?.cut_count(target.shard));
            let reply = self.request_from(key, marker, &target, sender).await;
            if !matches!(reply, Ok(Reply::Marked)) {
                return None;
            }
        }
        Some(self.request_from(key, act.clone(), &target, sender).await)
    }

    async fn forward(&mut self, key: &PlacedKey, act: Act, gateway: u64) -> WriteOutcome {
        let primaries = Primaries::default();
        let Some(target) = primaries.route(&self.map, key) else {
            self.refresh().await;
            return WriteOutcome::NotDone;
        };
        let origin = Origin { gateway, generation: (Incarnation(1), self.late.given_up) };
        let sender = Sender { id: None, origin: Some(origin) };
        let reply = if self.rng.per_mille(HELD_PER_MILLE.1) {
            self.hold(key, act, sender, move || Some(target));
            Err(CallError::Broken)
        } else {
            self.request_from(key, act, &target, sender).await
        };
        if let Some(outcome) = primaries.outcome(&reply) {
            return outcome;
        }
        self.refresh().await;
        if matches!(reply, Ok(Reply::Refused { .. }) | Err(CallError::Refused)) {
            return WriteOutcome::NotDone;
        }
        self.late.given_up += 1;
        WriteOutcome::Unknown
    }

    /// Delivers a request after a random delay, to the target that `route` returns then.
    fn hold(
        &mut self,
        key: &PlacedKey,
        act: Act,
        sender: Sender,
        route: impl FnOnce() -> Option<Target> + Send + 'static,
    ) {
        let delay = self.random_time(&DELAYS_MS);
        let net = self.parts.net.clone();
        let host = self.host.clone();
        let key = key.clone();
        while self.late.held.try_join_next().is_some() {}
        self.late.held.spawn(async move {
            sleep(delay).await;
            let Some(target) = route() else { return };
            let message = target.message(&key, act, sender);
            // Nobody waits for the reply.
            drop(net.ask_data(&host, &target.addr, Repeatable::No, message).await);
        });
    }

    /// Returns a time up to one of `limits_ms`.
    fn random_time(&self, limits_ms: &[u64]) -> Duration {
        let limit_ms = self.rng.pick(limits_ms).copied().unwrap_or(0);
        Duration::from_millis(self.rng.between(0, limit_ms))
    }
}
