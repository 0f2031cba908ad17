//! Tracks which segments make up a collection's backup, and where each piece continues. This module does no I/O.
//!
//! Invariant: the accepted segments cover each piece from its start to its position, without a gap or an overlap. That holds for
//! any sequence of offers, so also if segments are missing, or if two runs have saved the same range.

use crate::manifest::{Content, Segment, Totals};
use crate::segment::{Index, Part};

#[derive(Clone)]
enum Position {
    /// The cursor of the next page, or `None` for the first.
    At(Option<String>),
    End,
}

pub(super) struct Ledger {
    /// One for each piece of the plan.
    positions: Vec<Position>,
    segments: Vec<Segment>,
    pub(super) totals: Totals,
    /// Greater than the number of every segment so far, so that a resume offers them in the order in which they continue.
    pub(super) next_number: u64,
    /// Whether the content lists the parts of each segment.
    pub(super) lists_parts: bool,
}

impl Ledger {
    pub(super) fn new(pieces: usize) -> Self {
        Self {
            positions: vec![Position::At(None); pieces],
            segments: Vec::new(),
            totals: Totals::default(),
            next_number: 0,
            lists_parts: false,
        }
    }

    /// Accepts a segment if each of its parts continues its piece.
    pub(super) fn offer(&mut self, mut segment: Segment, index: Index) {
        let continues = |part: &Part| matches!(self.positions.get(part.piece), Some(Position::At(at)) if *at == part.after);
        if !index.parts.iter().all(continues) {
            return;
        }
        if self.lists_parts {
            segment.parts.clone_from(&index.parts);
        }
        for Part { piece, next, .. } in index.parts {
            self.positions[piece] = if next.is_some() { Position::At(next) } else { Position::End };
        }
        self.totals += Totals { rows: segment.rows, bytes: segment.bytes, lost: index.lost, ended_at: None };
        self.segments.push(segment);
    }

    /// Returns each unfinished piece with its cursor.
    pub(super) fn remaining(&self) -> Vec<(usize, Option<String>)> {
        let unfinished = |(piece, position): (usize, &Position)| match position {
            Position::At(cursor) => Some((piece, cursor.clone())),
            Position::End => None,
        };
        self.positions.iter().enumerate().filter_map(unfinished).collect()
    }

    /// Returns `None` if a piece is unfinished.
    pub(super) fn into_content(self, token: String) -> Option<Content> {
        self.remaining().is_empty().then_some(Content { token, totals: self.totals, segments: self.segments })
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;

    const PIECES: usize = 3;
    const KEYS: usize = 4;

    proptest! {
        #[test]
        fn accepted_segments_have_each_key_before_the_cursor_once(
            offers in vec(btree_map(0..PIECES, (0..KEYS, 1..=KEYS), 1..3), 0..40),
        ) {
            let (mut ledger, mut keys) = (Ledger::new(PIECES), vec![Vec::new(); PIECES]);
            let cursor = |key: usize| (1..KEYS).contains(&key).then(|| key.to_string());
            for ranges in offers {
                let part = |(piece, (first, count))| Part { piece, after: cursor(first), next: cursor(first + count) };
                let index = Index { parts: ranges.clone().into_iter().map(part).collect(), ..Index::default() };
                let before = ledger.segments.len();
                ledger.offer(index.describe(String::new(), 0, &[]), index);
                for (piece, (first, count)) in ranges.into_iter().filter(|_| ledger.segments.len() > before) {
                    keys[piece].extend(first..KEYS.min(first + count));
                }
            }
            prop_assert!(keys.iter().all(|keys| keys.iter().copied().eq(0..keys.len())));
            let unfinished = (0..PIECES).filter(|piece| keys[*piece].len() < KEYS);
            prop_assert_eq!(ledger.remaining(), Vec::from_iter(unfinished.map(|piece| (piece, cursor(keys[piece].len())))));
        }
    }
}
