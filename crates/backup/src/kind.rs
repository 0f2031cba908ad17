//! What differs between the kinds of data node. Everything else in this crate treats a value as opaque bytes.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use ruvector_cluster_protocol::wire::CollectionConfig;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A kind of data node.
pub trait Kind: Sync {
    /// Returns the name of its program. Backups store it, so it must never change.
    fn program(&self) -> &'static str;

    /// Returns what its users call a row, such as "point".
    fn noun(&self) -> &'static str;

    /// Takes a collection's response to `GET info`. Returns its layout, and the config that would create one like it. Returns
    /// `None` if the response is that of another kind of node.
    fn describe(&self, info: CollectionConfig) -> Option<(Layout, CollectionConfig)>;
}

/// What must be equal in a backup and its target. Each field is named like the data node's flag that sets it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout(pub BTreeMap<String, Value>);

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    /// The key, which `vector-node` calls the id.
    pub(crate) key: String,
    /// The bytes that the nodes store.
    pub(crate) value: Bytes,
}

/// The rows in a range of keys.
#[derive(Debug, Default)]
pub(crate) struct Page {
    /// In ascending order of their keys.
    pub(crate) rows: Vec<Row>,
    /// The keys whose rows no copy has intact.
    pub(crate) lost: Vec<String>,
    /// The cursor of the next page, or `None` in the last one.
    pub(crate) next: Option<String>,
}

impl Layout {
    /// Takes `fields` from a response to `GET info`. Returns `None` if it lacks one.
    pub fn of(info: &CollectionConfig, fields: &[&str]) -> Option<Self> {
        let entry = |field: &&str| Some(((*field).to_owned(), info.get(*field)?.clone()));
        fields.iter().map(entry).collect::<Option<_>>().map(Self)
    }

    /// Returns a text such as `--dimensions 4 --metric dot`.
    pub fn flags(&self) -> String {
        format!("--{}", self.fields().join(" --"))
    }

    fn fields(&self) -> Vec<String> {
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        self.0.iter().map(|(name, value)| format!("{name} {}", text(value))).collect()
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.fields().join(" and "))
    }
}
