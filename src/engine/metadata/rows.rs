//! Encodes the replicated state as *rows*: the key-value pairs in a control node's local storage, in snapshots and in backups.
//!
//! A row's key is a prefix and an id. The row's value is a format tag of one byte, followed by JSON.
//!
//! In the table below, "version" means the command version. That version selects the rules for applying
//! commands, and rises after all control nodes are upgraded. The "counters" are values for the whole state,
//! such as its revision and the last migration id. "Log time" is the time in the timestamps of log entries.
//!
//! | key | value |
//! |---|---|
//! | `head`, `founded`, `policy` | the counters, the bootstrap record and the rebalance policy |
//! | `restored` | the record of a restore, if any; from version 5 on, also what data nodes reported after the restore |
//! | `command_version` | from version 2 on: the version in effect; from 3 on, older builds reject this row's format tag |
//! | `day` | from version 3 on: the offsets between log time and wall-clock time |
//! | `security` | from version 3 on: the id of the cluster's CA files (trust id), and whether access control is enforced |
//! | `t/` name, `p/` id | from version 3 on: a token (`t/`), or the hash of a data node's public key (`p/`) |
//! | `n/` id | a data node |
//! | `s/` number (4 bytes) | a shard; one that was never assigned has no row |
//! | table name, `/`, key | a row of a table (`rows/table_rows.rs`); older releases stored some inside other rows (`stored/combined.rs`) |
//! | `r/` shard number, node id | a copy to be deleted |
//! | `m/` number (8 bytes) | a migration |
//! | `E/` number (8 bytes) | in local storage: the events of 64 revisions |
//! | `K/` log index (8 bytes) | in local storage: the outcome cached for an idempotency key |
//! | `e/` revision (8 bytes), number (4 bytes) | in snapshots and backups: an event |
//! | `k/` log index (8 bytes), part (4 bytes) | in snapshots and backups: one part of such a cached outcome |
//!
//! Numbers in keys are big-endian, so that keys sort by them.
//!
//! As the last four lines of the table show, events and cached outcomes have two formats. Snapshots and backups are read by
//! control nodes of other builds, so the format in those files is fixed. In that format, each value stays below 64 KiB. Local
//! storage is written constantly, and each command adds events. To reduce the number of rows, the local format groups several
//! events in one row. Loading accepts both formats.

pub(super) mod encoding;
pub(super) mod id;
mod load;
pub(super) mod table_rows;

use ruvector_cluster_protocol::ids::Revision;

pub use id::RowId;
pub use load::RowsError;

use super::events::StoredEvent;
use super::recovery::RestoredRow;
use super::shard::ShardRow;
use super::state::{Metadata, Remembered};
use super::versions::{FIRST_VERSION, GUARDED_SINCE};
use encoding::{FORMAT, Row, value};

/// The format tag of the command version's row from [`GUARDED_SINCE`] on. Builds that support at most version 2 accept any number
/// under [`FORMAT`], and would continue with outdated rules. They reject this tag.
const GUARDED: u8 = 2;

/// The size of one part of a cached outcome.
const PART_BYTES: usize = 32 * 1024;

fn version_value(version: u32) -> Vec<u8> {
    let mut value = value(&version);
    if version >= GUARDED_SINCE {
        value[0] = GUARDED;
    }
    value
}

fn event(event: &StoredEvent) -> Row {
    let row = &event.row;
    let key = [b"e/".as_slice(), &row.revision.0.to_be_bytes(), &row.seq.to_be_bytes()].concat();
    (key, value(event))
}

fn request_in_parts(index: Revision, row: &Remembered) -> Vec<Row> {
    let json = serde_json::to_vec(row).expect("rows are plain data with string keys");
    let parts = json.chunks(PART_BYTES).zip(0_u32..);
    let parts = parts.map(|(part, number)| {
        let key = [b"k/".as_slice(), &index.0.to_be_bytes(), &number.to_be_bytes()].concat();
        (key, [&[FORMAT], part].concat())
    });
    parts.collect()
}

impl RowId {
    /// The reverse of [`RowId::bytes`].
    pub fn parse(key: &[u8]) -> Option<Self> {
        Self::parse_with_tables(key, table_rows::table_names())
    }
}

