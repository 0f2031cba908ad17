//! Compares vectors with the widest SIMD instructions that the processor has.
//!
//! The loops are plain Rust. `multiversion` compiles them once for each instruction set, and chooses at run time. Each version adds
//! in the same order, so all processors with a fused multiply-add get the same bits. `multiversion` avoids AVX-512 on processors
//! before Ice Lake, where it lowers the clock rate.

use multiversion::multiversion;
use multiversion::target::{match_target, target_cfg_f};

use crate::Measure;
use crate::row::{Component, Precision, Row, Scaled, join};

/// The number of partial sums.
pub(crate) const LANES: usize = 16;

/// A scan reads this many distant parts of a block at once. A processor prefetches each of them, and stops at the end of each page
/// of memory, so that several streams are faster than one.
const STREAMS: usize = 4;

/// The words in a line of the processor's cache.
const LINE_WORDS: usize = 16;

/// Compiles a function for each instruction set. In its body, `$fused` says whether that has a fused multiply-add.
macro_rules! for_each_instruction_set {
    ($(#[$doc:meta])* $visibility:vis fn $name:ident $parameters:tt $(-> $result:ty)?, $fused:ident, { $($body:tt)* }) => {
        $(#[$doc])*
        #[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl+avx2+fma", "x86_64+avx2+fma"))]
        $visibility fn $name $parameters $(-> $result)? {
            const $fused: bool = cfg!(target_arch = "aarch64") || target_cfg_f!(target_feature = "fma");
            $($body)*
        }
    };
}

/// Returns the name of the instructions that this process uses: `avx512`, `avx2`, `neon` or `portable`.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl+avx2+fma", "x86_64+avx2+fma"))]
#[must_use]
pub fn instructions() -> &'static str {
    match_target! {
        "x86_64+avx512f" => "avx512",
        "x86_64+avx2" => "avx2",
        "aarch64+neon" => "neon",
        _ => "portable",
    }
}

for_each_instruction_set! {
    pub(crate) fn measure(measure: Measure, query: &[f32], row: Row<'_>) -> f32, FUSED, {
        match row.precision {
            Precision::F32 => measure_one::<f32, FUSED>(measure, query, row),
            Precision::SplitF32 => measure_one::<i16, FUSED>(measure, query, row),
            Precision::F16 => measure_one::<u16, FUSED>(measure, query, row),
            Precision::I8 => measure_one::<i8, FUSED>(measure, query, row),
        }
    }
}

for_each_instruction_set! {
    /// Measures a split row exactly.
    pub(crate) fn measure_joined(measure: Measure, query: &[f32], row: Row<'_>) -> f32, FUSED, {
        match measure {
            Measure::Dot => joined_sum::<false, FUSED>(query, row),
            Measure::SquaredDistance => joined_sum::<true, FUSED>(query, row),
        }
    }
}

for_each_instruction_set! {
    /// Measures each row of a block.
    pub(crate) fn scan(measure: Measure, query: &[f32], precision: Precision, block: &[u32], results: &mut [f32]), FUSED, {
        match precision {
            Precision::F32 => scan_block::<f32, FUSED>(measure, query, block, results),
            Precision::SplitF32 => scan_block::<i16, FUSED>(measure, query, block, results),
            Precision::F16 => scan_block::<u16, FUSED>(measure, query, block, results),
            Precision::I8 => scan_block::<i8, FUSED>(measure, query, block, results),
        }
    }
}

for_each_instruction_set! {
    pub(crate) fn squared_distance(one: Row<'_>, other: Row<'_>) -> f32, FUSED, {
        fetch(one.words);
        fetch(other.words);
        match one.precision {
            Precision::F32 => between::<f32, FUSED>(one, other),
            Precision::SplitF32 => between::<i16, FUSED>(one, other),
            Precision::F16 => between::<u16, FUSED>(one, other),
            Precision::I8 => between::<i8, FUSED>(one, other),
        }
    }
}

// The functions below must be inlined, or they would be compiled only for the oldest processors.

/// Reads a word of each cache line. An insertion into a graph mostly waits for memory, and this way it waits for all lines at once.
#[inline(always)]
fn fetch(words: &[u32]) {
    let firsts = words.as_chunks::<LINE_WORDS>().0.iter().map(|line| line[0]);
    std::hint::black_box(firsts.chain(words.last().copied()).fold(0, |bits, word| bits | word));
}

/// Like [`sums`], for the components of one split row.
#[inline(always)]
fn joined_sum<const IS_DISTANCE: bool, const FUSED: bool>(query: &[f32], row: Row<'_>) -> f32 {
    assert_eq!(query.len(), row.dimensions);
    let (codes, remainders) = row.parts();
    let (query, codes, remainders) =
        (query.as_chunks::<LANES>(), codes.as_chunks::<LANES>(), remainders.as_chunks::<LANES>());
    let mut lanes = [0.0; LANES];
    for ((query, codes), remainders) in query.0.iter().zip(codes.0).zip(remainders.0) {
        for lane in 0..LANES {
            let component = join(codes[lane], remainders[lane]);
            lanes[lane] = add_term::<IS_DISTANCE, FUSED>(lanes[lane], query[lane], component);
        }
    }
    query.1.iter().zip(codes.1).zip(remainders.1).fold(total(&lanes), |sum, ((x, code), remainder)| {
        add_term::<IS_DISTANCE, FUSED>(sum, *x, join(*code, *remainder))
    })
}

#[inline(always)]
fn measure_one<C: Component, const FUSED: bool>(measure: Measure, query: &[f32], row: Row<'_>) -> f32 {
    assert_eq!(query.len(), row.dimensions);
    measure_each::<C, 1, FUSED>(measure, query, [row.words])[0]
}

#[inline(always)]
fn scan_block<C: Component, const FUSED: bool>(
    measure: Measure,
    query: &[f32],
    block: &[u32],
    results: &mut [f32],
) {
    let (row_words, stride) = (block.len() / results.len(), results.len() / STREAMS);
    let row = |index: usize| &block[index * row_words..][..row_words];
    for first in 0..stride {
        let mut rows = [block; STREAMS];
        for (stream, words) in rows.iter_mut().enumerate() {
            *words = row(first + stream * stride);
        }
        for (stream, result) in
            measure_each::<C, STREAMS, FUSED>(measure, query, rows).into_iter().enumerate()
        {
            results[first + stream * stride] = result;
        }
    }
    for (index, result) in results.iter_mut().enumerate().skip(stride * STREAMS) {
        *result = measure_each::<C, 1, FUSED>(measure, query, [row(index)])[0];
    }
}

#[inline(always)]
fn measure_each<C: Component, const N: usize, const FUSED: bool>(
    measure: Measure,
    query: &[f32],
    rows: [&[u32]; N],
) -> [f32; N] {
    let mut others = [Scaled::<C> { components: &[], scale: 0.0 }; N];
    for (other, words) in others.iter_mut().zip(rows) {
        *other = Scaled::of(words, query.len());
    }
    let query = Scaled { components: query, scale: 1.0 };
    match measure {
        Measure::Dot => sums::<f32, C, N, false, FUSED>(query, others),
        Measure::SquaredDistance => sums::<f32, C, N, true, FUSED>(query, others),
    }
}

#[inline(always)]
fn between<C: Component, const FUSED: bool>(one: Row<'_>, other: Row<'_>) -> f32 {
    let (one, other) = (Scaled::of(one.words, one.dimensions), Scaled::of(other.words, one.dimensions));
    sums::<C, C, 1, true, FUSED>(one, [other])[0]
}

#[inline(always)]
fn add_term<const IS_DISTANCE: bool, const FUSED: bool>(sum: f32, a: f32, b: f32) -> f32 {
    let (a, b) = if IS_DISTANCE { (a - b, a - b) } else { (a, b) };
    if FUSED { a.mul_add(b, sum) } else { a * b + sum }
}

/// For each of `others`, sums its squared differences from `one`, or its products with it.
#[inline(always)]
fn sums<A: Component, B: Component, const N: usize, const IS_DISTANCE: bool, const FUSED: bool>(
    one: Scaled<'_, A>,
    others: [Scaled<'_, B>; N],
) -> [f32; N] {
    let (chunks, rest) = one.components.as_chunks::<LANES>();
    // With equal lengths, the loop needs no bounds checks.
    let mut other_chunks: [&[[B; LANES]]; N] = [&[]; N];
    for (other_chunks, other) in other_chunks.iter_mut().zip(&others) {
        *other_chunks = &other.components.as_chunks().0[..chunks.len()];
    }
    let mut lanes = [[0.0; LANES]; N];
    for at in 0..chunks.len() {
        for stream in 0..N {
            let (lanes, other) = (&mut lanes[stream], &others[stream]);
            let (chunk, other_chunk) = (&chunks[at], &other_chunks[stream][at]);
            for lane in 0..LANES {
                let (a, b) = (chunk[lane].decode(one.scale), other_chunk[lane].decode(other.scale));
                lanes[lane] = add_term::<IS_DISTANCE, FUSED>(lanes[lane], a, b);
            }
        }
    }
    let mut sums = [0.0; N];
    for ((sum, lanes), other) in sums.iter_mut().zip(&lanes).zip(&others) {
        *sum = total(lanes);
        for (a, b) in rest.iter().zip(other.components.as_chunks::<LANES>().1) {
            *sum = add_term::<IS_DISTANCE, FUSED>(*sum, a.decode(one.scale), b.decode(other.scale));
        }
    }
    sums
}

/// Not inlined, or the compiler would choose the width of the loop's registers to suit these few additions.
#[inline(never)]
fn total(lanes: &[f32; LANES]) -> f32 {
    let quarter = |at: usize| (lanes[at] + lanes[at + 8]) + (lanes[at + 4] + lanes[at + 12]);
    (quarter(0) + quarter(2)) + (quarter(1) + quarter(3))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Matrix;

    #[test]
    fn this_processor_gives_the_bits_of_the_portable_code() {
        let vector = |step: f32| (0..100).map(|at| (at as f32 * step).sin()).collect::<Vec<f32>>();
        let mut matrix = Matrix::new(100, Precision::I8);
        matrix.push(&vector(0.7));
        let portable = match instructions() {
            "portable" => measure_one::<i8, false>,
            _ => measure_one::<i8, true>,
        };
        for kind in [Measure::Dot, Measure::SquaredDistance] {
            assert_eq!(
                measure(kind, &vector(1.3), matrix.row(0)),
                portable(kind, &vector(1.3), matrix.row(0))
            );
        }
    }
}
