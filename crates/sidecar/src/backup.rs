//! Describes the sidecar to the backup commands.

use std::collections::BTreeMap;

use ruvector_cluster_backup::kind::{Kind, Layout, Page, Row};
use ruvector_cluster_protocol::wire::CollectionConfig;
use ruvector_cluster_server::json::JsonText;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The node also ends a page at 16 MiB of rows.
const PAGE_ROWS: usize = 2_000;

pub(crate) struct JsonRows;

#[derive(Deserialize)]
struct PageJson {
    rows: Vec<RowJson>,
    #[serde(default)]
    lost: Vec<String>,
    /// Required, although it may be null, so that no other response passes for the last page.
    #[serde(deserialize_with = "Option::deserialize")]
    next_cursor: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct RowJson {
    key: String,
    value: JsonText,
}

impl Kind for JsonRows {
    fn program(&self) -> &'static str {
        "ruvector-sidecar"
    }

    fn noun(&self) -> &'static str {
        "row"
    }

    fn describe(&self, info: CollectionConfig) -> Option<(Layout, CollectionConfig)> {
        Some((Layout::of(&info, &["layout"])?, CollectionConfig::new()))
    }

    fn scroll_request(&self, cursor: Option<&str>) -> Value {
        json!({"limit": PAGE_ROWS, "cursor": cursor})
    }

    fn rows_of_scroll(&self, body: &[u8]) -> anyhow::Result<Page> {
        let PageJson { rows, lost, next_cursor } = serde_json::from_slice(body)?;
        let row = |RowJson { key, value }| Row { key, value: String::from(value).into() };
        Ok(Page { rows: rows.into_iter().map(row).collect(), lost, next: next_cursor })
    }

    fn write_request(&self, rows: &[Row]) -> anyhow::Result<(&'static str, Vec<u8>)> {
        let json = |row: &Row| {
            serde_json::from_slice(&row.value).map(|value| RowJson { key: row.key.clone(), value })
        };
        let body = BTreeMap::from([("rows", rows.iter().map(json).collect::<Result<Vec<_>, _>>()?)]);
        Ok(("rows", serde_json::to_vec(&body)?))
    }
}
