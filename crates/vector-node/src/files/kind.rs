//! Describes `vector-node` to the backup commands.

use std::borrow::Cow;
use std::collections::BTreeMap;

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ruvector_cluster_backup::kind::{Kind, Layout, Page, Row};
use ruvector_cluster_protocol::wire::CollectionConfig;
use ruvector_cluster_server::json::JsonText;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The fields of `GET /v1/info` that are also fields of a config.
const CONFIG_FIELDS: [&str; 4] = ["dimensions", "metric", "index", "quantization"];
/// With 384 dimensions, a page has 4 MB. The node also ends a page at 16 MiB of points.
const PAGE_POINTS: usize = 2_000;
/// The format of values on all nodes.
const VALUE_FORMAT: u8 = 1;

pub(super) struct Vectors;

#[derive(Deserialize)]
struct PageJson<'a> {
    #[serde(borrow)]
    points: Vec<PointJson<'a>>,
    #[serde(default)]
    lost: Vec<String>,
    /// Required, although it may be null, so that no other response passes for the last page.
    #[serde(deserialize_with = "Option::deserialize")]
    next_cursor: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct PointJson<'a> {
    id: String,
    #[serde(borrow)]
    vector: Cow<'a, str>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    metadata: Option<JsonText<&'a str>>,
}

impl Kind for Vectors {
    fn program(&self) -> &'static str {
        "vector-node"
    }

    fn noun(&self) -> &'static str {
        "point"
    }

    fn describe(&self, mut info: CollectionConfig) -> Option<(Layout, CollectionConfig)> {
        info.retain(|field, _| CONFIG_FIELDS.contains(&field.as_str()));
        Some((Layout::of(&info, &["dimensions", "metric"])?, info))
    }

    fn scroll_request(&self, cursor: Option<&str>) -> Value {
        json!({"limit": PAGE_POINTS, "encoding": "base64", "cursor": cursor})
    }

    fn rows_of_scroll(&self, body: &[u8]) -> anyhow::Result<Page> {
        let PageJson { points, lost, next_cursor } = serde_json::from_slice(body)?;
        Ok(Page { rows: points.into_iter().map(row_of).collect::<Result<_, _>>()?, lost, next: next_cursor })
    }

    fn write_request(&self, rows: &[Row]) -> anyhow::Result<(&'static str, Vec<u8>)> {
        let points =
            rows.iter().map(|row| point_of(row).with_context(|| format!("{:?} is not a point", row.key)));
        let body = BTreeMap::from([("points", points.collect::<anyhow::Result<Vec<_>>>()?)]);
        Ok(("vectors", serde_json::to_vec(&body)?))
    }
}

fn point_of(row: &Row) -> Option<PointJson<'_>> {
    let (dimensions, rest) = row.value.strip_prefix(&[VALUE_FORMAT])?.split_first_chunk()?;
    let (components, metadata) =
        rest.split_at_checked((u32::from_le_bytes(*dimensions) as usize).checked_mul(4)?)?;
    let metadata = if metadata.is_empty() { None } else { Some(serde_json::from_slice(metadata).ok()?) };
    Some(PointJson { id: row.key.clone(), vector: STANDARD.encode(components).into(), metadata })
}

fn row_of(PointJson { id, vector, metadata }: PointJson<'_>) -> anyhow::Result<Row> {
    let components = STANDARD.decode(&*vector).ok().filter(|bytes| bytes.len().is_multiple_of(4));
    let components = components.with_context(|| format!("the vector of {id:?} is not base64"))?;
    Ok(Row { key: id, value: value_of(&components, metadata)? })
}

/// Returns the bytes that a node stores for a point. `components` are little-endian `f32`.
pub(super) fn value_of(components: &[u8], metadata: Option<JsonText<&str>>) -> anyhow::Result<Bytes> {
    let dimensions = u32::try_from(components.len() / 4)?.to_le_bytes();
    let metadata = metadata.map_or("", |json| json.get()).as_bytes();
    Ok([&[VALUE_FORMAT][..], &dimensions, components, metadata].concat().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scrolled_points_keep_their_bits_and_their_text() {
        let body = br#"{"lost":["c"],"next_cursor":"n","points":[
            {"id":"a","vector":"AACAPwAAAMA=","metadata":{"z":1.50,"a":1}},{"id":"b","vector":"AAAAgAEAAAA="}]}"#;
        let Page { rows, lost, next } = Vectors.rows_of_scroll(body).unwrap();
        assert_eq!(&rows[0].value[..], b"\x01\x02\0\0\0\0\0\x80\x3f\0\0\0\xc0{\"z\":1.50,\"a\":1}");
        assert_eq!(&rows[1].value[..], b"\x01\x02\0\0\0\0\0\0\x80\x01\0\0\0");
        assert_eq!((lost, next.as_deref()), (vec!["c".to_owned()], Some("n")));
        let (_, written) = Vectors.write_request(&rows).unwrap();
        assert!(body.ends_with(written.strip_prefix(br#"{"points":["#).unwrap()));
        assert!(Vectors.rows_of_scroll(br#"{"points":[]}"#).is_err());
    }
}
