//! Names the partitions of a collection. A key's *partition* is its text before the collection's first separator.
//!
//! Invariant: a [`Partition`] is not empty and lacks its separator. So no partition's prefix begins with another's, and each
//! partition is one range of keys.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize, Serializer};
use smol_str::{SmolStr, format_smolstr};

use super::hash_of_key;

/// Why a text is not valid in a partitioned collection. It quotes no name or key, since control nodes must not log those.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PartitionError {
    /// The text is not a [`Separator`].
    #[error("a partition separator must be one printable ASCII character")]
    InvalidSeparator,
    /// The text is not a [`PartitionHash`].
    #[error("a partition's hash must be 16 lower-case hex digits")]
    InvalidHash,
    /// A key lacks the separator.
    #[error(
        "an id in this collection must begin with its partition and the separator `{0}`, as in `acme{0}doc-1`"
    )]
    NoSeparator(Separator),
    /// A partition's name is empty, or a key begins with the separator.
    #[error("a partition must not be empty")]
    Empty,
    /// A partition's name has the separator.
    #[error("a partition must not contain the separator `{0}`")]
    HasSeparator(Separator),
    /// A request names a partition of a collection without partitions.
    #[error("the collection has no partitions, since it was created without a `partition_separator`")]
    NotPartitioned,
}

/// The printable ASCII character that ends the partition in each key of a collection. In JSON, it is a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
#[serde(try_from = "String")]
pub struct Separator(u8);

impl Separator {
    /// Checks a character.
    ///
    /// # Errors
    /// Unless it is from ` ` to `~`.
    pub const fn new(character: char) -> Result<Self, PartitionError> {
        match character {
            ' '..='~' => Ok(Self(character as u8)),
            _ => Err(PartitionError::InvalidSeparator),
        }
    }

    /// Returns the character.
    pub fn as_char(self) -> char {
        char::from(self.0)
    }

    /// Returns the name of the partition of `key`.
    ///
    /// # Errors
    /// If the key lacks the separator, or begins with it.
    pub fn partition_of(self, key: &str) -> Result<&str, PartitionError> {
        match key.split_once(self.as_char()) {
            None => Err(PartitionError::NoSeparator(self)),
            Some(("", _)) => Err(PartitionError::Empty),
            Some((name, _)) => Ok(name),
        }
    }
}

impl fmt::Display for Separator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.as_char(), f)
    }
}

impl FromStr for Separator {
    type Err = PartitionError;

    fn from_str(text: &str) -> Result<Self, PartitionError> {
        text.parse().map_or(Err(PartitionError::InvalidSeparator), Self::new)
    }
}

impl TryFrom<String> for Separator {
    type Error = PartitionError;

    fn try_from(text: String) -> Result<Self, PartitionError> {
        text.parse()
    }
}

impl Serialize for Separator {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// The XXH64 of a partition's name. In JSON, it is 16 hex digits, since many parsers lose integers above 2^53.
///
/// It only routes. Two names may have the same hash, so select keys with [`Partition::contains`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
#[serde(try_from = "String")]
pub struct PartitionHash(pub(super) u64);

impl PartitionHash {
    /// Hashes a partition's name.
    pub fn of(name: &str) -> Self {
        Self(hash_of_key(name))
    }
}

impl From<u64> for PartitionHash {
    fn from(hash: u64) -> Self {
        Self(hash)
    }
}

impl fmt::Display for PartitionHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for PartitionHash {
    type Err = PartitionError;

    fn from_str(text: &str) -> Result<Self, PartitionError> {
        let is_canonical =
            text.len() == 16 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        u64::from_str_radix(text, 16)
            .ok()
            .filter(|_| is_canonical)
            .map(Self)
            .ok_or(PartitionError::InvalidHash)
    }
}

impl TryFrom<String> for PartitionHash {
    type Error = PartitionError;

