//! Holds vectors contiguously in memory, at full or reduced [`Precision`], and compares them with SIMD instructions. This crate is
//! internal to `vector-node`.
//!
//! It is a crate of its own so that every profile optimizes it fully. For the same reason its API has no generic function, which
//! would be compiled as part of the caller.

mod kernels;
mod row;
#[cfg(test)]
mod tests;

use std::ops::Range;

pub use kernels::instructions;
pub use row::{Precision, Row};

/// The size of a block's words: 256 KiB. Blocks let a matrix grow and shrink without copying itself. An allocator would round
/// a size that is not a power of two up.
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
        match row.precision {
            Precision::SplitF32 => kernels::measure_joined(self, query, row),
            Precision::F32 | Precision::F16 | Precision::I8 => self.estimate(query, row),
        }
    }

    /// Like [`Measure::of_row`], but reads only the codes of a [split](Precision::SplitF32) row. [`Row::error`] bounds the difference.
    #[must_use]
    pub fn estimate(self, query: &[f32], row: Row<'_>) -> f32 {
        kernels::measure(self, query, row)
    }
}

/// Returns a bound on the rounding error of a [`Measure`], relative to the sum of the absolute values of its terms.
#[must_use]
pub fn rounding(dimensions: usize) -> f32 {
    // The longest chain of operations is a lane's additions, then those across lanes, then the remaining components.
    (dimensions / kernels::LANES + 2 * kernels::LANES) as f32 * f32::EPSILON
}

/// Consecutive rows of a matrix.
#[derive(Debug)]
struct Block {
    words: Vec<u32>,
    remainders: Vec<u32>,
}

/// Appends a row of zeros, and returns it. The capacity doubles, up to `most_rows`.
fn append(part: &mut Vec<u32>, row_words: usize, most_rows: usize) -> &mut [u32] {
    let start = part.len();
    if start == part.capacity() {
        part.reserve_exact(start.max(row_words).min(most_rows * row_words - start));
    }
    part.resize(start + row_words, 0);
    &mut part[start..]
}

/// Divides by `d`, given `u64::MAX / d`. That is exact for 32 bits, and several times as fast as the processor's division.
#[inline(always)]
fn divide(dividend: u32, reciprocal: u64) -> u32 {
    (((u128::from(dividend) + 1) * u128::from(reciprocal)) >> u64::BITS) as u32
}

/// A growable array of vectors with equal dimensions.
#[derive(Debug)]
pub struct Matrix {
    dimensions: usize,
    precision: Precision,
    row_words: usize,
    remainder_words: usize,
    block_rows: u32,
    /// `u64::MAX / block_rows`.
    reciprocal: u64,
    /// All but the last one are full, and none is empty.
    blocks: Vec<Block>,
    rows: usize,
}

impl Matrix {
    /// Creates an empty matrix, which allocates nothing.
    #[must_use]
    pub fn new(dimensions: usize, precision: Precision) -> Self {
        let (row_words, remainder_words) =
            (precision.row_words(dimensions), precision.remainder_words(dimensions));
        let block_rows = (BLOCK_WORDS / row_words.max(1)).max(1) as u32;
        let (reciprocal, blocks) = (u64::MAX / u64::from(block_rows), Vec::new());
        Self { dimensions, precision, row_words, remainder_words, block_rows, reciprocal, blocks, rows: 0 }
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
        self.precision.row_bytes(self.dimensions)
    }

    /// Returns the number of rows.
    #[must_use]
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// Returns a row's block, and the ranges of its words and of its remainders there.
    #[inline(always)]
    fn locate(&self, index: usize) -> (usize, Range<usize>, Range<usize>) {
        let index = u32::try_from(index).expect("a matrix has fewer than 2^32 rows");
        let block = divide(index, self.reciprocal);
        let (block, row) = (block as usize, (index - block * self.block_rows) as usize);
        let range = |words: usize| row * words..(row + 1) * words;
        (block, range(self.row_words), range(self.remainder_words))
    }

