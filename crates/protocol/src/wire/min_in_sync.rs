//! Wire types for the setting `min_in_sync`, and for the copies of a shard that has fallen below it.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::ids::{NodeId, Position};

/// A value of the setting `min_in_sync`: `"auto"`, or a number of copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum MinInSync {
    /// A shard needs 2 in-sync copies once it can have three and has two. Until then it needs 1.
    #[default]
    Auto,
    /// Every shard needs this many in-sync copies.
    Fixed(u32),
}

impl MinInSync {
    /// The minimum that `auto` raises a shard to.
    pub const AUTO_COPIES: u32 = 2;
    /// The replication factor, and the number of data nodes, from which `auto` does that. One node can then stop without
    /// blocking writes.
    pub const AUTO_FROM: u32 = 3;

    /// Combines the two fields of a response. A control node before 0.1.18 sends no mode, and its 1 becomes `auto`.
    pub fn from_fields(min_in_sync: u32, mode: Option<MinInSyncMode>) -> Self {
        if min_in_sync == 1 && mode != Some(MinInSyncMode::Fixed) {
            Self::Auto
        } else {
            Self::Fixed(min_in_sync)
        }
    }

    /// Returns the lowest minimum that a shard can have with this value. Responses show it as `min_in_sync`.
    pub fn lowest(self) -> u32 {
        match self {
            Self::Auto => 1,
            Self::Fixed(copies) => copies,
        }
    }

    /// Returns what responses show as `min_in_sync_mode`.
    pub fn mode(self) -> MinInSyncMode {
        match self {
            Self::Auto => MinInSyncMode::Auto,
            Self::Fixed(_) => MinInSyncMode::Fixed,
        }
    }
}

impl From<u32> for MinInSync {
    fn from(copies: u32) -> Self {
        Self::Fixed(copies)
    }
}

impl fmt::Display for MinInSync {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Auto => f.write_str("auto"),
            Self::Fixed(copies) => copies.fmt(f),
        }
    }
}

impl FromStr for MinInSync {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.eq_ignore_ascii_case("auto") {
            return Ok(Self::Auto);
        }
        text.parse().map(Self::Fixed).map_err(|_| format!("{text:?} is not a number of copies, or auto"))
    }
}

impl Serialize for MinInSync {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Auto => serializer.serialize_str("auto"),
            Self::Fixed(copies) => serializer.serialize_u32(*copies),
        }
    }
}

impl<'de> Deserialize<'de> for MinInSync {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NumberOrAuto)
    }
}

struct NumberOrAuto;

impl de::Visitor<'_> for NumberOrAuto {
    type Value = MinInSync;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a number of copies, or \"auto\"")
    }

    fn visit_u64<E: de::Error>(self, copies: u64) -> Result<MinInSync, E> {
        let too_large = |_| E::invalid_value(de::Unexpected::Unsigned(copies), &self);
        u32::try_from(copies).map(MinInSync::Fixed).map_err(too_large)
    }

    /// As in JSON Schema, `2.0` is an integer.
    fn visit_f64<E: de::Error>(self, copies: f64) -> Result<MinInSync, E> {
        if copies.fract() == 0.0 && copies >= 0.0 {
            self.visit_u64(copies as u64)
        } else {
            Err(E::invalid_type(de::Unexpected::Float(copies), &self))
        }
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<MinInSync, E> {
        if text == "auto" {
            Ok(MinInSync::Auto)
        } else {
            Err(E::invalid_value(de::Unexpected::Str(text), &self))
        }
    }
}

/// How the minimum of each shard follows from the setting `min_in_sync`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum MinInSyncMode {
    /// Each shard has its own minimum, 1 or 2.
    Auto,
    /// `min_in_sync` is the minimum of every shard.
    Fixed,
}

/// The copies that left the in-sync set as it fell below its minimum. No write was acknowledged since, so they have every
/// acknowledged write, and can replace the primary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct CompleteCopies {
    /// Their nodes, sorted.
    pub nodes: Vec<NodeId>,
    /// Clients may have read the writes up to this position, even unacknowledged ones. Absent until a primary has reported it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_upto: Option<Position>,
    /// No acknowledged write is above this position. Absent until a primary has reported it whose disk is known not to be
    /// rolled back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acknowledged_upto: Option<Position>,
}

/// The end of a primary's log, which doesn't grow while its shard has complete copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Seal {
    /// The position of the primary's last write.
    pub position: Position,
    /// Whether the primary has made sure, since its process started, that it has every acknowledged write.
    pub verified: bool,
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn setting_is_a_number_or_auto() {
        for (value, setting) in [(json!("auto"), MinInSync::Auto), (json!(2), MinInSync::Fixed(2))] {
            assert_eq!(from_value::<MinInSync>(value.clone()).unwrap(), setting);
            assert_eq!(json!(setting), value);
            assert_eq!(setting.to_string().parse(), Ok(setting));
        }
        assert_eq!(from_value::<MinInSync>(json!(2.0)).unwrap(), MinInSync::Fixed(2));
        for value in [json!("2"), json!(-1), json!(1.5), json!(1_u64 << 32), json!(true)] {
            let why = from_value::<MinInSync>(value).unwrap_err().to_string();
            assert!(why.contains("a number of copies, or \"auto\""), "{why}");
        }
    }

    #[test]
    fn one_without_a_mode_is_auto() {
        assert_eq!(MinInSync::from_fields(1, None), MinInSync::Auto);
        assert_eq!(MinInSync::from_fields(2, None), MinInSync::Fixed(2));
        assert_eq!(MinInSync::from_fields(1, Some(MinInSyncMode::Fixed)), MinInSync::Fixed(1));
    }
}
