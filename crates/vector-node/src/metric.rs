//! Defines the distance metrics, and computes scores. A *score* is a distance: lower is nearer.

use std::fmt;

use ruvector_cluster_matrix::Measure;
use serde::Serialize;

/// How the distance between two vectors is measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Metric {
    /// The Euclidean distance.
    #[default]
    #[value(alias = "l2", alias = "euclid")]
    Euclidean,
    /// 1 minus the cosine similarity.
    Cosine,
    /// Minus the dot product.
    #[value(alias = "ip")]
    Dot,
}

impl fmt::Display for Metric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Euclidean => "euclidean",
            Self::Cosine => "cosine",
            Self::Dot => "dot",
        })
    }
}

impl Metric {
    /// Converts a vector to the form that [`Metric::score`] takes. For cosine, that is the unit vector.
    pub(crate) fn prepare(self, mut vector: Vec<f32>) -> Vec<f32> {
        if self == Self::Cosine {
            let length = vector.iter().map(|x| f64::from(*x).powi(2)).sum::<f64>().sqrt();
            let scale = if length > 0.0 { length.recip() } else { 0.0 };
            vector.iter_mut().for_each(|x| *x = (f64::from(*x) * scale) as f32);
        }
        vector
    }

    /// Returns the score of two prepared vectors of equal length. It is finite, so that JSON can represent it.
    pub(crate) fn score(self, query: &[f32], vector: &[f32]) -> f32 {
        let score = self.score_of(self.measure().of(query, vector));
        if score.is_finite() { score } else { self.score_after_overflow(query, vector) }
    }

    /// Returns the sum that a score is computed from.
    pub(crate) fn measure(self) -> Measure {
        match self {
            Self::Euclidean => Measure::SquaredDistance,
            Self::Cosine | Self::Dot => Measure::Dot,
        }
    }

    /// Converts the result of [`Metric::measure`] to a score, which is not finite after an overflow.
    #[inline]
    pub(crate) fn score_of(self, sum: f32) -> f32 {
        match self {
            Self::Euclidean => sum.sqrt(),
            Self::Cosine => (1.0 - sum).clamp(0.0, 2.0),
            Self::Dot => 0.0 - sum,
        }
    }

    #[cold]
    fn score_after_overflow(self, a: &[f32], b: &[f32]) -> f32 {
        let pairs = a.iter().zip(b).map(|(a, b)| (f64::from(*a), f64::from(*b)));
        let score = match self {
            Self::Euclidean => pairs.map(|(a, b)| (a - b).powi(2)).sum::<f64>().sqrt(),
            Self::Cosine | Self::Dot => 0.0 - pairs.map(|(a, b)| a * b).sum::<f64>(),
        };
        if score.is_nan() { f32::MAX } else { (score as f32).clamp(f32::MIN, f32::MAX) }
    }
}

/// Returns the squared length of a vector. It may overflow.
pub(crate) fn squared_length(vector: &[f32]) -> f32 {
    Measure::Dot.of(vector, vector)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn score(metric: Metric, a: &[f32], b: &[f32]) -> f32 {
        metric.score(&metric.prepare(a.to_vec()), &metric.prepare(b.to_vec()))
    }

    #[test]
    fn scores_match_the_definitions_at_any_length() {
        for length in [1, 3, 16, 17, 100] {
            let a: Vec<f32> = (0..length).map(|at| (at as f32 + 1.0).sin()).collect();
            let b: Vec<f32> = (0..length).map(|at| (at as f32 * 0.7).cos()).collect();
            let dot = |a: &[f32], b: &[f32]| a.iter().zip(b).map(|(a, b)| a * b).sum::<f32>();
            let (ab, aa, bb) = (dot(&a, &b), dot(&a, &a), dot(&b, &b));
            for (metric, expected) in [
                (Metric::Euclidean, (aa + bb - 2.0 * ab).sqrt()),
                (Metric::Cosine, 1.0 - ab / (aa * bb).sqrt()),
                (Metric::Dot, -ab),
            ] {
                assert!((score(metric, &a, &b) - expected).abs() < 1e-4, "{metric}, {length} dimensions");
            }
        }
    }

    #[test]
    fn extreme_components_give_finite_scores() {
        let (max, tiny) = (f32::MAX, f32::from_bits(1));
        assert_eq!(score(Metric::Euclidean, &[3e30, 0.0], &[0.0, 4e30]), 5e30);
        assert_eq!(score(Metric::Euclidean, &[max], &[-max]), max);
        assert_eq!(score(Metric::Dot, &[max, max], &[max, -max]), 0.0);
        assert_eq!(score(Metric::Dot, &[max], &[max]), f32::MIN);
        assert_eq!(score(Metric::Cosine, &[tiny, 0.0], &[max, 0.0]), 0.0);
    }
}
