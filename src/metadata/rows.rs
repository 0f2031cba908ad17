//! Encodes the replicated state as *rows*: the key-value pairs in a control node's local storage, in snapshots and in backups.
//!
//! A row's key is a prefix and an id. The row's value is a format tag of one byte, followed by JSON.
//!
//! In the table below, "version" means the command version. That version selects the rules for applying commands, and rises after
//! all control nodes are upgraded. The "counters" are values for the whole state, such as its revision and the last migration id.
//! "Log time" is the time in the timestamps of log entries. From version 5 on, a data node's row also records the last
//! incarnation that the node is known to have persisted in its store. An incarnation is "fenced by copies" if its primaries may
//! be replaced before its lease expires (`checkpoints.rs`).
//!
//! | key | value |
//! |---|---|
//! | `head`, `founded`, `policy` | the counters, the bootstrap record, the rebalance policy and run-time settings |
//! | `restored` | the record of a restore, if any; from version 5 on, also what data nodes reported after the restore |
//! | `command_version` | from version 2 on: the version in effect; from 3 on, older builds reject this row's format tag |
//! | `day` | from version 3 on: the offsets between log time and wall-clock time |
//! | `security` | from version 3 on: the id of the cluster's CA files (trust id), and whether access control is enforced |
//! | `t/` name, `p/` id | from version 3 on: a token (`t/`), or the hash of a data node's public key (`p/`) |
//! | `n/` id | a data node; from version 5 on, `[node, [store id, incarnation]]` once a persisted incarnation is recorded |
//! | | from version 6 on, a third element is the incarnation that is fenced by copies; the second may then be `null` |
//! | `s/` number (4 bytes) | a shard, or `[shard, checkpoint]`; a shard that was never assigned has no row |
//! | | from version 7 on, a third element has the shard's cuts and its split; the second may then be `null` |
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

mod key;
mod load;

use ruvector_cluster_protocol::ids::Revision;
use serde::Serialize;

pub use key::{RowKey, superseded};
pub use load::RowsError;

use super::checkpoints::Checkpoints;
use super::command::FIRST_VERSION;
use super::events::StoredEvent;
use super::node::NodeRow;
use super::recovery::RestoredRow;
use super::shard::ShardRow;
use super::splits::Splits;
use super::state::{Metadata, Remembered};

/// The format tag for this build's JSON, stored as the first byte of each value.
const FORMAT: u8 = 1;

/// The format tag of the command version's row from [`GUARDED_SINCE`] on. Builds that support at most version 2 accept any number
/// under [`FORMAT`], and would continue with outdated rules. They reject this tag.
const GUARDED: u8 = 2;

/// The first command version that is stored with the `GUARDED` tag.
const GUARDED_SINCE: u32 = 3;

/// The size of one part of a cached outcome.
const PART_BYTES: usize = 32 * 1024;

/// Key and value.
type Row = (Vec<u8>, Vec<u8>);

fn value(row: &impl Serialize) -> Vec<u8> {
    let mut value = vec![FORMAT];
    serde_json::to_writer(&mut value, row).expect("rows are plain data with string keys");
    value
}

fn checkpointed(row: &impl Serialize, checkpoint: Option<&impl Serialize>) -> Vec<u8> {
    checkpoint.map_or_else(|| value(row), |checkpoint| value(&(row, checkpoint)))
}

fn shard_value(row: &ShardRow, checkpoint: Option<&impl Serialize>, splits: &Splits) -> Vec<u8> {
    splits
        .rows
        .get(&row.id)
        .map_or_else(|| checkpointed(row, checkpoint), |splits| value(&(row, checkpoint, splits)))
}

