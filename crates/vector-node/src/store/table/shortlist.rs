//! Collects the points that may be among the `k` nearest, given the vectors in memory.
//!
//! A quantized vector gives only an interval for its point's score, because its [error](Row::error) is known. Once `k` intervals end
//! at or below a *cutoff*, no point whose interval starts above it can be a hit. The caller scores the others from their originals,
//! so quantization changes neither the scores nor the result of a scan.
//!
//! Without quantization, a point's interval is its score. The codes of a [split](Precision::SplitF32) vector rule out most points
//! before that is computed.

use std::collections::BinaryHeap;

use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_matrix::{Matrix, Precision, Row};

use super::Slot;
use crate::metric::Metric;

/// Covers the products that underflow.
const MIN_UNCERTAINTY: f32 = 1e-30;
/// A shortlist is pruned once it has grown to twice its last pruned size, plus this many points.
const SLACK: usize = 256;

/// The result of a search in memory.
pub(in crate::store) struct Candidates {
    /// Each with the lowest score that it may have, in ascending order of that.
    pub(in crate::store) points: Vec<(f32, Key)>,
    /// Whether those are the scores.
    pub(in crate::store) are_exact: bool,
    /// All other points that were compared have higher scores. Infinite if there are none.
    pub(in crate::store) cutoff: f32,
}

pub(super) struct Shortlist<'a> {
    query: &'a [f32],
    metric: Metric,
    id_of: &'a dyn Fn(Slot) -> &'a Key,
    precision: Precision,
    /// The query is zero, and so is its dot product with every vector.
    is_zero: bool,
    k: usize,
    /// By how much a score changes at most, if a vector moves by 1.
    slope: f32,
    /// The relative rounding error of a Euclidean distance.
    rounding: f32,
    /// The `k` lowest ends of intervals, as [`ordered`] integers.
    ends: BinaryHeap<i32>,
    cutoff: f32,
    /// Each with the start of its interval. The cutoff may have dropped below that since.
    points: Vec<(f32, Slot)>,
    prune_at: usize,
}

/// Maps floats to integers of the same order, and back.
fn ordered(bits: i32) -> i32 {
    if bits < 0 { bits ^ i32::MAX } else { bits }
}

impl<'a> Shortlist<'a> {
    pub(super) fn new(
        query: &'a [f32],
        metric: Metric,
        precision: Precision,
        k: usize,
        id_of: &'a dyn Fn(Slot) -> &'a Key,
    ) -> Self {
        let is_zero = metric == Metric::Dot && query.iter().all(|x| *x == 0.0);
        let slope = match metric {
            Metric::Dot if precision != Precision::F32 => {
                (query.iter().map(|x| f64::from(*x).powi(2)).sum::<f64>().sqrt() as f32)
                    .max(f32::MIN_POSITIVE)
            }
            Metric::Dot | Metric::Euclidean | Metric::Cosine => 1.0,
        };
        let (rounding, ends, points) =
            (ruvector_cluster_matrix::rounding(query.len()), BinaryHeap::new(), Vec::new());
        let cutoff = if k == 0 { f32::NEG_INFINITY } else { f32::INFINITY };
        Self {
            query,
            metric,
            id_of,
            precision,
            is_zero,
            k,
            slope,
            rounding,
            ends,
            cutoff,
            points,
            prune_at: SLACK,
        }
    }

    /// Whether the collected intervals are scores.
    fn is_exact(&self) -> bool {
        self.is_zero || matches!(self.precision, Precision::F32 | Precision::SplitF32)
    }

    /// Returns the score of the unquantized point in `row`, whose measure is `sum`.
    fn score(&self, sum: f32, row: Row<'_>) -> f32 {
        let score = if self.is_zero { 0.0 } else { self.metric.score_of(sum) };
        if score.is_finite() { score } else { self.metric.score(self.query, &row.decode()) }
    }

