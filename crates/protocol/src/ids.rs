//! Defines the identifier types that all crates share, such as node and shard ids. Also defines a fixed-point decimal type.
//!
//! Each type is a newtype with one meaning. Invalid values can't be constructed, so a value from the network or from disk is
//! validated exactly once, when it is parsed.

#[cfg(feature = "schema")]
mod schema;
mod write_id;

use std::cmp::Ordering;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smol_str::SmolStr;

pub use write_id::WriteId;

/// Maximum length of a node id, in bytes (docs/reference/api.md, "Conventions").
const MAX_NODE_ID_BYTES: usize = 64;

/// The name of a data node or control node: 1 to 64 characters of `A-Z a-z 0-9 . _ -`. Cloning is cheap.
// Up to 23 bytes are stored inline, so that comparing and copying the keys of a map touches no other memory.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NodeId(SmolStr);

/// The order of the strings. Ids are short, so an inlined loop is faster than the call to `memcmp` that `str` makes.
impl Ord for NodeId {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let (mut a, mut b) = (self.0.as_bytes(), other.0.as_bytes());
        while let (Some((x, rest_a)), Some((y, rest_b))) =
            (a.split_first_chunk::<8>(), b.split_first_chunk::<8>())
        {
            if x != y {
                return u64::from_be_bytes(*x).cmp(&u64::from_be_bytes(*y));
            }
            (a, b) = (rest_a, rest_b);
        }
        a.iter().cmp(b)
    }
}

impl PartialOrd for NodeId {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The error for a string that is not a valid [`NodeId`].
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid node id: use 1 to 64 characters of A-Z a-z 0-9 . _ -")]
pub struct InvalidNodeId(String);

impl NodeId {
    /// Validates `id` and creates a node id from it.
    ///
    /// # Errors
    /// [`InvalidNodeId`] when it is empty, longer than 64 bytes, or has another character.
    pub fn new(id: &str) -> Result<Self, InvalidNodeId> {
        let legal = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
        if id.is_empty() || id.len() > MAX_NODE_ID_BYTES || !id.bytes().all(legal) {
            return Err(InvalidNodeId(id.chars().take(80).collect()));
        }
        Ok(Self(id.into()))
    }

    /// Returns the id as a string slice.
    #[inline]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

// Not derived, since the derived code would allocate a `String` first, and a map has millions of ids.
impl Serialize for NodeId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for NodeId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Checked;
        impl Visitor<'_> for Checked {
            type Value = NodeId;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string")
            }
            fn visit_str<E: serde::de::Error>(self, id: &str) -> Result<NodeId, E> {
                NodeId::new(id).map_err(E::custom)
            }
        }
        deserializer.deserialize_str(Checked)
    }
}

impl std::str::FromStr for NodeId {
    type Err = InvalidNodeId;
    fn from_str(id: &str) -> Result<Self, Self::Err> {
        Self::new(id)
    }
}

impl From<NodeId> for String {
    fn from(id: NodeId) -> Self {
        id.as_str().to_owned()
    }
}

impl From<&NodeId> for String {
    fn from(id: &NodeId) -> Self {
        id.as_str().to_owned()
    }
}

// Programs that use the embedded library have node ids as strings.
impl TryFrom<String> for NodeId {
    type Error = InvalidNodeId;
    fn try_from(id: String) -> Result<Self, Self::Error> {
        Self::new(&id)
    }
}

impl TryFrom<&String> for NodeId {
    type Error = InvalidNodeId;
    fn try_from(id: &String) -> Result<Self, Self::Error> {
        Self::new(id)
    }
}

