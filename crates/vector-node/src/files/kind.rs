//! Describes `vector-node` to the backup commands.

use bytes::Bytes;
use ruvector_cluster_backup::kind::{Kind, Layout};
use ruvector_cluster_protocol::wire::CollectionConfig;
use ruvector_cluster_server::json::JsonText;

/// The fields of `GET /v1/info` that are also fields of a config.
const CONFIG_FIELDS: [&str; 4] = ["dimensions", "metric", "index", "quantization"];
/// The format of values on all nodes.
const VALUE_FORMAT: u8 = 1;

pub(super) struct Vectors;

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
    fn value_keeps_its_bits_and_its_text() {
        let metadata = serde_json::from_str(r#"{"z":1.50,"a":1}"#).unwrap();
        let value = value_of(b"\0\0\x80\x3f\0\0\0\xc0", Some(metadata)).unwrap();
        assert_eq!(&value[..], b"\x01\x02\0\0\0\0\0\x80\x3f\0\0\0\xc0{\"z\":1.50,\"a\":1}");
        assert_eq!(
            &value_of(b"\0\0\0\x80\x01\0\0\0", None).unwrap()[..],
            b"\x01\x02\0\0\0\0\0\0\x80\x01\0\0\0"
        );
    }
}
