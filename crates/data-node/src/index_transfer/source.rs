//! Sends the index files of this node's copies to other nodes.
//!
//! An *offer* keeps one file open. So a transfer finishes even if the database saves a newer index meanwhile, as it does under
//! writes, or if the copy is deleted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ruvector_cluster_protocol::clock::{Clock as _, SystemClock};
use ruvector_cluster_protocol::ids::ShardId;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use super::{IndexTransfers, PART_TIMEOUTS, Store, lock};
use crate::replica::Value;
use crate::storage::journaled::Kept;
use crate::storage::journaled::index_files::Exported;
use crate::store::ShardStore;
use crate::store::index;

/// The same as for a chunk of rows.
pub(super) const MAX_PART_BYTES: u64 = 1 << 20;
/// Bounds the open files.
const MAX_OFFERS: usize = 64;
/// An offer ends once it was not used for this long.
const IDLE_MS: u64 = 2 * PART_TIMEOUTS.total_ms;
/// Replaces that after its last part, which the target may have to request again.
const FINISHED_MS: u64 = 2 * PART_TIMEOUTS.idle_ms;

/// The response to `POST /peer/v1/shards/{id}/index`.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Offer {
    pub(super) id: u64,
    pub(super) bytes: u64,
}

/// `POST /peer/v1/shards/{id}/index-part`.
#[derive(Serialize, Deserialize)]
pub(crate) struct PartCall {
    pub(super) offer: u64,
    pub(super) offset: u64,
    pub(super) max_bytes: u64,
}

/// The response to a [`PartCall`].
#[derive(Serialize, Deserialize)]
pub(crate) struct Part {
    /// `None` if the offer has ended, or the file can't be read.
    #[serde(with = "crate::replica::encoding")]
    pub(super) bytes: Option<Value>,
}

#[derive(Default)]
pub(super) struct Offers {
    last_id: u64,
    /// Each file, and when its offer ends.
    open: BTreeMap<(ShardId, u64), (Arc<Exported>, u64)>,
}

impl Offers {
    fn add(&mut self, shard: ShardId, file: Exported, now_ms: u64) -> Option<Offer> {
        (self.open.len() < MAX_OFFERS).then(|| {
            self.last_id += 1;
            let offer = Offer { id: self.last_id, bytes: file.bytes };
            self.open.insert((shard, offer.id), (Arc::new(file), now_ms + IDLE_MS));
            offer
        })
    }

    /// Returns the file for a read up to `end`.
    fn file(&mut self, key: (ShardId, u64), end: u64, now_ms: u64) -> Option<Arc<Exported>> {
        let (file, until_ms) = self.open.get_mut(&key)?;
        *until_ms = now_ms + if end < file.bytes { IDLE_MS } else { FINISHED_MS };
        Some(file.clone())
    }
}

impl<S: ShardStore> IndexTransfers<S> {
    /// Returns the size of each index that a new copy would fetch.
    pub(crate) fn sizes(&self) -> Vec<(ShardId, u64)> {
        let size = |(shard, store): (ShardId, Arc<Store<S>>)| {
            let bytes = store
                .inner()
                .with_database(|database| index::optional(database).map_or(0, |index| index.file_bytes()))?;
            (bytes > 0).then_some((shard, bytes))
        };
        self.copies.stores().into_iter().filter_map(size).collect()
    }

    /// Returns `None` if this node has no index of the shard to send.
    pub(crate) async fn answer_index(&self, shard: ShardId) -> Option<Offer> {
        let file = self.copies.store(shard)?.run(Kept::export_index).await??;
        lock(&self.offers).add(shard, file, SystemClock.boot_ms())
    }

    pub(crate) async fn answer_part(&self, shard: ShardId, call: PartCall) -> Part {
        let max_bytes = call.max_bytes.min(MAX_PART_BYTES);
        let end = call.offset.saturating_add(max_bytes);
        let file = lock(&self.offers).file((shard, call.offer), end, SystemClock.boot_ms());
        let read = spawn_blocking(move || file?.read(call.offset, max_bytes).ok());
        Part { bytes: read.await.ok().flatten().map(Value::from) }
    }

    pub(super) async fn expire_offers(&self) {
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let now_ms = SystemClock.boot_ms();
            let idle: Vec<_> =
                lock(&self.offers).open.extract_if(.., |_, (_, until_ms)| *until_ms < now_ms).collect();
            if !idle.is_empty() {
                // Closing a deleted file frees its space, which may block.
                spawn_blocking(|| drop(idle)).await.ok();
            }
        }
    }
}
