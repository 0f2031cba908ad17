//! Builds a copy's table from its rows and its saved index.

use std::path::Path;

use ruvector_cluster_data_node::node::StoreFault;
use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_matrix::Precision;
use ruvector_cluster_row_file::{RowFile, Visited};

use super::graph::Saved;
use super::postings::PointTerms;
use super::table::Table;
use super::vector::Encoded;
use super::{OtherDimensions, StoreOptions, conversion};
use crate::value;

/// Opens the rows at `path`. They are read once, unless the file is damaged or has to be converted.
pub(super) fn load(
    path: &Path,
    index_file: &Path,
    options: &StoreOptions,
) -> Result<(RowFile, Table), StoreFault> {
    let mut loader = Loader::new(index_file, options);
    let (rows, visited) = conversion::load(path, &mut |id, value| loader.add(id, value))?;
    if visited == Visited::Unreliable {
        // Two tables might not fit in memory.
        drop(loader);
        loader = Loader::new(index_file, options);
        rows.scan(|id, value| loader.add(id, value))?;
    }
    let Loader { mut table, saved, .. } = loader;
    saved.into_iter().for_each(|saved| table.adopt(saved));
    table.sort_ids();
    Ok((rows, table))
}

struct Loader<'a> {
    options: &'a StoreOptions,
    precision: Precision,
    table: Table,
    saved: Option<Saved>,
}

impl<'a> Loader<'a> {
    fn new(file: &Path, options: &'a StoreOptions) -> Self {
        let StoreOptions { dimensions, metric, ref index, .. } = *options;
        let precision = options.quantization.precision(dimensions);
        let loaded =
            if index.is_some() { Saved::load(file, dimensions, metric, precision) } else { Ok(None) };
        let saved = loaded.unwrap_or_else(|error| {
            tracing::warn!(file = %file.display(), %error, "cannot load the saved index, so it is rebuilt");
            None
        });
        Self { options, precision, table: Table::new(dimensions, metric, precision), saved }
    }

    fn add(&mut self, id: Key, value: &[u8]) -> Result<(), StoreFault> {
        let StoreOptions { dimensions, metric, .. } = *self.options;
        let (vector, metadata) = value::split(value)?;
        if vector.len() != dimensions {
            return Err(OtherDimensions { has: vector.len(), wants: dimensions }.into());
        }
        let vector = Encoded::of(&metric.prepare(vector), metric, self.precision);
        self.table.place(id, &vector, PointTerms::of(metadata), self.saved.as_mut());
        Ok(())
    }
}
