//! Searches the graph by following its links, as in algorithms 2 and 5 of the HNSW paper.
//!
//! usearch's own search asks for one distance at a time, so it waits for each vector's memory in turn. This one names all new
//! neighbours of a node at once, so the caller can load their vectors together.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

use crate::{Label, Links};

/// Distances that differ by at most this fraction count as equal.
///
/// Many nearly equal vectors can fill the list of results. A better node may then be linked only from one that is not on the list.
/// So a search also follows the links of the nodes that tie with its farthest result.
const TIE: f32 = 1e-3;
/// Bounds the time for those ties.
const MAX_TIES: usize = 1_024;

/// What a search needs to know about the nodes.
pub trait Query {
    /// Announces that the distance of this node is needed soon.
    fn prepare(&self, _label: Label) {}

    /// Returns the distance of a node from the query.
    fn distance(&self, label: Label) -> f32;

    /// Whether a node may be a result. The search passes through the others.
    fn allows(&self, _label: Label) -> bool {
        true
    }

    /// Whether the search should end now, with what it has found so far.
    fn gives_up(&self) -> bool {
        false
    }
}

impl<F: Fn(Label) -> f32> Query for F {
    fn distance(&self, label: Label) -> f32 {
        self(label)
    }
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Candidate(pub(crate) f32, pub(crate) Label);

impl Eq for Candidate {}

impl Ord for Candidate {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.total_cmp(&other.0).then(self.1.cmp(&other.1))
    }
}

impl PartialOrd for Candidate {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The nodes that a search has compared on the lowest level.
struct Visited(Vec<u64>);

impl Visited {
    /// Returns whether the label is new.
    fn insert(&mut self, label: Label) -> bool {
        let (word, bit) = (label as usize / 64, 1 << (label % 64));
        if word >= self.0.len() {
            self.0.resize(word + 1, 0);
        }
        let is_new = self.0[word] & bit == 0;
        self.0[word] |= bit;
        is_new
    }
}

impl Links {
    /// Returns approximately the `count` nearest nodes that `query` allows, with their distances, nearest first.
    pub fn search(&self, count: usize, query: &impl Query) -> Vec<(Label, f32)> {
        let Some((top, Reverse(entry))) = self.entry.filter(|_| count > 0) else { return Vec::new() };
        let (mut start, mut neighbours) = (Candidate(query.distance(entry), entry), Vec::new());
        for level in (1..=top).rev() {
            loop {
                self.neighbours(start.1, level, &mut neighbours, |_| true);
                match compare(&neighbours, query).min().filter(|nearest| nearest.0 < start.0) {
                    Some(nearest) => start = nearest,
                    None => break,
                }
            }
        }
        self.search_lowest_level(start, count, query)
    }

    fn search_lowest_level(&self, start: Candidate, count: usize, query: &impl Query) -> Vec<(Label, f32)> {
        let (mut visited, mut neighbours) = (Visited(vec![0; self.index.size().div_ceil(64)]), Vec::new());
        visited.insert(start.1);
        let (mut pending, mut ties) = (BinaryHeap::from([Reverse(start)]), 0);
        let mut found: BinaryHeap<Candidate> = query.allows(start.1).then_some(start).into_iter().collect();
        while let Some(Reverse(next)) = pending.pop() {
            // Only a full list of results limits how far the search goes.
            let radius = |found: &BinaryHeap<Candidate>| match found.peek() {
                Some(farthest) if found.len() >= count => farthest.0,
                Some(_) | None => f32::INFINITY,
            };
            let is_within = |distance: f32, radius: f32| distance <= radius + TIE * radius.abs();
            ties += usize::from(next.0 >= radius(&found));
            if !is_within(next.0, radius(&found)) || ties > MAX_TIES || query.gives_up() {
                break;
            }
            self.neighbours(next.1, 0, &mut neighbours, |label| visited.insert(label));
            for candidate in compare(&neighbours, query) {
                if is_within(candidate.0, radius(&found)) {
                    pending.push(Reverse(candidate));
                    found.extend(query.allows(candidate.1).then_some(candidate));
                    if found.len() > count {
                        found.pop();
                    }
                }
            }
        }
        found.into_sorted_vec().into_iter().map(|Candidate(distance, label)| (label, distance)).collect()
    }

    /// Replaces `keys` by those neighbours of a node that `is_wanted` accepts.
    fn neighbours(
        &self,
        label: Label,
        level: usize,
        keys: &mut Vec<u64>,
        mut is_wanted: impl FnMut(Label) -> bool,
    ) {
        let mut all = self.index.neighbors(label.into(), level);
        keys.resize(all.total(), 0);
        all.drain_into(keys);
        keys.retain(|key| is_wanted(*key as Label));
    }
}

fn compare(keys: &[u64], query: &impl Query) -> impl Iterator<Item = Candidate> {
    let labels = keys.iter().map(|key| *key as Label);
    labels.clone().for_each(|label| query.prepare(label));
    labels.map(|label| Candidate(query.distance(label), label))
}
