//! Checks, reads and writes the serialized form of a usearch index. usearch follows the links in a file without checking them, and
//! has no other way to accept links that it has not chosen itself.
//!
//! usearch numbers its nodes in the order of their insertion. Such a number is a *slot*. The layout, in the processor's byte order:
//! 1. The number of nodes, and the size of a vector (u32 each). Then each slot's vector, which is its label here.
//! 2. A header of 64 bytes, with the version and the types.
//! 3. The number of nodes, the links per node on upper levels and on the lowest, the top level, and its first slot (u64 each).
//! 4. Each slot's level (i16).
//! 5. For each slot, its label (u64) and its level (i16). Then for each of its levels, the number of links and an array of slots
//!    (u32 each).

use std::ops::Range;

use crate::{CONNECTIVITY, Error, Label, Links};

const HEADER_BYTES: usize = 64;
/// In the header, the minor and patch version, which don't affect the layout.
const MINOR_VERSION: Range<usize> = 9..13;
/// In the header, the number of nodes.
const NODE_COUNT: Range<usize> = 17..25;
/// A node's label and level.
const NODE_HEAD_BYTES: usize = 10;
/// Each level has at most half the nodes of the one below it.
const MAX_LEVEL: usize = 64;
/// No version has used more than 32.
const MAX_LINKS: usize = 256;

pub(crate) type Slot = u32;

/// A serialized graph in which every link leads to a node of that link's level.
pub struct Image {
    pub(crate) bytes: Vec<u8>,
    /// By slot: where the node starts.
    offsets: Vec<usize>,
    /// By slot.
    labels: Vec<Label>,
    /// By slot.
    levels: Vec<u8>,
    /// The most links of a node on the lowest level, and on each other one.
    capacities: [usize; 2],
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn array<const N: usize>(&mut self, count: usize) -> Result<&'a [[u8; N]], Error> {
        let bytes = count.checked_mul(N).and_then(|bytes| self.0.split_off(..bytes));
        Ok(bytes.ok_or("the links are truncated")?.as_chunks().0)
    }

    fn one<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        Ok(self.array(1)?[0])
    }

    fn number(&mut self) -> Result<usize, Error> {
        Ok(u64::from_ne_bytes(self.one()?).try_into()?)
    }
}

fn require(condition: bool, what: &str) -> Result<(), Error> {
    if condition { Ok(()) } else { Err(format!("the links have an invalid {what}").into()) }
}

/// Returns the header that this build of usearch writes.
fn header(nodes: usize) -> Result<[u8; HEADER_BYTES], Error> {
    let mut header: [u8; HEADER_BYTES] = Reader(&Links::new()?.to_bytes()?[8..]).one()?;
    header[NODE_COUNT].copy_from_slice(&(nodes as u64).to_ne_bytes());
    Ok(header)
}

impl Image {
    /// Checks untrusted bytes. All labels must differ, and be below `label_bound`.
    ///
    /// # Errors
    /// If usearch could not safely use them, or the graph is empty.
    pub fn parse(bytes: Vec<u8>, label_bound: usize) -> Result<Self, Error> {
        let mut reader = Reader(&bytes);
        let nodes = u32::from_ne_bytes(reader.one()?) as usize;
        require(u32::from_ne_bytes(reader.one()?) == 4, "size of vectors")?;
        let labels: Vec<Label> = reader.array(nodes)?.iter().copied().map(Label::from_ne_bytes).collect();
        let (found, mut expected) = (reader.one::<HEADER_BYTES>()?, header(nodes)?);
        expected[MINOR_VERSION].copy_from_slice(&found[MINOR_VERSION]);
        require(found == expected && reader.number()? == nodes, "header")?;
        let (upper, lowest) = (reader.number()?, reader.number()?);
        require((2..=lowest).contains(&upper) && lowest <= MAX_LINKS, "capacity")?;
        let (top, entry, stored_levels) = (reader.number()?, reader.number()?, reader.array(nodes)?);

        let (mut offsets, mut levels) = (Vec::with_capacity(nodes), Vec::with_capacity(nodes));
        let mut is_used = vec![false; label_bound];
        for (label, stored_level) in labels.iter().zip(stored_levels) {
            offsets.push(bytes.len() - reader.0.len());
            let is_new = is_used.get_mut(*label as usize).is_some_and(|used| !std::mem::replace(used, true));
            require(is_new && reader.number()? == *label as usize, "label")?;
            let level = usize::from(u16::from_ne_bytes(*stored_level));
            require(level <= MAX_LEVEL && reader.one()? == *stored_level, "level")?;
            levels.push(level as u8);
            reader.array::<4>(1 + lowest + level * (1 + upper))?;
        }
        require(reader.0.is_empty(), "length")?;
        require(levels.get(entry).is_some_and(|level| usize::from(*level) == top), "entry")?;
        let image = Self { bytes, offsets, labels, levels, capacities: [lowest, upper] };
        require((0..nodes as Slot).all(|slot| image.has_valid_links(slot)), "target")?;
        Ok(image)
    }

