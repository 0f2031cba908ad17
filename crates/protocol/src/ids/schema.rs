//! JSON schemas for the identifier and decimal types that have custom serialization.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

use super::{MAX_NODE_ID_BYTES, NodeId, Thousandths};
use crate::hashing::{PartitionHash, Separator};
use crate::wire::MinInSync;

macro_rules! inline_schema {
    ($type:ident, $schema:tt) => {
        impl JsonSchema for $type {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> Cow<'static, str> {
                stringify!($type).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!($schema)
            }
        }
    };
}

inline_schema!(NodeId, { "type": "string", "pattern": format!("^[A-Za-z0-9._-]{{1,{MAX_NODE_ID_BYTES}}}$") });
inline_schema!(Thousandths, { "type": "number", "minimum": 0, "maximum": 999_999_999_999.999, "multipleOf": 0.001 });
inline_schema!(Separator, { "type": "string", "pattern": "^[ -~]$", "maxLength": 1 });
inline_schema!(PartitionHash, { "type": "string", "pattern": "^[0-9a-f]{16}$", "maxLength": 16 });
inline_schema!(MinInSync, { "anyOf": [{ "type": "integer", "minimum": 1, "maximum": 7 }, { "type": "string", "const": "auto" }] });
