//! Keeps other partitions' keys out of what a program returns for one partition. This module does no I/O.
//!
//! The program does the filtering. A result with a foreign key is withheld as a whole, since that hit has probably displaced one of
//! the partition's own.
//!
//! Caveat: a hit's other fields are opaque. They may quote a value, in which any text can look like a key.

use ruvector_cluster_protocol::hashing::{Partition, Separator};
use ruvector_cluster_server::json::JsonText;
use serde::Deserialize;

use crate::program::CallError;

/// The error for a program that doesn't filter.
pub(crate) const UNDECLARED: &str = "the sidecar's program does not support partitioned collections: it must filter its queries \
     by `prefix`, and declare `\"partitions\": true` in its first line (in Python, `serve(..., partitions=True)`)";
/// The same for health, which shows 256 bytes, and conceals text in double quotes as a key.
pub(crate) const UNDECLARED_FAULT: &str = "the program does not support partitioned collections, so their writes and queries \
     with `partition` get 501: it must filter by `prefix`, and declare `partitions` (in Python, `serve(..., partitions=True)`)";
const WITHHELD: &str = "the details may name another partition's key, so only the node's log has them";

#[derive(Deserialize)]
struct Hit {
    key: String,
}

/// Checks that `result` has only keys of `partition`. The error quotes nothing.
pub(crate) fn check_result(result: JsonText<&str>, partition: &Partition) -> Result<(), &'static str> {
    // A number, a boolean or null can't name a key.
    if !result.get().starts_with(['[', '{', '"']) {
        return Ok(());
    }
    match serde_json::from_str::<Vec<Hit>>(result.get()) {
        Ok(hits) if hits.iter().all(|hit| partition.contains(&hit.key)) => Ok(()),
        Ok(_) => Err("the program returned a key of another partition: it must filter by `prefix`"),
        Err(_) => Err(
            "the program's result for a partition must be a list of objects with `key`, a number, a boolean or null",
        ),
    }
}

/// Returns the text of `error` for a client. With a `separator`, that is one that can't contain a key.
pub(crate) fn describe(error: &CallError, separator: Option<Separator>) -> String {
    let text = error.to_string();
    // Every key has the separator.
    if !separator.is_some_and(|separator| text.contains(separator.as_char())) {
        return text;
    }
    match error {
        CallError::Refused(_) => format!("the program returned an error; {WITHHELD}"),
        // A failure quotes the invalid response, which may even belong to another call.
        CallError::Unsent(_) | CallError::Failed(_) => format!("the program has failed; {WITHHELD}"),
        // This text is the sidecar's own.
        CallError::Late(_) => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_passes_only_if_all_its_keys_are_known_to_be_inside() {
        let partition = Partition::new("é", "/".parse().unwrap()).unwrap();
        let passes = |json: &str| check_result(serde_json::from_str(json).unwrap(), &partition).is_ok();
        for json in ["[]", "null", "-1.5", "true", r#"[{"key":"é/"},{"key":"\u00e9\/1","url":"b/1"}]"#] {
            assert!(passes(json), "{json}");
        }
        for json in [
            r#"[{"key":"é/1"},{"key":"éb/1"}]"#,
            r#"[{"key":"é"}]"#,
            r#"[{"key":"é/1","key":"b/1"}]"#,
            r#"[{"key":"b/1","key":"é/1"}]"#,
            r#"[{"id":"b/1"}]"#,
            r#"[["é/1","b/1"]]"#,
            r#"["b/1"]"#,
            r#" {"b/1":1}"#,
            r#""b/1""#,
        ] {
            assert!(!passes(json), "{json}");
        }
    }
}