    fn has_valid_links(&self, slot: Slot) -> bool {
        (0..=self.level(slot)).all(|level| {
            let exists = |to: Slot| (to as usize) < self.levels.len() && self.level(to) >= level;
            self.list(slot, level).is_some() && self.links(slot, level).all(|to| to != slot && exists(to))
        })
    }

    /// Returns the labels of all nodes, in the order of their insertion.
    #[must_use]
    pub fn labels(&self) -> &[Label] {
        &self.labels
    }

    pub(crate) fn level(&self, slot: Slot) -> usize {
        self.levels[slot as usize].into()
    }

    /// Returns `None` if the number of links exceeds their array.
    fn list(&self, slot: Slot, level: usize) -> Option<&[[u8; 4]]> {
        let [lowest, upper] = self.capacities;
        let start = if level == 0 { 0 } else { 1 + lowest + (level - 1) * (1 + upper) };
        let words = &self.bytes[self.offsets[slot as usize] + NODE_HEAD_BYTES..].as_chunks().0[start..];
        words[1..=self.capacities[level.min(1)]].get(..u32::from_ne_bytes(words[0]) as usize)
    }

    pub(crate) fn links(&self, slot: Slot, level: usize) -> impl Iterator<Item = Slot> {
        self.list(slot, level).unwrap_or_default().iter().copied().map(Slot::from_ne_bytes)
    }

    /// Serializes a graph whose labels are its slots. `links` returns those of a node on a level.
    pub(crate) fn of<'a>(
        levels: &[u8],
        entry: Label,
        links: impl Fn(Label, usize) -> &'a [Label],
    ) -> Result<Self, Error> {
        let (nodes, top) = (levels.len(), *levels.get(entry as usize).ok_or("the graph is empty")?);
        let mut bytes = [nodes as u32, 4].map(u32::to_ne_bytes).concat();
        bytes.extend((0..nodes as Label).flat_map(Label::to_ne_bytes));
        bytes.extend(header(nodes)?);
        let numbers = [nodes, capacity(1), capacity(0), top.into(), entry as usize];
        bytes.extend(numbers.into_iter().flat_map(|number| (number as u64).to_ne_bytes()));
        bytes.extend(levels.iter().flat_map(|level| i16::from(*level).to_ne_bytes()));
        for (label, node_level) in (0..).zip(levels) {
            bytes.extend(u64::from(label).to_ne_bytes());
            bytes.extend(i16::from(*node_level).to_ne_bytes());
            for level in 0..=usize::from(*node_level) {
                let (targets, end) = (links(label, level), bytes.len() + 4 * (1 + capacity(level)));
                bytes.extend((targets.len() as u32).to_ne_bytes());
                bytes.extend(targets.iter().flat_map(|target| target.to_ne_bytes()));
                bytes.resize(end, 0);
            }
        }
        Self::parse(bytes, nodes)
    }
}

/// Returns the most links that a node of a new graph has on a level.
pub(crate) const fn capacity(level: usize) -> usize {
    if level == 0 { 2 * CONNECTIVITY } else { CONNECTIVITY }
}
