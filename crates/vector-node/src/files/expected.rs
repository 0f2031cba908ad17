//! Finds the points that a node would refuse for the usual reasons, without a request.
//!
//! A node names only the first bad point of a batch. So with `--bad-rows`, each point that it refuses costs another request.

use anyhow::ensure;
use ruvector_cluster_protocol::hashing::Separator;
use ruvector_cluster_server::http::MAX_KEY_BYTES;

use super::point::{BadRow, Point, Points};
use super::progress::counted;

/// What a collection requires of its points, as the route `info` reports it.
#[derive(Default, serde::Deserialize)]
pub(super) struct Expected {
    dimensions: Option<usize>,
    metric: Option<String>,
    pub(super) partition_separator: Option<Separator>,
}

impl Expected {
    /// Turns each point that doesn't comply into a [`BadRow`]. If the dimensions are unknown, the first point gives them.
    pub(super) fn enforce(mut self, points: Points) -> Points {
        let source = if self.dimensions.is_some() { "the collection's vectors" } else { "the first vector" };
        Box::new(points.map(move |point| {
            let point = point?;
            match self.check(&point, source) {
                Ok(()) => Ok(point),
                Err(error) => Err(error.context(BadRow { location: point.location, text: point.text })),
            }
        }))
    }

    fn check(&mut self, Point { id, vector, .. }: &Point, source: &str) -> anyhow::Result<()> {
        ensure!(
            (1..=MAX_KEY_BYTES).contains(&id.len()),
            "the id must have 1 to {MAX_KEY_BYTES} bytes, but has {}",
            id.len()
        );
        let dimensions = *self.dimensions.get_or_insert(vector.len());
        ensure!(
            vector.len() == dimensions,
            "the vector must have {}, like {source}, but has {}",
            counted(dimensions as u64, "component"),
            vector.len()
        );
        ensure!(
            self.metric.as_deref() != Some("cosine") || vector.iter().any(|component| *component != 0.0),
            "the vector is zero, so it has no cosine distance to any other"
        );
        Ok(())
    }
}
