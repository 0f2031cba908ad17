//! Reads a collection's rows from the data nodes, a page at a time.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, ensure};
use http::Method;
use parking_lot::Mutex;
use ruvector_cluster_protocol::hashing::Lineage;
use ruvector_cluster_protocol::ids::{CollectionId, ShardId};
use ruvector_cluster_protocol::map::CompactMap;
use ruvector_cluster_protocol::wire::NodeStatus;
use ruvector_cluster_server::raw::{Key, PRIMARY_ADDR, Piece, READ, ReadPiece, RowPage};

use crate::client::Client;
use crate::kind::{Kind, Page, Row};

/// The size of a page of a piece. A node exceeds it by at most a row.
pub(crate) const PAGE_BYTES: usize = 2 << 20;

pub(crate) struct Source {
    kind: &'static dyn Kind,
    client: Client,
    collection_id: CollectionId,
    map: Arc<CompactMap>,
    page_bytes: usize,
    /// The primary that the last page of each unfinished piece has named. It is newer than `map`.
    primaries: Mutex<BTreeMap<Piece, String>>,
}

impl Source {
    pub(crate) fn new(
        kind: &'static dyn Kind,
        client: Client,
        collection_id: CollectionId,
        map: Arc<CompactMap>,
    ) -> Self {
        Self { kind, client, collection_id, map, page_bytes: PAGE_BYTES, primaries: Mutex::default() }
    }

    pub(crate) fn with_page_bytes(self, page_bytes: usize) -> Self {
        Self { page_bytes, ..self }
    }

    /// Returns the page at the cursor `after`, or the first one.
    pub(crate) async fn page(&self, piece: &Piece, after: Option<&str>) -> anyhow::Result<Page> {
        let page = self.read(piece, after).await?;
        let keys = after.into_iter().chain(page.rows.iter().map(|row| row.key.as_str()));
        let advances = page.next.is_none() || page.next.as_deref() != after;
        ensure!(
            advances && keys.is_sorted_by(|a, b| a < b),
            "the node returned {}s out of order",
            self.kind.noun()
        );
        Ok(page)
    }

    async fn read(&self, piece: &Piece, after: Option<&str>) -> anyhow::Result<Page> {
        let named = self.primaries.lock().remove(piece);
        let client =
            self.client.preferring(named.as_deref().or_else(|| live_primary(&self.map, piece.shard)));
        let request = ReadPiece {
            collection_id: self.collection_id,
            piece: piece.clone(),
            partition: None,
            after: after.map(Key::from),
            limit: None,
            max_bytes: Some(self.page_bytes),
        };
        let request = serde_json::to_vec(&request)?.into();
        let (body, headers) = client.request(Method::POST, &client.path(READ), request).await?;
        let RowPage { rows, lost, next } =
            RowPage::decode(body).context("the response is not a page of rows")?;
        if next.is_some()
            && let Some(primary) = headers.get(PRIMARY_ADDR).and_then(|address| address.to_str().ok())
        {
            self.primaries.lock().insert(piece.clone(), primary.to_owned());
        }
        let text = |key: Key| String::from(&*key);
        Ok(Page {
            rows: rows.into_iter().map(|(key, value)| Row { key: text(key), value }).collect(),
            lost: lost.into_iter().map(text).collect(),
            next: next.map(text),
        })
    }
}

/// Returns a piece for each of a collection's shards.
pub(crate) fn pieces_of(map: &CompactMap, id: CollectionId) -> anyhow::Result<Vec<Piece>> {
    let collection = map.collection_by_id(id).filter(|collection| collection.shard_count() > 0);
    let shards = collection.with_context(|| format!("the collection @{id} has no shards"))?.shards();
    Ok(shards.map(|shard| Piece { shard: shard.id, cuts: map.cut_count(shard.id) }).collect())
}

/// Returns the lineage of each of `pieces`, which are those of `map`. A collection without partitions has none.
pub(crate) fn lineages_of(map: &CompactMap, id: CollectionId, pieces: &[Piece]) -> Vec<Lineage> {
    let collection = map.collection_by_id(id);
    pieces.iter().map(|piece| collection?.lineage(piece.shard)).collect::<Option<_>>().unwrap_or_default()
}

/// Returns the address of a shard's primary, unless it has none or that is down.
pub(crate) fn live_primary(map: &CompactMap, shard: ShardId) -> Option<&str> {
    map.shard(shard)?.primary().filter(|node| node.status() != Some(NodeStatus::Down))?.addr()
}
