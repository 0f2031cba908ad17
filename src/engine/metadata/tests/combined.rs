//! Writes the combined layout (`stored/combined.rs`), byte for byte as the releases up to command version 7 did.

use std::collections::BTreeMap;

use super::super::rows::encoding::Row;
use super::super::*;

/// The last command version that the releases stored in this layout.
pub(super) const LAST_COMBINED: u32 = 7;

/// The JSON of the tables' rows, by table and key.
struct TableRows(BTreeMap<(&'static str, Vec<u8>), String>);

/// Moves the rows of tables into the rows that held them.
pub(super) fn combine(rows: impl Iterator<Item = Row>) -> Vec<Row> {
    let mut tables = TableRows(BTreeMap::new());
    let mut others = Vec::new();
    for (key, value) in rows {
        if let Some(RowId::Table(name, id)) = RowId::parse(&key) {
            tables.0.insert((name, id), json_of(&value));
        } else {
            others.push((key, value));
        }
    }
    for (key, value) in &mut others {
        let json = match key.as_slice() {
            b"policy" => tables.policy(&json_of(value)),
            [b'n', b'/', id @ ..] => tables.array(json_of(value), ["store", "fenced"], id),
            [b's', b'/', id @ ..] => tables.array(json_of(value), ["checkpoint", "split"], id),
            _ => continue,
        };
        value.truncate(1);
        value.extend(json.into_bytes());
    }
    assert!(tables.0.is_empty(), "the layout has no place for {:?}", tables.0);
    others
}

fn json_of(value: &[u8]) -> String {
    String::from_utf8(value[1..].to_vec()).unwrap()
}

impl TableRows {
    fn take(&mut self, table: &'static str, id: &[u8]) -> Option<String> {
        self.0.remove(&(table, id.to_vec()))
    }

    fn policy(&mut self, row: &str) -> String {
        let (start, revision) = row.rsplit_once(',').unwrap();
        let mut fields = vec![start.to_owned()];
        if let Some(members) = self.take("members", &[]) {
            fields.push(format!(r#""members":{members}"#));
        }
        // The parts of the settings are fields of the policy, and one has another name there.
        if let Some(settings) = self.take("settings", &[]) {
            fields.push(settings[1..settings.len() - 1].replace(r#""quorum":"#, r#""settings":"#));
        }
        if let Some(last_shard) = self.take("last_shard", &[]) {
            fields.push(format!(r#""last_shard":{last_shard}"#));
        }
        fields.push(revision.to_owned());
        fields.join(",")
    }

    /// Omits missing elements at the end.
    fn array(&mut self, row: String, tables: [&'static str; 2], id: &[u8]) -> String {
        match tables.map(|table| self.take(table, id)) {
            [None, None] => row,
            [Some(second), None] => format!("[{row},{second}]"),
            [None, Some(third)] => format!("[{row},null,{third}]"),
            [Some(second), Some(third)] => format!("[{row},{second},{third}]"),
        }
    }
}
