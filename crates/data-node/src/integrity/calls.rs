//! Sends and handles the calls for repairs and scrubs (crates/data-node/PROTOCOL.md, "Damaged rows").

use ruvector_cluster_protocol::ids::{Position, ShardId};
use ruvector_cluster_protocol::wire::NodeAddr;
use serde::{Deserialize, Serialize};

use super::Integrity;
use crate::peers::Timeouts;
use crate::replica::Key;
use crate::replica::digest::Digest;
use crate::replica::fork::Fork;
use crate::replica::wire::{Answer, Write};
use crate::storage::journaled::Versions;
use crate::store::ShardStore;
use crate::store::content::{Stage, Version};

/// The same as for replication messages.
const TIMEOUTS: Timeouts = Timeouts { idle_ms: 3_000, total_ms: 60_000 };

/// `POST /peer/v1/shards/{id}/rows`.
#[derive(Serialize, Deserialize)]
pub(crate) struct RowsCall {
    keys: Vec<Key>,
}

/// The rows of the first keys of a [`RowsCall`], in order.
#[derive(Serialize, Deserialize)]
pub(crate) struct Rows {
    /// The copy's last position before the read.
    pub(super) at: Position,
    /// The number of cuts that it had made after the read.
    pub(super) cuts: usize,
    pub(super) rows: Vec<Write>,
    /// Its disk has failed to read some rows, which it may still supply later.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_read_errors: bool,
}

/// `POST /peer/v1/shards/{id}/missing`.
#[derive(Serialize, Deserialize)]
pub(crate) struct MissingCall {
    after: Option<Key>,
}

/// The first damaged and lost rows after the key of a [`MissingCall`], in order. The list is empty at the end.
#[derive(Serialize, Deserialize)]
pub(crate) struct Missing {
    /// The number of cuts that the copy has made.
    pub(super) cuts: usize,
    pub(super) rows: Vec<Version>,
    /// The forks of the copy's log. 0.1.17 sends none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) forks: Vec<Fork>,
}

/// `POST /peer/v1/shards/{id}/supply`.
#[derive(Serialize, Deserialize)]
pub(crate) struct SupplyCall {
    rows: Vec<Write>,
}

/// `POST /peer/v1/shards/{id}/versions`.
#[derive(Serialize, Deserialize)]
pub(crate) struct VersionsCall {
    after: Option<Key>,
    upto: Option<Key>,
    /// The digest of the caller's versions in that range.
    digest: Digest,
}

/// The response to a [`VersionsCall`].
#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Compared {
    Same,
    Differs(Versions),
}

fn digest_of(versions: &Versions) -> Digest {
    let of = |Version { key, position, checksum }: Version| {
        Digest::of_write(&Write {
            position,
            key,
            value: checksum.map(|sum| sum.to_le_bytes().to_vec().into()),
        })
    };
    Digest::of_entries(versions.rows.iter().cloned().map(of))
}

impl<S: ShardStore> Integrity<S> {
    /// Returns `None` if this node has no full copy.
    pub(crate) async fn answer_rows(&self, shard: ShardId, call: RowsCall) -> Option<Rows> {
        let store = self.copies.store(shard)?;
        let (at, rows) = store.run(move |kept| kept.read_for_repair(&call.keys)).await??;
        let cuts = store.inner().inspect(|content| content.cuts.len())?;
        Some(Rows { at, cuts, rows, has_read_errors: store.inner().may_have_unreadable_rows() })
    }

    /// Returns `None` if this node has no full copy.
    pub(crate) fn answer_missing(&self, shard: ShardId, call: &MissingCall) -> Option<Missing> {
        let store = self.copies.store(shard)?;
        let (cuts, rows) = store.inner().missing_rows(call.after.as_ref())?;
        Some(Missing { cuts, rows, forks: store.inner().current_forks() })
    }

    /// Durably stores the rows that the copy lacks. Returns the number of cuts that it has made by then, or `None` if it fails.
    pub(crate) async fn answer_supply(&self, shard: ShardId, call: SupplyCall) -> Option<usize> {
        let store = self.copies.store(shard)?;
        store.run(|kept| kept.restore(call.rows)).await?.ok()?;
        self.copies.maintain_soon(shard);
        store.inner().inspect(|content| content.cuts.len())
    }

