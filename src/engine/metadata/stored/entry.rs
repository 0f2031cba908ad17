//! Encodes a log entry as JSON. The commands of versions 1 to 4 are in the field `command`, and all later ones in `extension`.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::engine::metadata::command::{Command, RequestKey};
use crate::engine::metadata::entry::{LogEntry, Op};

impl Serialize for LogEntry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { version, actor, key, op } = self;
        let command = op.as_command();
        let extension = command.is_none().then_some(op);
        Encoded { version: *version, actor, key: key.as_ref(), command, extension }.serialize(serializer)
    }
}

#[derive(Serialize)]
struct Encoded<'a> {
    version: u32,
    actor: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a RequestKey>,
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<&'a Command>,
    #[serde(skip_serializing_if = "Option::is_none")]
    extension: Option<&'a Op>,
}

/// An entry as it is decoded. `flatten` would buffer the command, and ignore unknown fields.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Decoded {
    version: u32,
    actor: String,
    key: Option<RequestKey>,
    command: Option<Command>,
    extension: Option<Op>,
}

impl<'de> Deserialize<'de> for LogEntry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Decoded { version, actor, key, command, extension } = Decoded::deserialize(deserializer)?;
        let Some(op) = command.map(Op::Command).xor(extension) else {
            return Err(de::Error::custom("an entry must have either `command` or `extension`"));
        };
        Ok(Self { version, actor, key, op })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_without_an_operation_or_with_an_unknown_field_is_refused() {
        let error = |json| serde_json::from_str::<LogEntry>(json).unwrap_err().to_string();
        assert!(error(r#"{"version":5,"actor":"a"}"#).contains("either `command` or `extension`"));
        assert!(error(r#"{"version":5,"actor":"a","colour":1}"#).contains("unknown field `colour`"));
        assert!(error(r#"{"version":5,"actor":"a","extension":{"fly":1}}"#).contains("unknown variant"));
        assert!(error(r#"{"version":5,"actor":"a","extension":{"command":1}}"#).contains("unknown variant"));
    }
}
