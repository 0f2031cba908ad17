use proptest::prelude::*;

use super::*;

const PRECISIONS: [Precision; 4] = [Precision::F32, Precision::SplitF32, Precision::F16, Precision::I8];

fn wave(seed: usize, dimensions: usize) -> Vec<f32> {
    (0..dimensions).map(|at| ((seed * 31 + at * at) as f32).sin()).collect()
}

fn in_f64(measure: Measure, a: &[f32], b: &[f32]) -> f64 {
    let pairs = a.iter().zip(b).map(|(a, b)| (f64::from(*a), f64::from(*b)));
    pairs.map(|(a, b)| if measure == Measure::Dot { a * b } else { (a - b).powi(2) }).sum()
}

#[test]
fn scans_and_single_rows_match_the_definitions_at_any_length() {
    for (precision, dimensions) in
        PRECISIONS.into_iter().flat_map(|p| [1, 3, 16, 17, 100, 5_000].map(|n| (p, n)))
    {
        let (mut matrix, query) = (Matrix::new(dimensions, precision), wave(99, dimensions));
        (0..39).for_each(|seed| matrix.push(&wave(seed, dimensions)));
        for measure in [Measure::Dot, Measure::SquaredDistance] {
            let mut scanned = Vec::new();
            matrix.scan(measure, &query, &mut |first, results| {
                assert_eq!(first, scanned.len());
                scanned.extend_from_slice(results);
            });
            let rows: Vec<_> = (0..39).map(|index| matrix.row(index)).collect();
            assert_eq!(scanned, rows.iter().map(|row| measure.estimate(&query, *row)).collect::<Vec<_>>());
            for row in rows {
                let result = measure.of_row(&query, row);
                assert_eq!(result, measure.of(&query, &row.decode()));
                let error = f64::from(result) - in_f64(measure, &query, &row.decode());
                assert!(error.abs() < 1e-5 * dimensions as f64, "{precision:?}, {dimensions} dimensions");
            }
        }
        let (one, other) = (matrix.row(1), matrix.row(38));
        let exact = Measure::SquaredDistance.of(&one.decode(), &other.decode());
        let tolerance = if precision == Precision::SplitF32 { exact / 15.0 } else { 0.0 };
        assert!((one.squared_distance(other) - exact).abs() <= tolerance);
    }
}

#[test]
fn split_rows_that_are_close_to_each_other_are_compared_exactly() {
    let offset = |seed| wave(seed, 100).into_iter().map(|x| 1_000.0 + x).collect::<Vec<_>>();
    let mut matrix = Matrix::new(100, Precision::SplitF32);
    (0..2).for_each(|seed| matrix.push(&offset(seed)));
    let exact = Measure::SquaredDistance.of(&offset(0), &offset(1));
    assert_ne!(Measure::SquaredDistance.estimate(&offset(0), matrix.row(1)), exact);
    assert_eq!(matrix.row(0).squared_distance(matrix.row(1)), exact);
    assert_eq!(matrix.row(1).squared_distance_to(&offset(0)), exact);
}

#[test]
fn quantized_rows_are_small_and_close() {
    for (precision, bytes, relative_error) in [(Precision::F16, 776, 3e-4), (Precision::I8, 392, 4e-3)] {
        for length in [1e-12, 1.0, 1e15] {
            let vector: Vec<f32> = wave(1, 384).into_iter().map(|x| x * length).collect();
            let mut matrix = Matrix::new(384, precision);
            matrix.push(&vector);
            assert_eq!(matrix.row(0).bytes().len(), bytes);
            let error = matrix.row(0).error() / Measure::Dot.of(&vector, &vector).sqrt();
            assert!(error < relative_error, "{precision:?} at {length}: {error}");
        }
    }
}

#[test]
fn removal_moves_the_last_row_across_blocks() {
    let (mut matrix, mut model) = (Matrix::new(20_000, Precision::SplitF32), Vec::new());
    for seed in 0..7 {
        matrix.push(&wave(seed, 20_000));
        model.push(wave(seed, 20_000));
    }
    for index in [0, 5, 3, 2, 0, 1, 0] {
        matrix.swap_remove(index);
        model.swap_remove(index);
        assert!((0..matrix.rows()).map(|index| matrix.row(index).decode()).eq(model.iter().cloned()));
    }
    assert!(matrix.blocks.is_empty());
}

fn vector() -> impl Strategy<Value = Vec<f32>> {
    let any_size = proptest::num::f32::NORMAL | proptest::num::f32::SUBNORMAL | proptest::num::f32::ZERO;
    let one_size = (proptest::collection::vec(-1.0_f32..1.0, 37), -44..38).prop_map(|(vector, power)| {
        vector.into_iter().map(|x| (f64::from(x) * 10_f64.powi(power)) as f32).collect()
    });
    prop_oneof![proptest::collection::vec(any_size, 37), one_size]
}

proptest! {
    #[test]
    fn split_rows_keep_every_bit(vector in vector()) {
        let (mut matrix, mut copy) = (Matrix::new(37, Precision::SplitF32), Matrix::new(37, Precision::SplitF32));
        matrix.push(&vector);
        copy.push_bytes(&matrix.row(0).bytes());
        prop_assert!(copy.row(0).decode().iter().map(|x| x.to_bits()).eq(vector.iter().map(|x| x.to_bits())));
    }

    #[test]
    fn error_bounds_the_distance_to_the_original(vector in vector()) {
        for precision in PRECISIONS {
            let mut matrix = Matrix::new(vector.len(), precision);
            matrix.push(&vector);
            let distance = in_f64(Measure::SquaredDistance, &vector, &matrix.row(0).decode()).sqrt();
            let error = matrix.row(0).error();
            prop_assert!(!error.is_finite() || distance <= f64::from(error), "{precision:?}: {distance} > {error}");
        }
    }
}

#[test]
fn division_by_a_reciprocal_is_exact() {
    for divisor in 1..=crate::BLOCK_WORDS as u32 {
        let last_multiple = u32::MAX / divisor * divisor;
        for dividend in [0, divisor - 1, divisor, last_multiple - 1, last_multiple, u32::MAX] {
            assert_eq!(crate::divide(dividend, u64::MAX / u64::from(divisor)), dividend / divisor);
        }
    }
}