    /// Returns the lowest and the highest score of the point in `row`, whose estimated measure is `sum`.
    pub(super) fn interval(&self, sum: f32, row: Row<'_>) -> (f32, f32) {
        if self.is_zero || self.precision == Precision::F32 {
            let score = self.score(sum, row);
            return (score, score);
        }
        // A score that would overflow is clamped, so an interval must not end beyond the largest float either.
        let (low, high) = self.bounds(sum, row.error());
        if low.is_finite() && high.is_finite() { (low, high) } else { (f32::MIN, f32::MAX) }
    }

    /// Returns bounds that include the [interval](Self::interval), unless one of them is not finite.
    #[inline(always)]
    fn bounds(&self, sum: f32, error: f32) -> (f32, f32) {
        let score = self.metric.score_of(sum);
        let uncertainty = self.slope * error + self.rounding * score.abs() + MIN_UNCERTAINTY;
        (score - uncertainty, score + uncertainty)
    }

    fn add(&mut self, slot: Slot, row: Row<'_>, (mut low, mut high): (f32, f32)) {
        if self.precision == Precision::SplitF32 {
            low = self.score(self.metric.measure().of_row(self.query, row), row);
            high = low;
        }
        if low > self.cutoff {
            return;
        }
        self.points.push((low, slot));
        self.ends.push(ordered(high.to_bits().cast_signed()));
        if self.ends.len() > self.k {
            self.ends.pop();
        }
        if let Some(kth) = self.ends.peek().filter(|_| self.ends.len() == self.k) {
            self.cutoff = f32::from_bits(ordered(*kth).cast_unsigned());
        }
        if self.points.len() >= self.prune_at {
            self.prune();
        }
    }

    /// Drops the points that can no longer be hits. Among equal scores, those are the ones with the higher ids.
    fn prune(&mut self) {
        self.points.retain(|(low, _)| *low <= self.cutoff);
        if self.is_exact() && self.points.len() > self.k {
            let id_of = self.id_of;
            self.points.select_nth_unstable_by(self.k, |one, other| {
                one.0.total_cmp(&other.0).then_with(|| id_of(one.1).cmp(id_of(other.1)))
            });
            self.points.truncate(self.k);
        }
        self.prune_at = 2 * self.points.len() + SLACK;
    }

    /// Compares one point.
    pub(super) fn offer(&mut self, slot: Slot, row: Row<'_>) {
        let interval = self.interval(self.metric.measure().estimate(self.query, row), row);
        if interval.0 <= self.cutoff {
            self.add(slot, row, interval);
        }
    }

    /// Compares each row for whose index `owner` returns a point.
    pub(super) fn scan(&mut self, vectors: &Matrix, owner: impl Fn(usize) -> Option<Slot>) {
        vectors.scan(self.metric.measure(), self.query, &mut |first, sums| {
            for (offset, (sum, error)) in sums.iter().zip(vectors.errors(first)).enumerate() {
                // Nearly all rows end here. With few dimensions, a call for each would cost more than measuring it.
                let (low, high) = self.bounds(*sum, error);
                if low > self.cutoff && high < f32::INFINITY {
                    continue;
                }
                let Some(slot) = owner(first + offset) else { continue };
                let row = vectors.row(first + offset);
                let interval = self.interval(*sum, row);
                if interval.0 <= self.cutoff {
                    self.add(slot, row, interval);
                }
            }
        });
    }

    pub(super) fn finish(mut self) -> Candidates {
        self.prune();
        self.points.sort_unstable_by(|one, other| one.0.total_cmp(&other.0));
        let are_exact = self.is_exact();
        let points = self.points.into_iter().map(|(low, slot)| (low, (self.id_of)(slot).clone())).collect();
        Candidates { points, are_exact, cutoff: self.cutoff }
    }
}

#[cfg(test)]
mod tests {
    use proptest::num::f32::{NORMAL, SUBNORMAL, ZERO};
    use proptest::prelude::*;

