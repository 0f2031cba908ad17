//! Encodes one vector as a *row* of 32-bit words.
//!
//! At full precision, the words are the components. A *quantized* row starts with two floats, its scale and its error. Then it
//! has a *code* for each component, padded with zeros to whole words. A component is about its code times the scale.
//!
//! Each row has its own scale, so encoding needs no training, and is independent of other vectors.
//!
//! A *split* row is a quantized row whose codes are the upper 16 bits of the components. The lower bits are its *remainders*. They
//! are stored elsewhere, so a comparison that needs no exact result reads half as much memory.

use crate::{Measure, kernels};

/// The scale and the error.
const HEAD_WORDS: usize = 2;
/// An approximate distance is computed again from the remainders, unless it is this many times its error.
const MIN_DISTANCE_PER_ERROR: f32 = 32.0;

/// How a matrix stores each component.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precision {
    /// Exactly.
    F32,
    /// Exactly, in two parts. The first suffices for an [estimate](Measure::estimate).
    SplitF32,
    /// As a float of 16 bits.
    F16,
    /// As an integer from -127 to 127.
    I8,
}

impl Precision {
    /// Returns the size of a row.
    #[must_use]
    pub fn row_bytes(self, dimensions: usize) -> usize {
        (self.row_words(dimensions) + self.remainder_words(dimensions)) * 4
    }

    pub(crate) fn remainder_words(self, dimensions: usize) -> usize {
        if self == Self::SplitF32 { dimensions.div_ceil(2) } else { 0 }
    }

    pub(crate) fn row_words(self, dimensions: usize) -> usize {
        match self {
            Self::F32 => dimensions,
            Self::SplitF32 | Self::F16 => HEAD_WORDS + dimensions.div_ceil(2),
            Self::I8 => HEAD_WORDS + dimensions.div_ceil(4),
        }
    }

    /// Fills a row of zeros. The scale and the codes are the same on every processor.
    pub(crate) fn encode(self, vector: &[f32], words: &mut [u32], remainders: &mut [u32]) {
        match self {
            Self::F32 => return words.copy_from_slice(bytemuck::cast_slice(vector)),
            Self::SplitF32 => split(vector, words, remainders),
            Self::F16 => quantize::<u16>(vector, words),
            Self::I8 => quantize::<i8>(vector, words),
        }
        let row = Row { words, remainders, dimensions: vector.len(), precision: self };
        let distance = Measure::SquaredDistance.estimate(vector, row).sqrt();
        let length = Measure::Dot.of(vector, vector).sqrt();
        words[1] = (distance + 2.0 * crate::rounding(vector.len()) * length + MIN_ERROR).to_bits();
    }
}

/// Covers the squares that underflow when a distance or a length is computed.
const MIN_ERROR: f32 = 1e-16;

fn quantize<C: Code>(vector: &[f32], words: &mut [u32]) {
    // Without their signs, the bits have the order of the floats. Unlike floats, they can be compared with SIMD instructions.
    let largest = f32::from_bits(vector.iter().map(|x| x.abs().to_bits()).max().unwrap_or(0));
    // Arithmetic on subnormal floats is slow, so a vector that would need it counts as zero.
    if largest >= MIN_ERROR {
        let scale = largest / C::LARGEST;
        words[0] = scale.to_bits();
        let codes: &mut [C] = bytemuck::cast_slice_mut(&mut words[HEAD_WORDS..]);
        codes.iter_mut().zip(vector).for_each(|(code, x)| *code = C::nearest(x / scale));
    }
}

fn split(vector: &[f32], words: &mut [u32], remainders: &mut [u32]) {
    let codes: &mut [u16] = bytemuck::cast_slice_mut(&mut words[HEAD_WORDS..]);
    for ((code, remainder), x) in
        codes.iter_mut().zip(bytemuck::cast_slice_mut::<_, i16>(remainders)).zip(vector)
    {
        // The code is rounded to the nearest, so the remainder has a sign.
        (*code, *remainder) = ((x.to_bits().wrapping_add(1 << 15) >> 16) as u16, x.to_bits() as i16);
    }
}

/// Undoes [`split`].
#[inline(always)]
pub(crate) fn join(code: i16, remainder: i16) -> f32 {
    f32::from_bits((i32::from(code) << 16).wrapping_add(remainder.into()).cast_unsigned())
}

/// A stored component.
pub(crate) trait Component: bytemuck::Pod {
    /// The number of words before the components.
    const OFFSET: usize;

    fn decode(self, scale: f32) -> f32;
}

/// A quantized component.
trait Code: Component {
    /// The value of the largest component's code.
    const LARGEST: f32;

    fn nearest(value: f32) -> Self;
}

impl Component for f32 {
    const OFFSET: usize = 0;

    #[inline(always)]
    fn decode(self, _: f32) -> f32 {
        self
    }
}

/// An `i16` is the code of a split row.
impl Component for i16 {
    const OFFSET: usize = HEAD_WORDS;

    #[inline(always)]
    fn decode(self, _: f32) -> f32 {
        join(self, 0)
    }
}

impl Component for i8 {
    const OFFSET: usize = HEAD_WORDS;

    #[inline(always)]
    fn decode(self, scale: f32) -> f32 {
        f32::from(self) * scale
    }
}

impl Code for i8 {
    const LARGEST: f32 = 127.0;