    fn try_from(text: String) -> Result<Self, PartitionError> {
        text.parse()
    }
}

impl Serialize for PartitionHash {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// A partition's checked name, with its collection's separator. In JSON, it is its [prefix](Partition::prefix). Cloning is cheap.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
#[serde(try_from = "String")]
pub struct Partition {
    prefix: SmolStr,
    separator: Separator,
}

impl Partition {
    /// Checks a name.
    ///
    /// # Errors
    /// If it is empty, or has the separator.
    pub fn new(name: &str, separator: Separator) -> Result<Self, PartitionError> {
        if name.is_empty() {
            return Err(PartitionError::Empty);
        }
        if name.contains(separator.as_char()) {
            return Err(PartitionError::HasSeparator(separator));
        }
        Ok(Self { prefix: format_smolstr!("{}{}", name, separator), separator })
    }

    /// Checks a name for a collection that may have no separator.
    ///
    /// # Errors
    /// If it has none, and as [`Partition::new`].
    pub fn in_collection(name: &str, separator: Option<Separator>) -> Result<Self, PartitionError> {
        Self::new(name, separator.ok_or(PartitionError::NotPartitioned)?)
    }

    /// Returns the partition of `key`.
    ///
    /// # Errors
    /// As [`Separator::partition_of`].
    pub fn of_key(key: &str, separator: Separator) -> Result<Self, PartitionError> {
        Self::new(separator.partition_of(key)?, separator)
    }

    /// Returns the name.
    pub fn name(&self) -> &str {
        &self.prefix()[..self.prefix.len() - 1]
    }

    /// Returns the collection's separator.
    pub fn separator(&self) -> Separator {
        self.separator
    }

    /// Returns the hash of the name.
    pub fn hash(&self) -> PartitionHash {
        PartitionHash::of(self.name())
    }

    /// Returns the name followed by the separator. That is also the partition's lowest key.
    pub fn prefix(&self) -> &str {
        self.prefix.as_str()
    }

    /// Returns the lowest text above all keys of the partition. Its keys are exactly those in `prefix()..end()`.
    pub fn end(&self) -> String {
        format!("{}{}", self.name(), char::from(self.separator.0 + 1))
    }

    /// Whether `key` is in the partition.
    #[inline]
    pub fn contains(&self, key: &str) -> bool {
        key.starts_with(self.prefix())
    }
}

/// Parses a [prefix](Partition::prefix).
impl TryFrom<String> for Partition {
    type Error = PartitionError;

    fn try_from(mut prefix: String) -> Result<Self, PartitionError> {
        let separator = Separator::new(prefix.pop().ok_or(PartitionError::Empty)?)?;
        Self::new(&prefix, separator)
    }
}

impl Serialize for Partition {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.prefix())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn json_forms_are_strings_and_are_checked() {
        let partition = Partition::new("ключ", Separator::new('"').unwrap()).unwrap();
        let all = (partition.separator(), PartitionHash::from(0xab), partition);
        assert_eq!(json!(all), json!(["\"", "00000000000000ab", "ключ\""]));
        assert_eq!(from_value::<(Separator, PartitionHash, Partition)>(json!(all)).unwrap(), all);
        for text in ["", "//", "é", "\n", "\u{7f}", "\u{12f}"] {
            assert!(from_value::<Separator>(json!(text)).is_err(), "{text:?}");
        }
        for text in ["ab", "00000000000000AB", "+0000000000000ab", "000000000000000ab"] {
            assert!(from_value::<PartitionHash>(json!(text)).is_err(), "{text:?}");
        }
        for text in ["", "/", "a/b/", "ключ"] {
            assert!(from_value::<Partition>(json!(text)).is_err(), "{text:?}");
        }
    }

    proptest! {
        /// The alphabets have the neighbours of both separators, and make names that are prefixes of each other.
        #[test]
        fn a_partition_is_one_range_of_keys(name in "[.0é]{1,2}", rest in "[./0}~\u{7f}é]{0,3}", separator in "[/~]") {
            let separator: Separator = separator.parse().unwrap();
            let partition = Partition::new(&name, separator).unwrap();
            for key in [format!("{name}{rest}"), rest] {
                let is_member = separator.partition_of(&key) == Ok(name.as_str());
                prop_assert_eq!(partition.contains(&key), is_member);
                prop_assert_eq!((partition.prefix().to_owned()..partition.end()).contains(&key), is_member);
            }
        }
    }
}