// There is no reverse impl: it would break type inference in programs that compare node ids with an empty list.
impl PartialEq<NodeId> for String {
    fn eq(&self, other: &NodeId) -> bool {
        self == other.as_str()
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Validates an advertised `host:port`. The host must be a name, or an IPv4 or bracketed IPv6 address of a single machine. The
/// port must not be 0.
///
/// # Errors
/// A message that says what was expected.
pub fn check_host_port(text: &str) -> Result<(), String> {
    if let Some((_, address)) = text.rsplit_once('@') {
        return Err(format!("\"***@{address}\" is not HOST:PORT: leave out the user name and the password"));
    }
    let refuse = || format!("{:?} is not HOST:PORT", ruvector_cluster_security::redact(text));
    let (host, port) = text.rsplit_once(':').ok_or_else(refuse)?;
    let legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let bracketed = host.strip_prefix('[').and_then(|h| h.strip_suffix(']'));
    let ip = match bracketed {
        Some(v6) => Some(IpAddr::V6(v6.parse().map_err(|_| refuse())?)),
        None if host.is_empty() || host.len() > 253 || !host.chars().all(legal) => return Err(refuse()),
        None => host.parse().ok(),
    };
    let port: u16 = port.parse().map_err(|_| refuse())?;
    let remedy = "give the address and port at which others reach the node";
    if let Some(kind) = ip.and_then(kind_without_machine) {
        return Err(format!("{text} is {kind}: {remedy}"));
    }
    if port == 0 {
        return Err(format!("{text} has port 0, which means any free port: {remedy}"));
    }
    Ok(())
}

/// Describes `ip` if it does not identify a single machine.
fn kind_without_machine(ip: IpAddr) -> Option<&'static str> {
    match ip.to_canonical() {
        ip if ip.is_unspecified() => Some("a wildcard that means every address of a machine"),
        ip if ip.is_multicast() => Some("a multicast address"),
        IpAddr::V4(Ipv4Addr::BROADCAST) => Some("the broadcast address"),
        _ => None,
    }
}

/// A shard id: an integer from 0 to `num_shards - 1`, or a higher one for a shard that was split off or belongs to a named
/// collection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct ShardId(pub u32);

/// A collection's id, which is the id of its first shard. A name that is used again gets a new id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct CollectionId(pub u32);

impl CollectionId {
    /// The id of the collection `default`, which has the shards from bootstrap.
    pub const DEFAULT: Self = Self(0);

    /// Parses the form `@ID`, which can stand for a collection's name.
    pub fn from_reference(text: &str) -> Option<Self> {
        let digits = text.strip_prefix('@').filter(|id| id.bytes().all(|byte| byte.is_ascii_digit()))?;
        digits.parse().ok().map(Self)
    }

    /// Whether this is the id of `default`.
    pub fn is_default(self) -> bool {
        self == Self::DEFAULT
    }
}

/// A migration id, counted from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct MigrationId(pub u64);

/// A shard's epoch. It increases whenever the primary changes or its process restarts. It starts at 1; 0 means none yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct Epoch(pub u64);

/// The Raft log index of the last change to a value, or to the whole shard map.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct Revision(pub u64);

/// Identifies one run of a data node's process. It starts at 1 and increases with each registration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct Incarnation(pub u64);

/// The position of a write in its shard: the epoch in which it was accepted, and its sequence number `n`. `n` has no gaps and
/// continues across epochs. Positions are ordered by epoch, then by `n`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Position {
    /// The epoch of the primary that accepted the write.
    pub epoch: Epoch,
    /// The sequence number. 0 means no write yet.
    pub n: u64,
}

/// Converts to (epoch, sequence number), for storage in a database.
impl From<Position> for (u64, u64) {
    fn from(position: Position) -> Self {
        (position.epoch.0, position.n)
    }
}

impl From<(u64, u64)> for Position {
    fn from((epoch, n): (u64, u64)) -> Self {
        Self { epoch: Epoch(epoch), n }
    }
}

macro_rules! display_number {
    ($($t:ty),*) => {$(
        impl fmt::Display for $t {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result { self.0.fmt(f) }
        }
    )*};
}
display_number!(ShardId, CollectionId, MigrationId, Epoch, Revision, Incarnation);

/// A number with at most three decimal places. It is stored as whole thousandths, since replicated state has no floats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Thousandths(pub u64);

impl Thousandths {
    /// The decimal 1.
    pub const ONE: Self = Self(1_000);

