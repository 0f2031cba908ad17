//! Encodes the requests to the program, and decodes its responses. Each is one line of JSON. This module does no I/O.

use std::path::Path;

use ruvector_cluster_protocol::hashing::Partition;
use ruvector_cluster_protocol::ids::Position;
use ruvector_cluster_protocol::json::from_slice;
use ruvector_cluster_server::json::JsonText;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

/// The environment variable with the path of the socket.
pub(crate) const SOCKET_VARIABLE: &str = "RUVECTOR_SOCKET";
/// The maximum length of a line.
pub(crate) const MAX_LINE_BYTES: usize = 16 << 20;
/// The maximum number of keys in `apply`, and of values in `validate`.
pub(crate) const MAX_BATCH_KEYS: usize = 512;
/// A batch ends with the value that makes it reach this size. With one more value and escaped keys, it fits into a line.
pub(crate) const BATCH_BYTES: usize = 4 << 20;
const VERSION: u64 = 1;
/// Health shows this much of an index version.
const MAX_INDEX_VERSION_BYTES: usize = 64;
/// How many characters of a program's error are kept, and of an invalid line are shown.
const ERROR_CHARS: usize = 1_000;
const SHOWN_CHARS: usize = 60;

#[derive(Serialize)]
#[serde(tag = "op", rename_all = "lowercase")]
pub(crate) enum Request<'a> {
    Connect,
    Open {
        dir: &'a Path,
        config: &'a RawValue,
    },
    Stamps {
        #[serde(skip_serializing_if = "Option::is_none")]
        cursor: Option<&'a RawValue>,
    },
    Apply {
        put: Vec<Put<'a>>,
        remove: Vec<&'a str>,
    },
    Query {
        query: &'a RawValue,
        #[serde(skip_serializing_if = "Option::is_none")]
        partition: Option<&'a str>,
        /// The start of that partition's keys.
        #[serde(skip_serializing_if = "Option::is_none")]
        prefix: Option<&'a str>,
    },
    Validate {
        config: &'a RawValue,
        values: &'a [JsonText<&'a str>],
    },
}

#[derive(Serialize)]
pub(crate) struct Put<'a> {
    pub(crate) key: &'a str,
    pub(crate) stamp: String,
    pub(crate) value: JsonText<&'a str>,
}

/// What a program declares in its first line.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Declared {
    /// Empty if it has none.
    pub(crate) index_version: String,
    /// Identifies the code that it has loaded. Empty if it doesn't say.
    pub(crate) source_hash: String,
    /// Its queries filter by `prefix`.
    pub(crate) partitions: bool,
}

/// The response to `open` and `validate`.
#[derive(Deserialize)]
pub(crate) struct Done {}

/// The response to `stamps`.
#[derive(Deserialize)]
pub(crate) struct Stamps {
    pub(crate) rows: Option<Vec<(String, String)>>,
    pub(crate) cursor: Option<Box<RawValue>>,
}

/// The response to `apply`.
#[derive(Deserialize)]
pub(crate) struct Applied {
    pub(crate) rejected: Option<Vec<String>>,
}

/// The response to `query`.
#[derive(Deserialize)]
pub(crate) struct Answer {
    pub(crate) result: JsonText,
}

/// Why a line is not the expected response.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Unexpected {
    /// The program's `error`.
    Error(String),
    Invalid(String),
}

impl<'a> Request<'a> {
    pub(crate) fn query(query: &'a RawValue, partition: Option<&'a Partition>) -> Self {
        Self::Query {
            query,
            partition: partition.map(Partition::name),
            prefix: partition.map(Partition::prefix),
        }
    }

    pub(crate) fn op(&self) -> &'static str {
        match self {
            Self::Connect => "connect",
            Self::Open { .. } => "open",
            Self::Stamps { .. } => "stamps",
            Self::Apply { .. } => "apply",
            Self::Query { .. } => "query",
            Self::Validate { .. } => "validate",
        }
    }

    pub(crate) fn encode(&self) -> serde_json::Result<String> {
        let mut line = serde_json::to_string(self)?;
        if !line.is_ascii() || line.contains('\n') || line.contains('\r') {
            // Some line readers, such as that of Node.js, also split at Unicode's line breaks.
            for (from, to) in [
                ('\n', " "),
                ('\r', " "),
                ('\u{85}', "\\u0085"),
                ('\u{2028}', "\\u2028"),
                ('\u{2029}', "\\u2029"),
            ] {
                if line.contains(from) {
                    line = line.replace(from, to);
                }
            }
        }
        line.push('\n');
        Ok(line)
    }
}

/// Returns the length of `json` in a request, where line breaks are escaped.
pub(crate) fn encoded_bytes(json: &str) -> usize {
    let growth = |character| match character {
        '\u{85}' => 4,
        '\u{2028}' | '\u{2029}' => 3,
        _ => 0,
    };
    json.len() + if json.is_ascii() { 0 } else { json.chars().map(growth).sum() }
}

/// Returns the stamp of the write at `position`.
pub(crate) fn stamp_of(position: Position) -> String {
    format!("{}.{}", position.epoch, position.n)
}