    /// Returns `None` if the node does not respond, or has no full copy.
    pub(super) async fn missing_at(
        &self,
        at: &NodeAddr,
        shard: ShardId,
        after: Option<Key>,
    ) -> Option<Missing> {
        let path = format!("shards/{shard}/missing");
        self.peers.post(&at.node, &at.addr, &path, &MissingCall { after }, TIMEOUTS).await.ok()?
    }

    /// Returns whether the rows are durable at `to`. After more than `cut_count` cuts, some may belong to another shard instead.
    pub(super) async fn send_rows(
        &self,
        to: &NodeAddr,
        shard: ShardId,
        rows: Vec<Write>,
        cut_count: usize,
    ) -> bool {
        let path = format!("shards/{shard}/supply");
        let stored =
            self.peers.post::<Option<usize>>(&to.node, &to.addr, &path, &SupplyCall { rows }, TIMEOUTS).await;
        matches!(stored, Ok(Some(cuts)) if cuts <= cut_count)
    }

    /// Returns `None` if this node has no full copy.
    pub(crate) async fn answer_versions(&self, shard: ShardId, call: VersionsCall) -> Option<Compared> {
        let store = self.copies.store(shard)?;
        let compared = store.run(move |kept| {
            let own = kept.versions(call.after.as_ref(), call.upto.as_ref())?;
            let is_same = own.upto == call.upto && digest_of(&own) == call.digest;
            Some(if is_same { Compared::Same } else { Compared::Differs(own) })
        });
        compared.await?
    }

    /// Holds back a chunk that has a placeholder for a row that an in-sync copy may still have, since a move may delete that copy
    /// next.
    pub(crate) fn screen(&self, shard: ShardId, answer: Answer) -> Answer {
        let Answer::Chunk { epoch, chunk, .. } = &answer else { return answer };
        let stage = |key: &Key| self.copies.store(shard)?.inner().inspect(|content| content.stage(key))?;
        let mut placeholders = chunk.writes.iter().filter(|write| write.is_placeholder()).peekable();
        if placeholders.peek().is_none() {
            return answer;
        }
        // A replica that is out of sync may have the row, so its fill must not wait. If there is none, the row waits for read
        // errors to pass. The target of a move would know nothing of those, and take it for lost.
        let needed = match self.members(shard) {
            Some(members) if members.is_complete => Stage::Lost,
            Some(_) | None => Stage::Waiting,
        };
        if placeholders.all(|write| stage(&write.key) >= Some(needed)) {
            return answer;
        }
        self.copies.node_store().repairs.alarm.notify_one();
        Answer::NotYet { epoch: *epoch }
    }

    /// Fetches the first of the `wanted` rows from another copy.
    pub(super) async fn fetch(&self, from: &NodeAddr, shard: ShardId, wanted: &[Version]) -> Option<Rows> {
        let call = RowsCall { keys: wanted.iter().map(|row| row.key.clone()).collect() };
        match self.peers.post(&from.node, &from.addr, &format!("shards/{shard}/rows"), &call, TIMEOUTS).await
        {
            Ok(rows) => rows,
            Err(error) => {
                tracing::debug!(%shard, from = %from.node, %error, "cannot fetch rows for a repair");
                None
            }
        }
    }

    /// Returns another copy's versions of the range of `own`, which starts after `after`.
    pub(super) async fn versions_at(
        &self,
        at: &NodeAddr,
        shard: ShardId,
        after: Option<Key>,
        own: &Versions,
    ) -> Option<Versions> {
        let call = VersionsCall { after, upto: own.upto.clone(), digest: digest_of(own) };
        let path = format!("shards/{shard}/versions");
        match self.peers.post::<Option<Compared>>(&at.node, &at.addr, &path, &call, TIMEOUTS).await.ok()?? {
            Compared::Same => Some(own.clone()),
            Compared::Differs(theirs) => Some(theirs),
        }
    }
}
