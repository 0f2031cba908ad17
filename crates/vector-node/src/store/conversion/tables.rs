//! Reads the rows of a redb file with ruvector-core's tables. Each row has an entry in two of them:
//! - `vectors`: the number of components in bincode's variable-length encoding, and the components.
//! - `metadata`: JSON with the row's stamp, and with the client's metadata as a string.

use std::cmp::Reverse;
use std::io;
use std::ops::Range;

use bytes::Buf;
use ruvector_cluster_data_node::node::StoreFault;
use ruvector_cluster_data_node::replica::{Key, Value};
use ruvector_cluster_protocol::ids::{Epoch, Position};
use serde::Deserialize;

use super::pages::{Cursor, Entry, Link, Pages};
use crate::value;

/// The maximum number of commits that are compared if the last one is unknown. Each is read in full.
const MAX_CANDIDATES: usize = 32;

#[derive(Deserialize)]
struct Fields {
    epoch: u64,
    n: u64,
    #[serde(default)]
    metadata: String,
}

struct Table {
    rows: u64,
    root: Option<Link>,
}

impl Table {
    /// A table's definition starts with its type (1 byte), its length (8), whether it has a root (1), and the root.
    fn find(tables: &[Entry], name: &str) -> Option<Self> {
        let (_, definition) = tables.iter().find(|(key, _)| key == name.as_bytes())?;
        let mut fields = definition.get(1..34)?;
        let (rows, has_root) = (fields.get_u64_le(), fields.get_u8() != 0);
        Some(Self { rows, root: Link::decode(fields).filter(|_| has_root) })
    }

    fn is_intact(&self, pages: &Pages) -> io::Result<bool> {
        let (mut cursor, mut rows) = (Cursor::new(pages, self.root.clone()), 0);
        while cursor.next_entry()?.is_some() {
            rows += 1;
        }
        Ok(rows == self.rows)
    }
}

/// The tables as of one transaction.
pub(super) struct Commit {
    vectors: Table,
    metadata: Table,
    pub(super) condition: Condition,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    /// The file's last commit, in which no damage was found.
    Intact,
    /// The last commit, with damaged pages.
    Damaged,
    /// The intact commit before one that a crash has probably torn.
    Previous,
    /// The header doesn't lead to it, so it may be outdated.
    Guessed,
}

impl Commit {
    fn of(tables: &[Entry]) -> Option<Self> {
        Some(Self {
            vectors: Table::find(tables, "vectors")?,
            metadata: Table::find(tables, "metadata")?,
            condition: Condition::Guessed,
        })
    }

    fn at(pages: &Pages, root: Option<Link>) -> io::Result<Option<Self>> {
        let mut cursor = Cursor::new(pages, root);
        let tables: Vec<Entry> =
            std::iter::from_fn(|| cursor.next_entry().transpose()).collect::<Result<_, _>>()?;
        Ok(Self::of(&tables))
    }

    fn has_all_pages(&self, pages: &Pages) -> io::Result<bool> {
        Ok(self.vectors.is_intact(pages)? && self.metadata.is_intact(pages)?)
    }

    pub(super) fn rows(&self) -> u64 {
        self.vectors.rows
    }

    /// Returns the last commit, without verifying its tables.
    pub(super) fn last(pages: &Pages) -> io::Result<Option<Self>> {
        Ok(Self::at(pages, pages.roots()?.last)?
            .map(|commit| Self { condition: Condition::Intact, ..commit }))
    }

    /// Verifies the file, and chooses the commit to convert.
    pub(super) fn best(pages: &Pages) -> Result<Option<Self>, StoreFault> {
        let roots = pages.roots()?;
        let last = match Self::at(pages, roots.last)? {
            Some(last) if last.has_all_pages(pages)? => {
                return Ok(Some(Self { condition: Condition::Intact, ..last }));
            }
            last => last,
        };
        // If the last commit was torn, the journal still has its rows. It may also have been complete, and
        // damaged later. Only the journal can tell, so the data node library checks the rows against it.
        if let Some(previous) = Self::at(pages, roots.fallback)?
            && previous.has_all_pages(pages)?
        {
            return Ok(Some(Self { condition: Condition::Previous, ..previous }));
        }
        match last {
            Some(last) => Ok(Some(Self { condition: Condition::Damaged, ..last })),
            None => Self::search(pages),
        }
    }

    /// Finds the lists of tables that are left in the file, and returns the one with the newest row.
    fn search(pages: &Pages) -> Result<Option<Self>, StoreFault> {
        let mut ranked = Vec::new();
        for commit in pages.search(Self::of)?.into_iter().take(MAX_CANDIDATES) {
            let (mut rows, mut newest, mut readable) = (OldRows::new(pages, &commit), Position::default(), 0);
            while let Some(row) = rows.next_row()? {
                newest = newest.max(row.position);
                readable += u64::from(row.value.is_some());
            }
            // Of two commits with the same newest row, the later one has only deleted rows.
            ranked.push(((newest, readable == commit.rows(), Reverse(commit.rows())), commit));
        }
        Ok(ranked.into_iter().max_by_key(|(rank, _)| *rank).map(|(_, commit)| commit))
    }
}

pub(super) struct OldRow {
    pub(super) key: Key,
    /// The default if it is unreadable.
    pub(super) position: Position,
    /// `None` if one of the row's two entries is unreadable.
    pub(super) value: Option<Value>,
}

/// Joins the two tables.
pub(super) struct OldRows<'a> {
    vectors: Cursor<'a>,
    metadata: Cursor<'a>,
}

impl<'a> OldRows<'a> {
    pub(super) fn new(pages: &'a Pages, commit: &Commit) -> Self {
        let cursor = |table: &Table| Cursor::new(pages, table.root.clone());
        Self { vectors: cursor(&commit.vectors), metadata: cursor(&commit.metadata) }
    }

    /// Returns the next row in key order of which either table has an entry.
    pub(super) fn next_row(&mut self) -> io::Result<Option<OldRow>> {
        while let Some(key) = self.vectors.peek()?.into_iter().chain(self.metadata.peek()?).min() {
            let (vector, fields) = (self.vectors.take(&key)?, self.metadata.take(&key)?);
            let Ok(key) = std::str::from_utf8(&key) else { continue };
            let fields = fields.and_then(|json| serde_json::from_slice::<Fields>(&json).ok());
            let position = fields.as_ref().map(|fields| Position { epoch: Epoch(fields.epoch), n: fields.n });
            let parts = vector.as_deref().and_then(components).zip(fields);
            let value = parts
                .and_then(|(components, fields)| value::join(components, fields.metadata.as_bytes()).ok());
            return Ok(Some(OldRow { key: key.into(), position: position.unwrap_or_default(), value }));
        }
        Ok(None)
    }

    /// Returns each leaf once, after all its rows were returned.
    pub(super) fn take_finished_pages(&mut self) -> impl Iterator<Item = Range<u64>> {
        self.vectors.finished.drain(..).chain(self.metadata.finished.drain(..))
    }
}

fn components(entry: &[u8]) -> Option<&[u8]> {
    let (count, components) = match entry {
        [count @ 0..=250, rest @ ..] => (u32::from(*count), rest),
        [251, a, b, rest @ ..] => (u16::from_le_bytes([*a, *b]).into(), rest),
        [252, a, b, c, d, rest @ ..] => (u32::from_le_bytes([*a, *b, *c, *d]), rest),
        _ => return None,
    };
    (components.len() as u64 == u64::from(count) * 4).then_some(components)
}