    use super::*;
    use crate::store::vector::Encoded;

    const DIMENSIONS: usize = 19;

    fn vector() -> impl Strategy<Value = Vec<f32>> {
        let scaled = |(vector, power): (Vec<f32>, i32)| {
            vector.into_iter().map(|x| (f64::from(x) * 10_f64.powi(power)) as f32).collect()
        };
        let of_one_size = (proptest::collection::vec(-1.0_f32..1.0, DIMENSIONS), prop_oneof![-44..38, -2..2]);
        prop_oneof![
            1 => proptest::collection::vec(NORMAL | SUBNORMAL | ZERO, DIMENSIONS),
            // These are quantized without any error.
            1 => proptest::collection::vec(proptest::sample::select(vec![-127.0, 0.0, 127.0]), DIMENSIONS),
            4 => of_one_size.prop_map(scaled),
        ]
    }

    #[test]
    fn ties_keep_only_the_lowest_ids() {
        let ids: Vec<Key> = (0..2_000).map(|n| format!("{:04}", n * 7 % 2_000).into()).collect();
        let id_of = |slot: Slot| &ids[slot as usize];
        for (precision, query) in [(Precision::F32, &[1.0, 2.0]), (Precision::I8, &[0.0, 0.0])] {
            let mut vectors = Matrix::new(2, precision);
            ids.iter().for_each(|_| vectors.push(&[0.3, 0.7]));
            let mut shortlist = Shortlist::new(query, Metric::Dot, precision, 2, &id_of);
            shortlist.scan(&vectors, |index| Some(index as Slot));
            let Candidates { points, are_exact, .. } = shortlist.finish();
            let mut found: Vec<&str> = points.iter().map(|(_, id)| &**id).collect();
            found.sort_unstable();
            assert_eq!((found, are_exact), (vec!["0000", "0001"], true));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4_096))]

        #[test]
        fn interval_contains_the_score(query in vector(), vector in vector(), is_same: bool) {
            for metric in [Metric::Euclidean, Metric::Cosine, Metric::Dot] {
                let vector = metric.prepare(vector.clone());
                let query = if is_same { vector.clone() } else { metric.prepare(query.clone()) };
                for precision in [Precision::F32, Precision::SplitF32, Precision::F16, Precision::I8] {
                    let encoded = Encoded::of(&vector, metric, precision);
                    let sum = metric.measure().estimate(&query, encoded.row());
                    let (low, high) = Shortlist::new(&query, metric, precision, 1, &|_| unreachable!()).interval(sum, encoded.row());
                    let score = metric.score(&query, &vector);
                    prop_assert!((low..=high).contains(&score), "{metric}, {precision:?}: {score} in {low}..={high}");
                }
            }
        }
    }

    proptest! {
        #[test]
        fn scan_finds_what_comparing_each_row_finds(query in vector(), points in proptest::collection::vec(vector(), 40), k in 0..4_usize) {
            let ids: Vec<Key> = (0..points.len()).map(|n| format!("{n:02}").into()).collect();
            for metric in [Metric::Euclidean, Metric::Cosine, Metric::Dot] {
                let query = metric.prepare(query.clone());
                let id_of = |slot: Slot| &ids[slot as usize];
                for precision in [Precision::F32, Precision::SplitF32, Precision::F16, Precision::I8] {
                    let mut vectors = Matrix::new(DIMENSIONS, precision);
                    points.iter().for_each(|point| vectors.push(&metric.prepare(point.clone())));
                    let [mut scanned, mut offered] = [(); 2].map(|()| Shortlist::new(&query, metric, precision, k, &id_of));
                    scanned.scan(&vectors, |index| Some(index as Slot));
                    (0..points.len()).for_each(|index| offered.offer(index as Slot, vectors.row(index)));
                    prop_assert_eq!(scanned.finish().points, offered.finish().points);
                }
            }
        }
    }
}
