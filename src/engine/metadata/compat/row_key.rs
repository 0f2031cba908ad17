//! The released row keys. They can't name a table's row, so a program that stores rows by them gets the
//! combined layout at every command version (`rows/combined.rs`).

use ruvector_cluster_protocol::ids::{MigrationId, NodeId, Revision, ShardId};

use crate::engine::metadata::rows::{Layout, combined};
use crate::engine::metadata::{Metadata, RowId, local_home};

/// The key of a stored row.
#[deprecated(note = "internal to the control node")]
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RowKey {
    /// Counters, the revision and log time.
    Head,
    /// The bootstrap record.
    Founded,
    /// The restore record.
    Restored,
    /// The command version in effect. A build that predates this row rejects the state.
    CommandVersion,
    /// The offsets between log time and wall-clock time.
    Day,
    /// The rebalance policy.
    Policy,
    /// A node.
    Node(NodeId),
    /// A shard.
    Shard(ShardId),
    /// A copy to be deleted.
    Retiring(ShardId, NodeId),
    /// A migration.
    Migration(MigrationId),
    /// The events of a range of revisions.
    Events(u64),
    /// A cached request outcome, by its log index.
    Request(Revision),
    /// The trust id, and whether security is enforced.
    Security,
    /// A token, by its name.
    Token(String),
    /// The recorded key of a data node.
    NodeKey(NodeId),
}

impl RowKey {
    /// Returns the key of the row that holds the events of `revision`.
    pub fn events_of(revision: Revision) -> Self {
        Self::holding(RowId::events_of(revision))
    }

    /// Encodes the key for storage.
    pub fn bytes(&self) -> Vec<u8> {
        let id = match self.clone() {
            Self::Head => RowId::Head,
            Self::Founded => RowId::Founded,
            Self::Restored => RowId::Restored,
            Self::CommandVersion => RowId::CommandVersion,
            Self::Day => RowId::Day,
            Self::Policy => RowId::Policy,
            Self::Security => RowId::Security,
            Self::Node(id) => RowId::Node(id),
            Self::Shard(id) => RowId::Shard(id),
            Self::Retiring(shard, node) => RowId::Retiring(shard, node),
            Self::Migration(id) => RowId::Migration(id),
            Self::Events(number) => RowId::Events(number),
            Self::Request(index) => RowId::Request(index),
            Self::Token(name) => RowId::Token(name),
            Self::NodeKey(id) => RowId::NodeKey(id),
        };
        id.bytes()
    }

    /// The reverse of [`RowKey::bytes`].
    pub fn parse(key: &[u8]) -> Option<Self> {
        RowId::parse(key).filter(|id| !matches!(id, RowId::Table(..))).map(Self::holding)
    }

    /// Returns the key of the row that holds the content of `id`.
    pub(super) fn holding(id: RowId) -> Self {
        match combined::holder(id) {
            RowId::Head => Self::Head,
            RowId::Founded => Self::Founded,
            RowId::Restored => Self::Restored,
            RowId::CommandVersion => Self::CommandVersion,
            RowId::Day => Self::Day,
            RowId::Policy | RowId::Table(..) => Self::Policy,
            RowId::Security => Self::Security,
            RowId::Node(id) => Self::Node(id),
            RowId::Shard(id) => Self::Shard(id),
            RowId::Retiring(shard, node) => Self::Retiring(shard, node),
            RowId::Migration(id) => Self::Migration(id),
            RowId::Events(number) => Self::Events(number),
            RowId::Request(index) => Self::Request(index),
            RowId::Token(name) => Self::Token(name),
            RowId::NodeKey(id) => Self::NodeKey(id),
        }
    }
}

/// Maps a key of an older build or a snapshot to the row that now stores its content. Returns `None` if the key
/// is the same in both formats.
#[deprecated(note = "internal to the control node")]
pub fn superseded(key: &[u8]) -> Option<RowKey> {
    let table_row = RowId::parse(key).filter(|id| matches!(id, RowId::Table(..)));
    table_row.or_else(|| local_home(key)).map(RowKey::holding)
}

impl Metadata {
    /// Iterates over all rows that a [`RowKey`] names. Entries applied later are not visible.
    #[deprecated(note = "internal to the control node")]
    pub fn to_stored_rows(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + Send + use<> {
        self.local_rows_in(Layout::Combined)
    }

    /// Returns the value that [`Metadata::to_stored_rows`] has for `key`. Returns `None` if there is none, or if
    /// the key belongs to the snapshot format.
    #[deprecated(note = "internal to the control node")]
    pub fn stored_row(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.local_row_in(Layout::Combined, RowId::parse(key)?)
    }
}