pub(crate) fn decode<T: DeserializeOwned>(line: &[u8]) -> Result<T, Unexpected> {
    #[derive(Deserialize)]
    struct Failure<'a> {
        #[serde(borrow)]
        error: Option<&'a RawValue>,
    }
    let invalid = |why: &str| Unexpected::Invalid(format!("{why}: {}", shown(line)));
    if !line.trim_ascii_start().starts_with(b"{") {
        return Err(invalid("not a JSON object"));
    }
    let Failure { error } = from_slice(line).map_err(|error| invalid(&error.to_string()))?;
    if let Some(error) = error {
        let text = serde_json::from_str(error.get()).unwrap_or_else(|_| error.get().to_owned());
        return Err(Unexpected::Error(text.chars().take(ERROR_CHARS).collect()));
    }
    from_slice(line).map_err(|error| invalid(&error.to_string()))
}

/// Checks the first line of the first connection.
pub(crate) fn parse_greeting(line: &[u8]) -> Result<Declared, String> {
    #[derive(Deserialize)]
    struct Greeting {
        protocol: u64,
        index_version: Option<Value>,
        source_hash: Option<Value>,
        /// An older program may use this name for something else.
        partitions: Option<Value>,
    }
    match decode(line) {
        Ok(Greeting { protocol: VERSION, index_version, source_hash, partitions }) => Ok(Declared {
            index_version: text_of_version(index_version)?,
            source_hash: source_hash.map(|hash| hash.to_string()).unwrap_or_default(),
            partitions: partitions == Some(Value::Bool(true)),
        }),
        Ok(Greeting { protocol, .. }) => {
            Err(format!("the program speaks protocol {protocol}, but this sidecar speaks {VERSION}"))
        }
        Err(_) => Err(format!(
            r#"the program's first line must be {{"protocol": {VERSION}}}, but is {}"#,
            shown(line)
        )),
    }
}

fn text_of_version(index_version: Option<Value>) -> Result<String, String> {
    match index_version {
        None => Ok(String::new()),
        Some(Value::Number(number)) => Ok(number.to_string()),
        Some(Value::String(text)) if text.len() <= MAX_INDEX_VERSION_BYTES => Ok(text),
        Some(_) => Err(format!(
            "the program's `index_version` must be a number, or a string of at most {MAX_INDEX_VERSION_BYTES} bytes"
        )),
    }
}

/// Quotes the start of the program's output.
pub(crate) fn shown(bytes: &[u8]) -> String {
    let start = String::from_utf8_lossy(&bytes[..bytes.len().min(4 * SHOWN_CHARS)]);
    let shown: String = start.trim_end().chars().take(SHOWN_CHARS).collect();
    format!("{shown:?}{}", if shown.len() < bytes.trim_ascii_end().len() { "..." } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_is_one_line_for_every_line_reader() {
        let text = "\"ä\u{85}\u{2028}\u{2029}\\n\"";
        let query = RawValue::from_string(format!("[\r\n{text}]")).unwrap();
        let line = Request::query(&query, None).encode().unwrap();
        let escaped = r#""ä\u0085\u2028\u2029\n""#;
        assert_eq!(line, format!("{{\"op\":\"query\",\"query\":[  {escaped}]}}\n"));
        assert_eq!(encoded_bytes(text), escaped.len());
    }

    #[test]
    fn errors_are_told_apart_from_garbage() {
        let answer = |line: &str| decode::<Answer>(line.as_bytes()).map(|answer| String::from(answer.result));
        assert_eq!(answer(r#"{"result":null,"error":null,"took":3}"#).unwrap(), "null");
        assert_eq!(answer(r#"{"error":"no"}"#), Err(Unexpected::Error("no".to_owned())));
        assert_eq!(answer(r#"{"error":{"code":1}}"#), Err(Unexpected::Error(r#"{"code":1}"#.to_owned())));
        for line in ["", "{}", "[null]", "null", r#"{"result":NaN}"#, r#"{"result":1}{"result":1}"#] {
            assert!(matches!(answer(line), Err(Unexpected::Invalid(_))), "{line}");
        }
    }

    #[test]
    fn index_version_is_a_short_string_or_a_number() {
        let version =
            |json: &str| parse_greeting(format!(r#"{{"protocol":1,"index_version":{json}}}"#).as_bytes());
        assert_eq!(["null", "2", r#""2""#].map(|json| version(json).unwrap().index_version), ["", "2", "2"]);
        for json in ["[]", &format!("{:?}", "x".repeat(65))] {
            assert!(version(json).unwrap_err().contains("`index_version` must be"));
        }
    }

    #[test]
    fn greeting_names_both_versions() {
        assert_eq!(parse_greeting(br#"{"protocol": 1, "name": "x"}"#), Ok(Declared::default()));
        assert_eq!(parse_greeting(br#"{"protocol": 1, "partitions": 8}"#), Ok(Declared::default()));
        assert!(
            parse_greeting(br#"{"protocol":2}"#)
                .unwrap_err()
                .contains("protocol 2, but this sidecar speaks 1")
        );
        assert!(parse_greeting(b"hello\n").unwrap_err().ends_with(r#"but is "hello""#));
    }
}
