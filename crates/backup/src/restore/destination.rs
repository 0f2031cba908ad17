//! The requests that a restore sends to the data nodes. They name keys and no shards, so the cluster may have any shape.

use std::cell::Cell;

use anyhow::{Context, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use ruvector_cluster_protocol::hashing::Partition;
use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::wire::NodeStatus;
use ruvector_cluster_server::raw::{
    Key, MissingRow, MissingRows, PIECES, Piece, Pieces, READ, ReadPiece, RowPage, RowState, STATES, States,
    StatesRequest, WrittenRows,
};

use crate::client::{Client, RequestError};
use crate::cluster::Cluster;
use crate::source::live_primary;

const UNEXPECTED: &str = "the data node's response is invalid";

/// The collection that is restored into.
pub(super) trait Destination {
    /// Returns one state for each key, from a linearizable read.
    async fn states(&self, keys: Vec<Key>) -> anyhow::Result<Vec<RowState>>;

    /// Writes each row that is still missing. Returns the keys of the others.
    async fn write_missing(&self, rows: Vec<MissingRow>) -> anyhow::Result<Vec<Key>>;

    /// Passes all rows, or those of `partition`, to `visit`, a page at a time, until that fails.
    async fn scan(
        &self,
        partition: Option<&Partition>,
        parallel: usize,
        visit: &impl AsyncFn(&RowPage) -> anyhow::Result<()>,
    ) -> anyhow::Result<()>;
}

/// A collection on a cluster's data nodes.
pub(super) struct Nodes<'a> {
    cluster: &'a Cluster,
    client: Client,
    id: CollectionId,
    /// The number of requests so far. The live nodes take turns, so that no single one parses and forwards all rows.
    turn: Cell<usize>,
}

impl<'a> Nodes<'a> {
    pub(super) async fn of(cluster: &'a Cluster, id: CollectionId) -> anyhow::Result<Self> {
        let client = cluster.client_of(id).await?;
        Ok(Self { cluster, client, id, turn: Cell::new(0) })
    }

    fn next_client(&self) -> Client {
        let turn = self.turn.replace(self.turn.get() + 1);
        let node = turn.checked_rem(self.cluster.nodes.len()).map(|index| &self.cluster.nodes[index]);
        self.client
            .preferring(node.filter(|node| node.status == NodeStatus::Alive).map(|node| node.addr.as_str()))
    }

    /// Returns the pieces that can have rows of `partition`, or all pieces, with the addresses of their primaries.
    async fn pieces(&self, partition: Option<&Partition>) -> anyhow::Result<Vec<(Piece, Option<String>)>> {
        let Some(partition) = partition else {
            let body = self.client.get(&self.client.path(PIECES)).await?;
            let Pieces { pieces, .. } = serde_json::from_slice(&body).context(UNEXPECTED)?;
            return Ok(pieces
                .into_iter()
                .map(|placed| (placed.piece, placed.primary.map(|node| node.addr)))
                .collect());
        };
        let map = self.cluster.map().await?;
        let collection = map.collection_by_id(self.id).context("the collection was purged")?;
        let place = |shard| {
            (Piece { shard, cuts: map.cut_count(shard) }, live_primary(&map, shard).map(str::to_owned))
        };
        Ok(collection.shards_of_partition(partition.hash()).into_iter().map(place).collect())
    }

    async fn scan_piece(
        &self,
        (piece, primary): (Piece, Option<String>),
        partition: Option<&Partition>,
        visit: &impl AsyncFn(&RowPage) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let client = self.client.preferring(primary.as_deref());
        let mut request = ReadPiece {
            collection_id: self.id,
            piece,
            partition: partition.map(|partition| partition.name().to_owned()),
            after: None,
            limit: None,
            max_bytes: None,
        };
        loop {
            let body = client.post(&client.path(READ), serde_json::to_vec(&request)?).await?;
            let page = RowPage::decode(body).context(UNEXPECTED)?;
            visit(&page).await?;
            if page.next.is_none() {
                return Ok(());
            }
            ensure!(page.next > request.after, UNEXPECTED);
            request.after = page.next;
        }
    }
}

impl Destination for Nodes<'_> {
    async fn states(&self, keys: Vec<Key>) -> anyhow::Result<Vec<RowState>> {
        let (request, path) = (StatesRequest { collection_id: self.id, keys }, self.client.path(STATES));
        let body = self.next_client().post(&path, serde_json::to_vec(&request)?).await?;
        let States { states } = serde_json::from_slice(&body).context(UNEXPECTED)?;
        ensure!(states.len() == request.keys.len(), UNEXPECTED);
        Ok(states)
    }

    async fn write_missing(&self, rows: Vec<MissingRow>) -> anyhow::Result<Vec<Key>> {
        let request = MissingRows { collection_id: self.id, rows };
        let body = self.next_client().write_missing(&request).await?;
        Ok(serde_json::from_slice::<WrittenRows>(&body).context(UNEXPECTED)?.skipped)
    }

    async fn scan(
        &self,
        partition: Option<&Partition>,
        parallel: usize,
        visit: &impl AsyncFn(&RowPage) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        stream::iter(self.pieces(partition).await?)
            .map(|placed| self.scan_piece(placed, partition, visit))
            .buffer_unordered(parallel)
            .try_collect()
            .await
    }
}

/// Whether a write was refused because of the rows in it. A node may also refuse the whole collection.
pub(super) fn is_invalid(error: &anyhow::Error) -> bool {
    matches!(
        error.downcast_ref(),
        Some(RequestError::Rejected { status, refusal, .. }) if status.as_u16() == 422 && refusal.is_of_items()
    )
}
