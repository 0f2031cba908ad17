//! The requests and responses of the routes under `raw/` (crates/server/RAW-ROWS.md), for the nodes and for the commands that back
//! up and restore. A *raw row* is a key with the bytes that are stored for it.
//!
//! Each request names the id of its collection. So a client can use an alias in the path, and still never continues in another
//! collection.

mod codec;

pub use ruvector_cluster_data_node::replica::{Key, Value};
pub use ruvector_cluster_data_node::unstable::{MissingRow, Piece, RowState, digest_of};
use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::wire::NodeAddr;
use serde::{Deserialize, Serialize};

pub use codec::DecodeError;

/// The entry in `capabilities` of `GET info` which says that a node has these routes.
pub const CAPABILITY: &str = "raw";
/// The operation that returns [`Pieces`], by `GET`.
pub const PIECES: &str = "raw/pieces";
/// The operation that takes [`ReadPiece`], and returns a [`RowPage`].
pub const READ: &str = "raw/read";
/// The operation that takes a [`StatesRequest`], and returns [`States`].
pub const STATES: &str = "raw/states";
/// The operation that takes [`MissingRows`], and returns [`WrittenRows`].
pub const WRITE_MISSING: &str = "raw/write-missing";
/// The content type of a [`RowPage`] and of [`MissingRows`]. All other bodies are JSON.
pub const BINARY: &str = "application/octet-stream";
/// The header of a [`RowPage`] with the address of the piece's primary, which serves the next page at the lowest cost.
pub const PRIMARY_ADDR: &str = "x-primary-addr";

/// A collection, divided into one piece for each of its shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pieces {
    /// The collection's id.
    pub collection_id: CollectionId,
    /// Its own name, even if the path has an alias.
    pub name: String,
    /// The cluster's id.
    pub cluster_id: String,
    /// The cluster's generation. The pieces are valid until it changes, since a restore of the control plane can undo a cut.
    pub generation: u64,
    /// The kind of the node, which determines the format of the values.
    pub kind: Option<String>,
    /// Describes the values of this collection, such as "vectors of 4 dimensions".
    pub layout: String,
    /// Each key is in exactly one of them.
    pub pieces: Vec<PlacedPiece>,
}

/// A piece, and where to read it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacedPiece {
    /// The piece.
    pub piece: Piece,
    /// Its primary in the node's map, unless that is down.
    pub primary: Option<NodeAddr>,
}

/// Asks for the first rows of a piece whose keys are greater than `after`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(expecting = "an object with `collection_id` and `piece`")]
pub struct ReadPiece {
    /// The collection that the path must refer to.
    pub collection_id: CollectionId,
    /// The piece.
    pub piece: Piece,
    /// If set, the page has only this partition's rows.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "crate::fields::partition_field"
    )]
    pub partition: Option<String>,
    /// `None` for the first page.
    pub after: Option<Key>,
    /// The maximum number of rows: 1 to 10,000, which is the default.
    pub limit: Option<usize>,
    /// The size at which the page ends: at most 16 MiB, and 4 MiB by default. Each shard may exceed it by one row.
    pub max_bytes: Option<usize>,
}

/// A range of a piece's rows, in ascending order of their keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowPage {
    /// The intact rows.
    pub rows: Vec<(Key, Value)>,
    /// The keys whose rows no copy has intact.
    pub lost: Vec<Key>,
    /// The `after` of the next page. Only `None` ends the piece.
    pub next: Option<Key>,
}

/// Asks which of some keys have rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct StatesRequest {
    /// The collection that the path must refer to.
    pub collection_id: CollectionId,
    /// At most 10,000.
    pub keys: Vec<Key>,
}

/// The response to a [`StatesRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct States {
    /// In the order of the keys.
    pub states: Vec<RowState>,
}

/// Rows to write, each only if it is still missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingRows {
    /// The collection that the path must refer to.
    pub collection_id: CollectionId,
    /// At most 10,000, with distinct keys.
    pub rows: Vec<MissingRow>,
}

/// The response to [`MissingRows`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrittenRows {
    /// The number of rows that this request wrote.
    pub written: usize,
    /// The keys of the others, in ascending order.
    pub skipped: Vec<Key>,
}
