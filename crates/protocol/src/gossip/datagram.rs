//! Validates incoming gossip datagrams before they reach chitchat, the crate that implements the gossip protocol.
//!
//! chitchat trusts its input. Some well-formed datagrams make chitchat panic, which would abort a control node. chitchat also
//! remembers every node (*member*) that a datagram names, so its memory could grow without limit.
//!
//! Each member publishes key-value pairs, and gives each change to those pairs a version number. Each member also has a
//! *heartbeat counter*, which it raises to show that it is alive. This module parses the format of chitchat 0.13 (protocol
//! version 1), and accepts a datagram only if:
//! - names and values have a bounded length;
//! - the version numbers ascend;
//! - no version number exceeds `MAX_VERSION`, and no heartbeat counter is large enough to risk an overflow;
//! - the datagram deletes no key and resets no member's state;
//! - the datagram doesn't set the receiving node's own key-value pairs;
//! - there are at most [`MAX_MEMBERS`] members, counting those that chitchat already knows.
//!
//! These checks bound chitchat's memory: each member has a limited number of versions, and each version sets at most one value.
//! The module does no I/O.
//!
//! The list of all members must fit into one datagram. A member takes at most 41 bytes plus its name, and about 15 bytes once
//! compressed. So the maximum of 2,048 members, compressed, fills 31 KiB of a 64 KiB datagram.
//!
//! Caveat: an accepted datagram can't harm the process, but its content may still be false.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// Maximum number of remembered members, including recently dead ones. chitchat needs a digest of all members to fit into one
/// datagram; a test checks that it does.
pub(super) const MAX_MEMBERS: usize = 2_048;
/// Maximum size of a datagram after decompression, in bytes: twice the size of [`MAX_MEMBERS`] members with the longest names.
const MAX_DECOMPRESSED_BYTES: usize = 512 << 10;
/// Maximum length of a member's name, in bytes: its kind, plus a node id of at most 64.
const MAX_NAME_BYTES: usize = 80;
/// Maximum length of a key, in bytes.
const MAX_KEY_BYTES: usize = 32;
/// Maximum length of a value, in bytes: enough for a URL with a host name of 253.
pub(super) const MAX_VALUE_BYTES: usize = 300;
/// The highest plausible heartbeat counter. A counter increases at most a few hundred times per second.
const MAX_COUNT: u64 = 1 << 50;
/// Maximum number of changes to a member's values. A member sets about five at startup, and its cluster id once that is known.
pub(super) const MAX_VERSION: u64 = 32;
/// The most that the local heartbeat counter can increase between two reads of it.
const MAX_AHEAD: u64 = 1_000_000;

/// chitchat's cluster id, which identifies this project's packets. The real cluster id is a value of each member, since new nodes
/// don't know it yet.
pub(super) const PROTOCOL: &str = "ruvector-cluster/1";

const MAGIC: u16 = 45_139;
const VERSION: u8 = 1;

/// A member's identity: name, generation, address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MemberId {
    pub(super) name: String,
    pub(super) generation: u64,
    pub(super) addr: SocketAddr,
}

/// Why a datagram is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// It is not a packet of this project.
    Foreign,
    /// It sets values of the local node, or claims too high a heartbeat counter for it.
    Impersonates,
    /// It would raise the number of members above [`MAX_MEMBERS`].
    TooMany,
}

/// The node that received the datagram.
#[derive(Clone, Debug)]
pub(super) struct Own {
    /// Its identity.
    pub(super) id: MemberId,
    /// Its heartbeat counter at the last read.
    pub(super) heartbeat: u64,
}

/// Validates a datagram and returns the members that it names. `known` are the members that chitchat already remembers.
pub(super) fn admit(
    bytes: &[u8],
    own: &Own,
    known: &BTreeSet<MemberId>,
) -> Result<BTreeSet<MemberId>, Refusal> {
    let (named, updated) = read(bytes).ok_or(Refusal::Foreign)?;
    let heartbeat = named.get(&own.id).copied().unwrap_or(0);
    if updated.contains(&own.id) || heartbeat > own.heartbeat.saturating_add(MAX_AHEAD) {
        return Err(Refusal::Impersonates);
    }
    let fresh = named.keys().filter(|id| !known.contains(id)).count();
    if known.len().saturating_add(fresh) > MAX_MEMBERS && fresh > 0 {
        return Err(Refusal::TooMany);
    }
    Ok(named.into_keys().collect())
}

