//! Builds the graph of a subset of another graph's nodes, such as the half of a split, for a fraction of the cost of a new one.
//!
//! The nodes are inserted as in algorithm 1 of the HNSW paper, in the order in which the *parent* graph got them. Most of an
//! insertion is the search for the node's neighbours. Here, that search starts at the nodes within two links in the parent, the
//! *seeds*, so a narrow search suffices. A node of an upper level, or one with few seeds, gets the usual search.
//!
//! No link is copied from the parent. So a graph does not get worse with each split, and the subset may be any.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};

use crate::image::{Image, Slot, capacity};
use crate::search::Candidate;
use crate::{CONNECTIVITY, EXPANSION_ADD, Error, Label, Links};

/// The width of a search that starts at seeds.
const SEEDED_WIDTH: usize = 12;
/// The links of a node are chosen among this many nodes. The farther ones give it links that leave its cluster, which makes up for
/// the narrow search.
const SEEDED_CANDIDATES: usize = 144;
/// The most links that a new node chooses on the lowest level. With as few as usual, recall is about 0.007 below a new graph's.
const SEEDED_LINKS: usize = 17;
/// Fewer seeds may all lie on one side of the node.
const MIN_SEEDS: usize = 8;
/// Stands for a node of the parent that is not in the subset.
const DROPPED: Label = Label::MAX;

/// The vectors of a graph's nodes.
pub trait Space {
    /// Announces that a distance to this node is needed soon.
    fn prepare(&self, _label: Label) {}

    /// Returns the distance between two nodes.
    fn distance(&self, one: Label, other: Label) -> f32;
}

impl<F: Fn(Label, Label) -> f32> Space for F {
    fn distance(&self, one: Label, other: Label) -> f32 {
        self(one, other)
    }
}

/// The links of one node on one level.
#[derive(Clone, Copy, Default)]
struct List {
    count: u32,
    targets: [Label; capacity(0)],
}

impl List {
    #[inline]
    fn targets(&self) -> &[Label] {
        &self.targets[..self.count as usize]
    }

    fn push(&mut self, target: Label) {
        self.targets[self.count as usize] = target;
        self.count += 1;
    }

    /// Chooses up to `most` of the ascending `candidates`, in different directions (algorithm 4 of the paper).
    fn choose(candidates: &[Candidate], most: usize, space: &impl Space) -> Self {
        let mut chosen = Self::default();
        for &Candidate(distance, label) in candidates {
            if chosen.targets().len() == most {
                break;
            }
            // Like usearch, this keeps all of a few candidates.
            let is_covered = |near: &Label| space.distance(label, *near) < distance;
            if candidates.len() < most || !chosen.targets().iter().any(is_covered) {
                chosen.push(label);
            }
        }
        chosen
    }
}

/// A graph that is being built. The labels of its nodes count from 0.
pub struct Derivation {
    parent: Image,
    /// By the parent's slot.
    labels: Vec<Label>,
    /// By label: the node in the parent, unless its insertion failed there.
    origins: Vec<Option<Slot>>,
    /// By label, for the inserted nodes.
    levels: Vec<u8>,
    lowest: Vec<List>,
    upper: HashMap<(Label, usize), List>,
    entry: Label,
    /// By label: the number of the last search that has compared the node.
    visited: Vec<u64>,
    searches: u64,
}

impl Derivation {
    /// Starts a graph whose node `n` has the label `kept[n]` in the parent. `kept` must be ascending.
    #[must_use]
    pub fn new(parent: Image, kept: &[Label]) -> Self {
        let (mut labels, mut origins) = (vec![DROPPED; parent.labels().len()], vec![None; kept.len()]);
        for (slot, in_parent) in parent.labels().iter().enumerate() {
            if let Ok(label) = kept.binary_search(in_parent) {
                (labels[slot], origins[label]) = (label as Label, Some(slot as Slot));
            }
        }
        let (lowest, visited) = (vec![List::default(); kept.len()], vec![0; kept.len()]);
        let (levels, upper) = Default::default();
        Self { parent, labels, origins, levels, lowest, upper, entry: 0, visited, searches: 0 }
    }

    /// Returns the number of nodes that are not inserted yet.
    #[must_use]
    pub fn remaining(&self) -> usize {
        self.origins.len() - self.levels.len()
    }

    /// Inserts up to `count` nodes.
    pub fn advance(&mut self, count: usize, space: &impl Space) {
        (0..count.min(self.remaining())).for_each(|_| self.insert_next(space));
    }

    /// Returns the graph of the inserted nodes.
    ///
    /// # Errors
    /// If memory has run out.
    pub fn to_links(&self) -> Result<Links, Error> {
        if self.levels.is_empty() {
            return Links::new();
        }
        Links::from_image(&Image::of(&self.levels, self.entry, |label, level| self.links(label, level))?)
    }