fn node_value(row: &NodeRow, checkpoints: &Checkpoints) -> Vec<u8> {
    let stored = checkpoints.stores.get(&row.id);
    checkpoints
        .fenced
        .get(&row.id)
        .map_or_else(|| checkpointed(row, stored), |fenced| value(&(row, stored, fenced)))
}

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
    pub fn to_stored_rows(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + Send + use<> {
        let mut events = self.events.owned().peekable();
        let shared = std::iter::from_fn(move || {
            let first = events.next()?;
            let number = key::number_of(first.row.revision);
            let mut rows = vec![first];
            while let Some(row) = events.next_if(|next| key::number_of(next.row.revision) == number) {
                rows.push(row);
            }
            Some((RowKey::Events(number).bytes(), value(&rows)))
        });
        let requests = self.remembered.owned();
        let requests = requests.map(|(index, row)| (RowKey::Request(index).bytes(), value(&*row)));
        self.common_rows().chain(shared).chain(requests)
    }

    /// Returns the value that [`Metadata::to_stored_rows`] has for `key`. Returns `None` if there is none, or if the key belongs
    /// to the snapshot format.
    pub fn stored_row(&self, key: &[u8]) -> Option<Vec<u8>> {
        match RowKey::parse(key)? {
            RowKey::Head => Some(value(&self.head)),
            RowKey::Founded => self.founded().map(value),
            RowKey::Restored => RestoredRow::of(self).as_ref().map(value),
            RowKey::CommandVersion => {
                (self.command_version() > FIRST_VERSION).then(|| version_value(self.command_version))
            }
            RowKey::Day => (!self.day.is_empty()).then(|| value(&*self.day)),
            RowKey::Policy => self.founded().map(|_| value(&*self.policy)),
            RowKey::Security => self.security.row.as_ref().map(value),
            RowKey::Token(name) => self.security.tokens.get(&name).map(value),
            RowKey::NodeKey(id) => self.security.key_of(&id).map(|key| value(&(&id, key))),
            RowKey::Node(id) => self.node(&id).map(|row| node_value(row, &self.checkpoints)),
            RowKey::Shard(id) => {
                let row = self.shard(id).filter(|row| self.was_assigned(row))?;
                Some(shard_value(row, self.checkpoints.shards.get(&id), &self.splits))
            }
            RowKey::Retiring(shard, node) => self.retiring_row(shard, &node).map(value),
            RowKey::Migration(id) => self.migration(id).map(value),
            RowKey::Events(number) => {
                let rows = self.events.from(key::first_of(number));
                let rows: Vec<_> =
                    rows.take_while(|event| key::number_of(event.row.revision) == number).collect();
                (!rows.is_empty()).then(|| value(&rows))
            }
            RowKey::Request(index) => self.remembered.get(&index).map(|row| value(&**row)),
        }
    }

    /// Returns whether the shard's row has changed since bootstrap.
    fn was_assigned(&self, row: &ShardRow) -> bool {
        self.founded().is_none_or(|founded| row.revision != founded.revision)
    }

    /// Iterates over the rows that are the same in both formats.
    fn common_rows(&self) -> impl Iterator<Item = Row> + Send + use<> {
        let once = [
            RowKey::Head,
            RowKey::Founded,
            RowKey::Restored,
            RowKey::CommandVersion,
            RowKey::Day,
            RowKey::Policy,
            RowKey::Security,
        ]
        .into_iter();
        let once = once.map(|key| key.bytes()).filter_map(|key| self.stored_row(&key).map(|row| (key, row)));
        let once: Vec<Row> = once.collect();
        let never_assigned = self.founded().map(|founded| founded.revision);
        let shards = self.shards.owned().filter(move |(_, entry)| Some(entry.row.revision) != never_assigned);
        let (checkpoints, positions) = (self.checkpoints.clone(), self.checkpoints.shards.clone());
        let nodes = self
            .nodes
            .owned()
            .map(move |(id, row)| (RowKey::Node(id).bytes(), node_value(&row, &checkpoints)));
        let splits = self.splits.clone();
        let shards = shards.map(move |(id, entry)| {
            (RowKey::Shard(id).bytes(), shard_value(&entry.row, positions.get(&id), &splits))
        });
        once.into_iter()
            .chain(self.security.tokens.owned().map(|(name, row)| (RowKey::Token(name).bytes(), value(&row))))
            .chain(
                self.security.keys.owned().map(|row| (RowKey::NodeKey(row.0.clone()).bytes(), value(&row))),
            )
            .chain(nodes)
            .chain(shards)
            .chain(
                self.retiring
                    .owned()
                    .map(|((shard, node), row)| (RowKey::Retiring(shard, node).bytes(), value(&*row))),
            )
            .chain(self.migrations.owned().map(|(id, row)| (RowKey::Migration(id).bytes(), value(&*row))))
    }
}