/// The members that a message names, with their heartbeat counters, and those for which it has values.
type Message = (BTreeMap<MemberId, u64>, BTreeSet<MemberId>);

fn read(bytes: &[u8]) -> Option<Message> {
    let mut rest = Reader(bytes);
    if rest.u16()? != MAGIC || rest.u8()? != VERSION {
        return None;
    }
    let (mut named, mut updated) = (BTreeMap::new(), BTreeSet::new());
    match rest.u8()? {
        0 => {
            named = digest(&rest.decompress()?)?;
            if rest.text(MAX_NAME_BYTES)? != PROTOCOL {
                return None;
            }
        }
        1 => {
            named = digest(&rest.decompress()?)?;
            updated = delta(&rest.decompress()?)?;
        }
        2 => updated = delta(&rest.decompress()?)?,
        3 => {}
        _ => return None,
    }
    rest.0.is_empty().then_some((named, updated))
}

/// Parses a digest: the members and their heartbeat counters.
fn digest(bytes: &[u8]) -> Option<BTreeMap<MemberId, u64>> {
    let (mut rest, mut members) = (Reader(bytes), BTreeMap::new());
    while !rest.0.is_empty() {
        let member = rest.member()?;
        let (heartbeat, forgotten, version) = (rest.u64()?, rest.u64()?, rest.u64()?);
        if heartbeat > MAX_COUNT || forgotten != 0 || version > MAX_VERSION || members.len() >= MAX_MEMBERS {
            return None;
        }
        members.insert(member, heartbeat);
    }
    Some(members)
}

/// Parses a delta: members, each followed by some of its values.
fn delta(bytes: &[u8]) -> Option<BTreeSet<MemberId>> {
    let (mut rest, mut members) = (Reader(bytes), BTreeSet::new());
    let mut last_version = None;
    while !rest.0.is_empty() {
        match rest.u8()? {
            0 => {
                let is_new = members.insert(rest.member()?);
                let (forgotten, from) = (rest.u64()?, rest.u64()?);
                if !is_new || forgotten != 0 || from > MAX_VERSION || members.len() > MAX_MEMBERS {
                    return None;
                }
                last_version = Some(0);
            }
            1 => {
                let key = rest.text(MAX_KEY_BYTES)?;
                rest.text(MAX_VALUE_BYTES)?;
                let (version, status) = (rest.u64()?, rest.u8()?);
                let is_next = last_version.is_some_and(|last| version > last);
                if !is_next || version > MAX_VERSION || status != 0 || key.is_empty() {
                    return None;
                }
                last_version = Some(version);
            }
            _ => return None,
        }
    }
    Some(members)
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_le_bytes)
    }

    fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_le_bytes)
    }

    fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads a string of printable ASCII. Nothing else is accepted, since chitchat slices keys at byte offsets.
    fn text(&mut self, max_bytes: usize) -> Option<&'a str> {
        let length = usize::from(self.u16()?);
        let text = self.take(length).filter(|_| length <= max_bytes)?;
        let is_plain = text.iter().all(u8::is_ascii_graphic);
        is_plain.then(|| std::str::from_utf8(text).ok()).flatten()
    }

    fn member(&mut self) -> Option<MemberId> {
        let name = self.text(MAX_NAME_BYTES)?.to_owned();
        let generation = self.u64()?;
        let ip = match self.u8()? {
            4 => IpAddr::from(Ipv4Addr::from(self.array::<4>()?)),
            6 => IpAddr::from(Ipv6Addr::from(self.array::<16>()?)),
            _ => return None,
        };
        let addr = SocketAddr::new(ip, self.u16()?);
        Some(MemberId { name, generation, addr })
    }

    /// Reads and decompresses blocks up to the end marker.
    fn decompress(&mut self) -> Option<Vec<u8>> {
        let mut decompressed = Vec::new();
        loop {
            let kind = self.u8()?;
            if kind == 0 {
                return Some(decompressed);
            }
            let length = usize::from(self.u16()?);
            let block = self.take(length)?;
            match kind {
                1 => decompressed.extend(zstd::bulk::decompress(block, usize::from(u16::MAX)).ok()?),
                2 => decompressed.extend_from_slice(block),
                _ => return None,
            }
            if decompressed.len() > MAX_DECOMPRESSED_BYTES {
                return None;
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