    fn nearest(value: f32) -> Self {
        // Adding 1.5 * 2^23 rounds to an integer, which the low bits then hold. `round` would be a call for each component.
        (value + 12_582_912.0).to_bits() as i8
    }
}

/// The difference between the exponent biases of `f32` and of a half.
const EXPONENT_OFFSET: u32 = 127 - 15;

/// A `u16` is an IEEE half, except that it has no subnormals: the lowest exponent is one like any other. That makes decoding three
/// integer operations, which every instruction set has. Zero becomes a billionth of the largest component.
impl Component for u16 {
    const OFFSET: usize = HEAD_WORDS;

    #[inline(always)]
    fn decode(self, scale: f32) -> f32 {
        let extended = i32::from(self.cast_signed()).cast_unsigned();
        f32::from_bits(((extended << 13) & 0x8FFF_E000) + (EXPONENT_OFFSET << 23)) * scale
    }
}

impl Code for u16 {
    const LARGEST: f32 = 32_768.0;

    fn nearest(value: f32) -> Self {
        let rounded = (value.abs().to_bits() + (1 << 12)) >> 13;
        (rounded.saturating_sub(EXPONENT_OFFSET << 10) | (value.to_bits() >> 31 << 15)) as u16
    }
}

/// A row's components and its scale.
#[derive(Clone, Copy)]
pub(crate) struct Scaled<'a, C> {
    pub(crate) components: &'a [C],
    pub(crate) scale: f32,
}

impl<'a, C: Component> Scaled<'a, C> {
    #[inline(always)]
    pub(crate) fn of(words: &'a [u32], dimensions: usize) -> Self {
        let scale = if C::OFFSET == 0 { 1.0 } else { f32::from_bits(words[0]) };
        Self { components: &bytemuck::cast_slice(&words[C::OFFSET..])[..dimensions], scale }
    }

    fn decode(self) -> Vec<f32> {
        self.components.iter().map(|component| component.decode(self.scale)).collect()
    }
}

/// An encoded vector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row<'a> {
    pub(crate) words: &'a [u32],
    pub(crate) remainders: &'a [u32],
    pub(crate) dimensions: usize,
    pub(crate) precision: Precision,
}

impl<'a> Row<'a> {
    pub(crate) fn of_floats(vector: &'a [f32]) -> Self {
        Self {
            words: bytemuck::cast_slice(vector),
            remainders: &[],
            dimensions: vector.len(),
            precision: Precision::F32,
        }
    }

    /// Returns the codes and the remainders of a split row.
    #[inline(always)]
    pub(crate) fn parts(self) -> (&'a [i16], &'a [i16]) {
        (
            Scaled::of(self.words, self.dimensions).components,
            &bytemuck::cast_slice(self.remainders)[..self.dimensions],
        )
    }

    /// Returns the vector that this row stands for.
    #[must_use]
    pub fn decode(self) -> Vec<f32> {
        match self.precision {
            Precision::F32 => Scaled::<f32>::of(self.words, self.dimensions).decode(),
            Precision::SplitF32 => {
                let (codes, remainders) = self.parts();
                codes.iter().zip(remainders).map(|(code, remainder)| join(*code, *remainder)).collect()
            }
            Precision::F16 => Scaled::<u16>::of(self.words, self.dimensions).decode(),
            Precision::I8 => Scaled::<i8>::of(self.words, self.dimensions).decode(),
        }
    }

    /// Returns a bound on the Euclidean distance between the original vector and its codes, or 0 if it has none.
    /// It includes the rounding of dot products, so those of the two vectors with a query differ by at most the bound times the
    /// query's length. It is not finite if a square overflows.
    #[must_use]
    #[inline]
    pub fn error(self) -> f32 {
        if self.precision == Precision::F32 { 0.0 } else { f32::from_bits(self.words[1]) }
    }

    /// Returns the memory that an [estimate](Measure::estimate) reads, and the rest of the row.
    #[must_use]
    #[inline]
    pub fn memory(self) -> [&'a [u32]; 2] {
        [self.words, self.remainders]
    }

    /// Returns the approximate squared distance to another row, for choosing links. Panics if that has other dimensions or
    /// another precision.
    #[must_use]
    #[inline]
    pub fn squared_distance(self, other: Self) -> f32 {
        assert_eq!((self.dimensions, self.precision), (other.dimensions, other.precision));
        let estimate = kernels::squared_distance(self, other);
        match self.needs_remainders(estimate, self.error() + other.error()) {
            true => Measure::SquaredDistance.of_row(&self.decode(), other),
            false => estimate,
        }
    }

    /// Likewise, to a query.
    #[must_use]
    pub fn squared_distance_to(self, query: &[f32]) -> f32 {
        let estimate = Measure::SquaredDistance.estimate(query, self);
        match self.needs_remainders(estimate, self.error()) {
            true => Measure::SquaredDistance.of_row(query, self),
            false => estimate,
        }
    }

    /// The codes alone can't tell apart vectors that are close to each other, compared with their lengths.
    #[inline]
    fn needs_remainders(self, squared_distance: f32, error: f32) -> bool {
        let is_reliable =
            squared_distance.is_finite() && squared_distance > (MIN_DISTANCE_PER_ERROR * error).powi(2);
        self.precision == Precision::SplitF32 && !is_reliable
    }

    /// Returns the row in the processor's byte order.
    #[must_use]
    pub fn bytes(self) -> Vec<u8> {
        [self.words, self.remainders].map(bytemuck::cast_slice::<u32, u8>).concat()
    }
}