    /// Returns a row. Panics if there is none at `index`.
    #[must_use]
    #[inline(always)]
    pub fn row(&self, index: usize) -> Row<'_> {
        let (Self { dimensions, precision, .. }, (block, words, remainders)) = (self, self.locate(index));
        let block = &self.blocks[block];
        Row {
            words: &block.words[words],
            remainders: &block.remainders[remainders],
            dimensions: *dimensions,
            precision: *precision,
        }
    }

    /// Returns the [errors](Row::error) of the rows that [`Matrix::scan`] visits together with `first`. Reading them in one pass is
    /// several times faster than locating each row.
    #[inline]
    pub fn errors(&self, first: usize) -> impl Iterator<Item = f32> {
        let (block, words, _) = self.locate(first);
        let (dimensions, precision) = (self.dimensions, self.precision);
        let rows = self.blocks[block].words[words.start..].chunks_exact(self.row_words);
        rows.map(move |words| Row { words, remainders: &[], dimensions, precision }.error())
    }

    /// Appends a row of zeros, and returns its words and its remainders.
    fn grow(&mut self) -> (&mut [u32], &mut [u32]) {
        let (number, rows) = (self.locate(self.rows).0, self.block_rows as usize);
        if number == self.blocks.len() {
            // The first block grows gradually, so that a small matrix stays small.
            let part = |words: usize| Vec::with_capacity(if number == 0 { 0 } else { rows * words });
            self.blocks.push(Block { words: part(self.row_words), remainders: part(self.remainder_words) });
        }
        self.rows += 1;
        let Block { words, remainders } = &mut self.blocks[number];
        (append(words, self.row_words, rows), append(remainders, self.remainder_words, rows))
    }

    /// Appends the zero vector.
    pub fn push_zeros(&mut self) {
        self.grow();
    }

    /// Encodes and appends a vector. Panics if it has other dimensions.
    pub fn push(&mut self, vector: &[f32]) {
        assert_eq!(vector.len(), self.dimensions);
        let (precision, (words, remainders)) = (self.precision, self.grow());
        precision.encode(vector, words, remainders);
    }

    /// Appends a row of another matrix. Unless their precisions differ, it is copied exactly.
    pub fn push_row(&mut self, row: Row<'_>) {
        assert_eq!(row.dimensions, self.dimensions);
        if row.precision == self.precision {
            self.grow();
            self.set(self.rows - 1, row);
        } else {
            self.push(&row.decode());
        }
    }

    /// Appends the [bytes](Row::bytes) of a row. Panics if they have another size.
    pub fn push_bytes(&mut self, bytes: &[u8]) {
        let (words, remainders) = self.grow();
        let (first, second) = bytes.split_at(size_of_val(words));
        bytemuck::cast_slice_mut(words).copy_from_slice(first);
        bytemuck::cast_slice_mut(remainders).copy_from_slice(second);
    }

    /// Overwrites a row with one of the same dimensions and precision.
    pub fn set(&mut self, index: usize, row: Row<'_>) {
        assert_eq!((row.dimensions, row.precision), (self.dimensions, self.precision));
        let (block, words, remainders) = self.locate(index);
        self.blocks[block].words[words].copy_from_slice(row.words);
        self.blocks[block].remainders[remainders].copy_from_slice(row.remainders);
    }

    /// Removes a row, and moves the last one to its place.
    pub fn swap_remove(&mut self, index: usize) {
        assert!(index < self.rows);
        self.rows -= 1;
        let (block, words, remainders) = self.locate(self.rows);
        let words = self.blocks[block].words.split_off(words.start);
        let remainders = self.blocks[block].remainders.split_off(remainders.start);
        self.blocks.pop_if(|block| block.words.is_empty());
        if index < self.rows {
            let Self { dimensions, precision, .. } = *self;
            self.set(index, Row { words: &words, remainders: &remainders, dimensions, precision });
        }
    }

    /// Removes all rows.
    pub fn clear(&mut self) {
        *self = Self::new(self.dimensions, self.precision);
    }

    /// Measures all rows, with the same results as [`Measure::estimate`]. Calls `visit` with the index of a row, and the results
    /// for it and some following ones.
    pub fn scan(&self, measure: Measure, query: &[f32], visit: &mut dyn FnMut(usize, &[f32])) {
        let mut results = Vec::new();
        for (number, Block { words, .. }) in self.blocks.iter().enumerate() {
            results.resize(words.len() / self.row_words, 0.0);
            kernels::scan(measure, query, self.precision, words, &mut results);
            visit(number * self.block_rows as usize, &results);
        }
    }
}
