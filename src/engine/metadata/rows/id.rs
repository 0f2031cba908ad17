//! Defines the keys of *rows*, the key-value pairs in which the replicated state is stored. The table in `metadata/rows.rs` lists
//! each key and its value.

use ruvector_cluster_protocol::ids::{CollectionId, MigrationId, NodeId, Revision, ShardId};

/// Number of revisions whose events share a row, so that many writes change few rows.
pub(super) const REVISIONS: u64 = 64;

/// Returns the number of the row that holds the events of `revision`.
pub(super) fn number_of(revision: Revision) -> u64 {
    revision.0 / REVISIONS
}

/// Returns the lowest revision whose events are in row `number`.
pub(super) fn first_of(number: u64) -> Revision {
    Revision(number.saturating_mul(REVISIONS))
}

/// The key of a stored row.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RowId {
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
    /// A row of a table: the table's name, and the encoded key.
    Table(&'static str, Vec<u8>),
}

impl RowId {
    /// Returns the key of the row that holds the events of `revision`.
    pub fn events_of(revision: Revision) -> Self {
        Self::Events(number_of(revision))
    }

    /// Encodes the key for storage.
    pub fn bytes(&self) -> Vec<u8> {
        match self {
            Self::Head => b"head".to_vec(),
            Self::Founded => b"founded".to_vec(),
            Self::Restored => b"restored".to_vec(),
            Self::CommandVersion => b"command_version".to_vec(),
            Self::Day => b"day".to_vec(),
            Self::Policy => b"policy".to_vec(),
            Self::Security => b"security".to_vec(),
            Self::Token(name) => [b"t/", name.as_bytes()].concat(),
            Self::NodeKey(id) => [b"p/", id.as_str().as_bytes()].concat(),
            Self::Node(id) => [b"n/", id.as_str().as_bytes()].concat(),
            Self::Shard(id) => [b"s/".as_slice(), &id.0.to_be_bytes()].concat(),
            Self::Retiring(shard, node) => {
                [b"r/".as_slice(), &shard.0.to_be_bytes(), node.as_str().as_bytes()].concat()
            }
            Self::Migration(id) => [b"m/".as_slice(), &id.0.to_be_bytes()].concat(),
            Self::Events(number) => [b"E/".as_slice(), &number.to_be_bytes()].concat(),
            Self::Request(index) => [b"K/".as_slice(), &index.0.to_be_bytes()].concat(),
            Self::Table(name, key) => [name.as_bytes(), b"/", key].concat(),
        }
    }

    /// The reverse of [`RowId::bytes`], for a state whose tables have these names.
    pub(super) fn parse_with_tables(
        key: &[u8],
        mut table_names: impl Iterator<Item = &'static str>,
    ) -> Option<Self> {
        match key {
            b"head" => Some(Self::Head),
            b"founded" => Some(Self::Founded),
            b"restored" => Some(Self::Restored),
            b"command_version" => Some(Self::CommandVersion),
            b"day" => Some(Self::Day),
            b"policy" => Some(Self::Policy),
            b"security" => Some(Self::Security),
            [b't', b'/', name @ ..] => Some(Self::Token(String::from_utf8(name.to_vec()).ok()?)),
            [b'p', b'/', id @ ..] => Some(Self::NodeKey(NodeId::decode(id)?)),
            [b'n', b'/', id @ ..] => Some(Self::Node(NodeId::decode(id)?)),
            [b's', b'/', id @ ..] => Some(Self::Shard(ShardId::decode(id)?)),
            [b'r', b'/', rest @ ..] => {
                let (shard, id) = rest.split_first_chunk::<4>()?;
                Some(Self::Retiring(ShardId(u32::from_be_bytes(*shard)), NodeId::decode(id)?))
            }
            [b'm', b'/', id @ ..] => Some(Self::Migration(MigrationId(number(id)?))),
            [b'E', b'/', id @ ..] => Some(Self::Events(number(id)?)),
            [b'K', b'/', index @ ..] => Some(Self::Request(Revision(number(index)?))),
            _ => table_names.find_map(|name| {
                let key = key.strip_prefix(name.as_bytes())?.strip_prefix(b"/")?;
                Some(Self::Table(name, key.to_vec()))
            }),
        }
    }
}

fn number(bytes: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(bytes.try_into().ok()?))
}

/// The key of a table. Its encoding must sort like the key.
pub(in crate::engine::metadata) trait TableKey:
    Ord + Clone + Send + Sync + 'static
{
    fn encode(&self) -> Vec<u8>;
    fn decode(bytes: &[u8]) -> Option<Self>;
}

impl TableKey for () {
    fn encode(&self) -> Vec<u8> {
        Vec::new()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        bytes.is_empty().then_some(())
    }
}

impl TableKey for ShardId {
    fn encode(&self) -> Vec<u8> {
        self.0.to_be_bytes().to_vec()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        Some(Self(u32::from_be_bytes(bytes.try_into().ok()?)))
    }
}

impl TableKey for CollectionId {
    fn encode(&self) -> Vec<u8> {
        ShardId(self.0).encode()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        ShardId::decode(bytes).map(|id| Self(id.0))
    }
}

impl TableKey for NodeId {
    fn encode(&self) -> Vec<u8> {
        self.as_str().as_bytes().to_vec()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        Self::new(std::str::from_utf8(bytes).ok()?).ok()
    }
}

/// The command that stores a name must bound its length, since storage takes keys of at most 1,024 bytes.
impl TableKey for String {
    fn encode(&self) -> Vec<u8> {
        self.as_bytes().to_vec()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        Self::from_utf8(bytes.to_vec()).ok()
    }
}