    /// Parses the plain or exponent form of a JSON number.
    ///
    /// # Errors
    /// A message if the number is negative, has more than three decimal places, or is 10^12 or more.
    pub fn parse(text: &str) -> Result<Self, String> {
        let refuse =
            || format!("{text} is not a decimal from 0 to below 10^12 with at most three decimal places");
        let value: f64 = text.parse().map_err(|_| refuse())?;
        if !(0.0..1e12).contains(&value) {
            return Err(refuse());
        }
        // An f64 represents every integer below 10^15 exactly, so this rounds to the nearest thousandth.
        let thousandths = (value * 1_000.0).round();
        if (value - thousandths / 1_000.0).abs() > 1e-9 * value.max(1e-3) {
            return Err(refuse());
        }
        Ok(Self(thousandths as u64))
    }
}

impl fmt::Display for Thousandths {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:03}", self.0 / 1_000, self.0 % 1_000)
    }
}

impl Serialize for Thousandths {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // Dividing two exact integers yields the nearest f64, which prints with the same three decimal places.
        serializer.serialize_f64(self.0 as f64 / 1_000.0)
    }
}

impl<'de> Deserialize<'de> for Thousandths {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let number = serde_json::Number::deserialize(deserializer)?;
        Self::parse(&number.to_string()).map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn node_ids_sort_like_their_strings(prefix in "[a-b]{0,17}", a in "[a-b.]{1,10}", b in "[a-b.]{1,10}") {
            let (a, b) = (format!("{prefix}{a}"), format!("{prefix}{b}"));
            assert_eq!(NodeId::new(&a).unwrap().cmp(&NodeId::new(&b).unwrap()), a.cmp(&b));
        }
    }

    #[test]
    fn node_ids_outside_the_alphabet_are_refused() {
        for bad in ["", "a b", "a/b", "ä", &"x".repeat(65)] {
            assert!(NodeId::new(bad).is_err(), "{bad:?}");
        }
        assert_eq!(NodeId::new("n-1_a.B").unwrap().as_str(), "n-1_a.B");
    }

    #[test]
    fn advertised_address_needs_one_host_and_a_port() {
        for good in ["10.0.0.1:7000", "[2001:db8::1]:7000", "db-1.example:7000", "127.0.0.1:1", "1.2:7000"] {
            assert_eq!(check_host_port(good), Ok(()));
        }
        for bad in
            ["", "a", "a:", ":1", "a:b", "a:65536", "::1:7000", "[::1:7000", "[a]:1", "a b:1", "http://a:1"]
        {
            assert!(check_host_port(bad).unwrap_err().ends_with("is not HOST:PORT"), "{bad}");
        }
        for (unreachable, named) in [
            ("0.0.0.0:7101", "every address"),
            ("[::]:7101", "every address"),
            ("[::ffff:0.0.0.0]:7101", "every address"),
            ("224.0.0.1:7101", "multicast"),
            ("[ff02::1]:7101", "multicast"),
            ("255.255.255.255:7101", "broadcast"),
            ("10.0.0.1:0", "port 0"),
        ] {
            let refused = check_host_port(unreachable).unwrap_err();
            assert!(refused.starts_with(unreachable) && refused.contains(named), "{refused}");
            assert!(
                refused.ends_with("give the address and port at which others reach the node"),
                "{refused}"
            );
        }
    }

    #[test]
    fn node_id_converts_to_and_compares_with_string() {
        let (name, id) = ("d1".to_owned(), NodeId::new("d1").unwrap());
        assert_eq!(name, id);
        assert_eq!(String::from(&id), name);
        assert_eq!(NodeId::try_from(&name).unwrap(), id);
        NodeId::try_from("a b".to_owned()).unwrap_err();
    }

    #[test]
    fn thousandths_round_trip_and_refuse_a_fourth_place() {
        for (text, thousandths) in [("1", 1_000), ("0.001", 1), ("2.5", 2_500), ("123456.789", 123_456_789)] {
            let parsed: Thousandths = serde_json::from_str(text).unwrap();
            assert_eq!(parsed, Thousandths(thousandths));
            let again: Thousandths = serde_json::from_str(&serde_json::to_string(&parsed).unwrap()).unwrap();
            assert_eq!(again, parsed);
        }
        for bad in ["-1", "0.0001", "1e13", "1.2345"] {
            assert!(serde_json::from_str::<Thousandths>(bad).is_err(), "{bad}");
        }
    }
}