    #[inline]
    fn links(&self, label: Label, level: usize) -> &[Label] {
        match level {
            0 => self.lowest[label as usize].targets(),
            _ => self.upper.get(&(label, level)).map_or(&[], List::targets),
        }
    }

    fn list_mut(&mut self, label: Label, level: usize) -> &mut List {
        match level {
            0 => &mut self.lowest[label as usize],
            _ => self.upper.entry((label, level)).or_default(),
        }
    }

    fn insert_next(&mut self, space: &impl Space) {
        let (new, origin) = (self.levels.len() as Label, self.origins[self.levels.len()]);
        // The parent's levels are random, so those of any subset have the right distribution.
        let own_level = origin.map_or(0, |slot| self.parent.level(slot));
        self.levels.push(own_level as u8);
        if new == 0 {
            return;
        }
        let mut seeds = origin.map(|slot| self.seeds(slot, new)).unwrap_or_default();
        if own_level == 0 && seeds.len() >= MIN_SEEDS {
            let candidates = self.search(new, seeds, (0, SEEDED_WIDTH), space);
            return self.connect(new, 0, &candidates, space);
        }
        let (top, mut nearest) = (usize::from(self.levels[self.entry as usize]), self.entry);
        for level in (0..=top).rev() {
            let mut starts = if level == 0 { std::mem::take(&mut seeds) } else { Vec::new() };
            starts.push(nearest);
            let width = if level > own_level { 1 } else { EXPANSION_ADD };
            let candidates = self.search(new, starts, (level, width), space);
            nearest = candidates[0].1;
            if level <= own_level {
                self.connect(new, level, &candidates, space);
            }
        }
        if own_level > top {
            self.entry = new;
        }
    }

    /// Returns the nodes before `new` that are within two links of it in the parent.
    fn seeds(&mut self, origin: Slot, new: Label) -> Vec<Label> {
        let mut seeds = Vec::new();
        for near in self.parent.links(origin, 0) {
            let slots = self.parent.links(near, 0).chain([near]);
            seeds.extend(slots.map(|slot| self.labels[slot as usize]));
        }
        // A filter in the loop would wait for each label in turn.
        seeds.retain(|label| *label < new);
        self.searches += 1;
        self.retain_unvisited(&mut seeds);
        seeds
    }

    fn retain_unvisited(&mut self, labels: &mut Vec<Label>) {
        let search = self.searches;
        labels.retain(|label| std::mem::replace(&mut self.visited[*label as usize], search) != search);
    }

    /// Follows links from `next` until the `width` nearest nodes have no new neighbours. Returns the nearest of all nodes that it
    /// has compared, in ascending order.
    fn search(
        &mut self,
        new: Label,
        mut next: Vec<Label>,
        (level, width): (usize, usize),
        space: &impl Space,
    ) -> Vec<Candidate> {
        self.searches += 1;
        let (mut compared, mut pending, mut nearest) = (Vec::new(), BinaryHeap::new(), BinaryHeap::new());
        loop {
            self.retain_unvisited(&mut next);
            next.iter().for_each(|label| space.prepare(*label));
            for candidate in next.drain(..).map(|label| Candidate(space.distance(new, label), label)) {
                compared.push(candidate);
                if nearest.len() < width || Some(&candidate) < nearest.peek() {
                    pending.push(Reverse(candidate));
                    nearest.push(candidate);
                    if nearest.len() > width {
                        nearest.pop();
                    }
                }
            }
            match pending.pop() {
                Some(Reverse(node)) if Some(&node) <= nearest.peek() => {
                    next.extend(self.links(node.1, level))
                }
                Some(_) | None => break,
            }
        }
        if compared.len() > SEEDED_CANDIDATES {
            compared.select_nth_unstable(SEEDED_CANDIDATES);
            compared.truncate(SEEDED_CANDIDATES);
        }
        compared.sort_unstable();
        compared
    }

    /// Links `new` to some of the `candidates`, and those back to it.
    fn connect(&mut self, new: Label, level: usize, candidates: &[Candidate], space: &impl Space) {
        let chosen = List::choose(candidates, if level == 0 { SEEDED_LINKS } else { CONNECTIVITY }, space);
        *self.list_mut(new, level) = chosen;
        for &near in chosen.targets() {
            let list = self.list_mut(near, level);
            if list.targets().len() < capacity(level) {
                list.push(new);
                continue;
            }
            list.targets().iter().for_each(|label| space.prepare(*label));
            let all = list.targets().iter().chain([&new]);
            let mut all: Vec<_> = all.map(|label| Candidate(space.distance(near, *label), *label)).collect();
            all.sort_unstable();
            *list = List::choose(&all, capacity(level), space);
        }
    }
}
