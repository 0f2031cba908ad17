//! Reads the file of example values and queries.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use ruvector_cluster_protocol::json::from_slice;
use ruvector_cluster_server::json;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::protocol::BATCH_BYTES;

/// Each comparison builds an index with up to this many rows, so more values would only slow the check down.
const MAX_VALUES: usize = 256;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `values` and `queries`")]
pub(super) struct Samples {
    config: Option<Box<RawValue>>,
    /// Distinct.
    pub(super) values: Vec<Box<RawValue>>,
    pub(super) queries: Vec<Box<RawValue>>,
}

impl Samples {
    pub(super) fn read(path: &Path) -> Result<Self, String> {
        let mut bytes = Vec::new();
        let read =
            File::open(path).and_then(|file| file.take(BATCH_BYTES as u64 + 1).read_to_end(&mut bytes));
        if read.map_err(|error| error.to_string())? > BATCH_BYTES {
            return Err(format!("the file is larger than {} MiB", BATCH_BYTES >> 20));
        }
        Self::parse(&bytes)
    }

    fn parse(bytes: &[u8]) -> Result<Self, String> {
        if str::from_utf8(bytes).is_err() {
            return Err("the file has another encoding, such as UTF-16: save it as UTF-8".to_owned());
        }
        let parsed = from_slice(bytes.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(bytes));
        let Self { config, values, queries } = parsed.map_err(|error| error.to_string())?;
        let (mut values, mut seen) = (compact_all(&values, "values")?, BTreeSet::new());
        values.retain(|value| seen.insert(value.get().to_owned()));
        values.truncate(MAX_VALUES);
        if values.len() < 2 || queries.is_empty() {
            return Err(
                "`values` needs at least 2 different values, and `queries` at least 1 query".to_owned()
            );
        }
        Ok(Self { config, values, queries: compact_all(&queries, "queries")? })
    }

    pub(super) fn config(&self) -> &RawValue {
        self.config.as_deref().unwrap_or(RawValue::NULL)
    }
}

/// Converts JSON as the sidecar's routes do.
fn compact_all(all: &[Box<RawValue>], field: &str) -> Result<Vec<Box<RawValue>>, String> {
    all.iter()
        .map(|json| {
            RawValue::from_string(json::compact(json.as_ref().into(), field)?)
                .map_err(|error| error.to_string())
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_cause() {
        assert_eq!(
            Samples::parse(b"\xEF\xBB\xBF{\"values\": [1,\r\n 2, 1], \"queries\": [null]}")
                .unwrap()
                .values
                .len(),
            2
        );
        for (text, cause) in [
            (&b"\xFF\xFE{\0"[..], "UTF-16"),
            (br#"{"values":[[1],[ 1 ]],"queries":[1]}"#, "2 different values"),
            (br#"{"values":[1,2]}"#, "`queries`"),
            (br#"{"values":[1,2],"queries":[1],"confg":1}"#, "`confg`"),
            (br#"{"values":[1,1e999],"queries":[1]}"#, "1e999 in `values`"),
        ] {
            let error = Samples::parse(text).err().unwrap();
            assert!(error.contains(cause), "{error}");
        }
    }
}
