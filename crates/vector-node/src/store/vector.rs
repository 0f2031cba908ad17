//! Converts a point's vector to the form that a table holds. That needs no lock, so searches don't wait for it.

use ruvector_cluster_matrix::{Matrix, Precision, Row};

use super::graph;
use crate::metric::Metric;

/// One [prepared](Metric::prepare) vector, at a table's precision.
pub(super) struct Encoded {
    matrix: Matrix,
    /// Whether a graph [accepts](graph::accepts) it.
    pub(super) fits_graph: bool,
}

impl Encoded {
    pub(super) fn of(prepared: &[f32], metric: Metric, precision: Precision) -> Self {
        let mut matrix = Matrix::new(prepared.len(), precision);
        matrix.push(prepared);
        Self { matrix, fits_graph: graph::accepts(metric, prepared) }
    }

    pub(super) fn row(&self) -> Row<'_> {
        self.matrix.row(0)
    }
}
