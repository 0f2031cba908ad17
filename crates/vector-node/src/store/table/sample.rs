//! Estimates whether quantized vectors are precise enough to find their neighbours. This module is pure.
//!
//! A few vectors of a sample serve as queries for the rest. A query is *ambiguous* if the intervals of many scores overlap that of
//! the best one. A scan would have to read the originals of those points, and an index can't order them.
//!
//! Caveat: a sample is far sparser than its shard, so it doesn't show errors that confuse only the nearest points.

use ruvector_cluster_matrix::{Matrix, Measure, Precision, Row};

use super::Table;
use super::shortlist::Shortlist;
use crate::metric::{Metric, squared_length};

const SAMPLED_POINTS: u32 = 256;
/// A sample with fewer distinct vectors has no ambiguous query.
const MIN_DISTINCT: usize = 64;
const QUERIES: usize = 16;
/// A query is ambiguous if this share of the sample may be its best hit. Random vectors of 3,072 dimensions reach 5%, and a
/// tight cluster reaches its own share.
const AMBIGUOUS_PERCENT: usize = 80;
/// Replaces that for an `i8` query with dominant components. Those may differ enough to rule out most points.
const DOMINATED_PERCENT: usize = 8;
/// A component is small if the largest is this many times its size. `i8` then has two bits for its magnitude.
const DOMINANCE: f32 = 32.0;
/// 2^32 divided by the golden ratio. Its multiples are spread evenly, and follow no period of the data.
const GOLDEN_STEP: u32 = 0x9E37_79B9;

/// Some distinct vectors of a table.
pub(in crate::store) struct Sample {
    vectors: Matrix,
    metric: Metric,
}

impl Table {
    /// Copies a sample, which can be evaluated without the table's lock.
    pub(in crate::store) fn sample(&self) -> Sample {
        let (mut vectors, points) = (Matrix::new(self.dimensions, self.precision), self.used.len());
        let ranks = (0..SAMPLED_POINTS).map(|n| (u64::from(n.wrapping_mul(GOLDEN_STEP)) * points) >> 32);
        for row in ranks.filter_map(|rank| self.row(self.used.select(rank as u32)?)) {
            // No precision tells duplicates apart. Vectors that only have equal codes still differ in their errors.
            if (0..vectors.rows()).all(|index| vectors.row(index) != row) {
                vectors.push_row(row);
            }
        }
        Sample { vectors, metric: self.metric }
    }
}

impl Sample {
    /// Returns the share of the queries that are ambiguous.
    pub(in crate::store) fn ambiguous_percent(&self) -> usize {
        if self.vectors.rows() < MIN_DISTINCT {
            return 0;
        }
        let queries = (0..QUERIES).map(|index| self.metric.prepare(self.vectors.row(index).decode()));
        let rows = (QUERIES..self.vectors.rows()).map(|index| self.vectors.row(index));
        let others: Vec<_> = rows.map(|row| (row, is_rounded(row))).collect();
        100 * queries.filter(|query| self.is_ambiguous(query, &others)).count() / QUERIES
    }

    /// `others` has the result of [`is_rounded`] with each row.
    fn is_ambiguous(&self, query: &[f32], others: &[(Row<'_>, bool)]) -> bool {
        let precision = self.vectors.precision();
        let scorer = Shortlist::new(query, self.metric, precision, 1, &|_| unreachable!("it gets no points"));
        let interval = |row| scorer.interval(self.metric.measure().estimate(query, row), row);
        let intervals: Vec<_> = others.iter().map(|(row, _)| interval(*row)).collect();
        let cutoff = intervals.iter().map(|(_, high)| *high).fold(f32::INFINITY, f32::min);
        // Exact vectors may tie at any precision, and so do sparse ones that share no dimension with the query.
        let negligible = f32::EPSILON * squared_length(query);
        let rivals = others.iter().zip(intervals).filter(|((row, is_rounded), (low, _))| {
            *low <= cutoff && *is_rounded && Measure::Dot.estimate(query, *row).abs() > negligible
        });
        let is_dominated = precision == Precision::I8 && has_dominant_components(query);
        let percent = if is_dominated { DOMINATED_PERCENT } else { AMBIGUOUS_PERCENT };
        100 * rivals.count() >= percent * others.len()
    }
}

/// Whether quantization has changed the vector. The error of an exact one is twice the rounding of its sums.
fn is_rounded(row: Row<'_>) -> bool {
    let vector = row.decode();
    row.error() > 2.5 * ruvector_cluster_matrix::rounding(vector.len()) * squared_length(&vector).sqrt()
}

/// Whether seven in eight components are small.
fn has_dominant_components(vector: &[f32]) -> bool {
    let largest = vector.iter().map(|x| x.abs()).fold(0.0, f32::max);
    8 * vector.iter().filter(|x| x.abs() * DOMINANCE < largest).count() >= 7 * vector.len()
}
