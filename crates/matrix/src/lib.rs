//! Holds vectors contiguously in memory, at full or reduced [`Precision`], and compares them with SIMD instructions. This crate is
//! internal to `vector-node`.
//!
//! It is a crate of its own so that every profile optimizes it fully. For the same reason its API has no generic function, which
//! would be compiled as part of the caller.

mod kernels;
mod row;
#[cfg(test)]
mod tests;

pub use kernels::instructions;
pub use row::{Precision, Row};

/// The largest size of a block, in words: 256 KiB. Blocks let a matrix grow and shrink without copying itself.
const BLOCK_WORDS: usize = 1 << 16;

/// What is summed over the components of two vectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measure {
    /// Their products.
    Dot,
    /// The squares of their differences.
    SquaredDistance,
}

impl Measure {
    /// Measures two vectors of equal length. The sum may overflow.
    #[must_use]
    pub fn of(self, query: &[f32], vector: &[f32]) -> f32 {
        self.of_row(query, Row::of_floats(vector))
    }

    /// Measures a query and the vector that `row` decodes to.
    #[must_use]
    pub fn of_row(self, query: &[f32], row: Row<'_>) -> f32 {
        kernels::measure(self, query, row)
    }
}

/// Returns a bound on the rounding error of a [`Measure`], relative to the sum of the absolute values of its terms.
#[must_use]
pub fn rounding(dimensions: usize) -> f32 {
    // The longest chain of operations is a lane's additions, then those across lanes, then the remaining components.
    (dimensions / kernels::LANES + 2 * kernels::LANES) as f32 * f32::EPSILON
}

/// A growable array of vectors with equal dimensions.
#[derive(Debug)]
pub struct Matrix {
    dimensions: usize,
    precision: Precision,
    row_words: usize,
    /// The logarithm of the rows per block. Finding a row then needs no division.
    shift: u32,
    /// All but the last one are full, and none is empty.
    blocks: Vec<Vec<u32>>,
    rows: usize,
}

impl Matrix {
    /// Creates an empty matrix, which allocates nothing.
    #[must_use]
    pub fn new(dimensions: usize, precision: Precision) -> Self {
        let row_words = precision.row_words(dimensions);
        let shift = (BLOCK_WORDS / row_words.max(1)).max(1).ilog2();
        Self { dimensions, precision, row_words, shift, blocks: Vec::new(), rows: 0 }
    }

    /// Returns the number of components of each vector.
    #[must_use]
    pub fn dimensions(&self) -> usize {
        self.dimensions
    }

    /// Returns how the components are stored.
    #[must_use]
    pub fn precision(&self) -> Precision {
        self.precision
    }

    /// Returns the size of each row.
    #[must_use]
    pub fn row_bytes(&self) -> usize {
        self.row_words * 4
    }

    /// Returns the number of rows.
    #[must_use]
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// Returns a row's block, and the range of its words there.
    #[inline]
    fn locate(&self, index: usize) -> (usize, std::ops::Range<usize>) {
        let start = (index & ((1 << self.shift) - 1)) * self.row_words;
        (index >> self.shift, start..start + self.row_words)
    }

    /// Returns a row. Panics if there is none at `index`.
    #[must_use]
    #[inline]
    pub fn row(&self, index: usize) -> Row<'_> {
        let (block, range) = self.locate(index);
        Row { words: &self.blocks[block][range], dimensions: self.dimensions, precision: self.precision }
    }

    /// Appends a row of zeros, and returns it.
    fn grow(&mut self) -> &mut [u32] {
        let (block, range) = self.locate(self.rows);
        if range.start == 0 {
            // The first block grows gradually, so that a small matrix stays small.
            let rows = if block == 0 { 1 } else { 1 << self.shift };
            self.blocks.push(Vec::with_capacity(rows * self.row_words));
        }
        self.rows += 1;
        self.blocks[block].resize(range.end, 0);
        &mut self.blocks[block][range]
    }

    /// Encodes and appends a vector. Panics if it has other dimensions.
    pub fn push(&mut self, vector: &[f32]) {
        assert_eq!(vector.len(), self.dimensions);
        self.precision.encode(vector, self.grow());
    }

    /// Appends a row of another matrix. Unless their precisions differ, it is copied exactly.
    pub fn push_row(&mut self, row: Row<'_>) {
        assert_eq!(row.dimensions, self.dimensions);
        if row.precision == self.precision {
            self.grow().copy_from_slice(row.words);
        } else {
            self.push(&row.decode());
        }
    }

    /// Appends the [bytes](Row::bytes) of a row. Panics if they have another size.
    pub fn push_bytes(&mut self, bytes: &[u8]) {
        bytemuck::cast_slice_mut(self.grow()).copy_from_slice(bytes);
    }

    /// Overwrites a row with one of the same dimensions and precision.
    pub fn set(&mut self, index: usize, row: Row<'_>) {
        assert_eq!((row.dimensions, row.precision), (self.dimensions, self.precision));
        let (block, range) = self.locate(index);
        self.blocks[block][range].copy_from_slice(row.words);
    }

    /// Removes a row, and moves the last one to its place.
    pub fn swap_remove(&mut self, index: usize) {
        assert!(index < self.rows);
        self.rows -= 1;
        let (last_block, last_range) = self.locate(self.rows);
        let last = self.blocks[last_block].split_off(last_range.start);
        self.blocks.pop_if(|block| block.is_empty());
        if index < self.rows {
            let (block, range) = self.locate(index);
            self.blocks[block][range].copy_from_slice(&last);
        }
    }

    /// Removes all rows.
    pub fn clear(&mut self) {
        self.blocks.clear();
        self.rows = 0;
    }

    /// Measures all rows, with the same results as [`Measure::of_row`]. Calls `visit` with the index of a row, and the results
    /// for it and some following ones.
    pub fn scan(&self, measure: Measure, query: &[f32], visit: &mut dyn FnMut(usize, &[f32])) {
        let mut results = Vec::new();
        for (number, block) in self.blocks.iter().enumerate() {
            results.resize(block.len() / self.row_words, 0.0);
            kernels::scan(measure, query, self.precision, block, &mut results);
            visit(number << self.shift, &results);
        }
    }
}