impl Metadata {
    /// Iterates over all rows in the format of snapshots and backups. Entries applied later are not visible.
    pub fn to_rows(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + Send + use<> {
        let remembers = !mutants::is_on(mutants::Mutant::SnapshotWithoutRequests);
        let requests = self.remembered.owned().filter(move |_| remembers);
        self.common_rows()
            .chain(self.events.owned().map(|row| event(&row)))
            .chain(requests.flat_map(|(index, row)| request_in_parts(index, &row)))
    }

    /// Iterates over all rows in the format of local storage. Entries applied later are not visible.
    pub(crate) fn local_rows(&self) -> impl Iterator<Item = Row> + Send + use<> {
        let mut events = self.events.owned().peekable();
        let shared = std::iter::from_fn(move || {
            let first = events.next()?;
            let number = id::number_of(first.row.revision);
            let mut rows = vec![first];
            while let Some(row) = events.next_if(|next| id::number_of(next.row.revision) == number) {
                rows.push(row);
            }
            Some((RowId::Events(number).bytes(), value(&rows)))
        });
        let requests = self.remembered.owned();
        let requests = requests.map(|(index, row)| (RowId::Request(index).bytes(), value(&*row)));
        self.common_rows().chain(shared).chain(requests)
    }

    /// Returns the value that [`Metadata::local_rows`] has for `key`. Returns `None` if there is none, or if the key belongs
    /// to the snapshot format.
    pub(crate) fn local_row(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.encode_row(RowId::parse(key)?)
    }

    fn encode_row(&self, id: RowId) -> Option<Vec<u8>> {
        match id {
            RowId::Head => Some(value(&self.head)),
            RowId::Founded => self.founded().map(value),
            RowId::Restored => RestoredRow::of(self).as_ref().map(value),
            RowId::CommandVersion => {
                (self.command_version() > FIRST_VERSION).then(|| version_value(self.command_version))
            }
            RowId::Day => (!self.day.is_empty()).then(|| value(&*self.day)),
            RowId::Policy => self.founded().map(|_| value(&*self.policy)),
            RowId::Security => self.security.row.as_ref().map(value),
            RowId::Token(name) => self.security.tokens.get(&name).map(value),
            RowId::NodeKey(id) => self.security.key_of(&id).map(|key| value(&(&id, key))),
            RowId::Node(id) => self.node(&id).map(value),
            RowId::Shard(id) => self.shard(id).filter(|row| self.was_assigned(row)).map(value),
            RowId::Retiring(shard, node) => self.retiring_row(shard, &node).map(value),
            RowId::Migration(id) => self.migration(id).map(value),
            RowId::Events(number) => {
                let rows = self.events.from(id::first_of(number));
                let rows: Vec<_> =
                    rows.take_while(|event| id::number_of(event.row.revision) == number).collect();
                (!rows.is_empty()).then(|| value(&rows))
            }
            RowId::Request(index) => self.remembered.get(&index).map(|row| value(&**row)),
            RowId::Table(name, key) => self.table_row(name, &key),
        }
    }

    /// Returns whether the shard's row has changed since bootstrap.
    fn was_assigned(&self, row: &ShardRow) -> bool {
        self.founded().is_none_or(|founded| row.revision != founded.revision)
    }

    /// Iterates over the rows that are the same in both formats.
    fn common_rows(&self) -> impl Iterator<Item = Row> + Send + use<> {
        let once = [
            RowId::Head,
            RowId::Founded,
            RowId::Restored,
            RowId::CommandVersion,
            RowId::Day,
            RowId::Policy,
            RowId::Security,
        ]
        .into_iter();
        let once = once.filter_map(|id| Some((id.bytes(), self.encode_row(id)?)));
        let once: Vec<Row> = once.collect();
        let never_assigned = self.founded().map(|founded| founded.revision);
        let shards = self.shards.owned().filter(move |(_, entry)| Some(entry.row.revision) != never_assigned);
        let nodes = self.nodes.owned().map(|(id, record)| (RowId::Node(id).bytes(), value(&record.row)));
        let shards = shards.map(|(id, entry)| (RowId::Shard(id).bytes(), value(&*entry.row)));
        once.into_iter()
            .chain(self.security.tokens.owned().map(|(name, row)| (RowId::Token(name).bytes(), value(&row))))
            .chain(self.security.keys.owned().map(|row| (RowId::NodeKey(row.0.clone()).bytes(), value(&row))))
            .chain(nodes)
            .chain(shards)
            .chain(
                self.retiring
                    .owned()
                    .map(|((shard, node), row)| (RowId::Retiring(shard, node).bytes(), value(&*row))),
            )
            .chain(self.migrations.owned().map(|(id, row)| (RowId::Migration(id).bytes(), value(&*row))))
            .chain(self.table_rows())
    }
}
