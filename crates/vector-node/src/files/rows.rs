//! Reads points from the rows of a binary file (`.npy` or `.fvecs`). These formats have no ids, so the row number provides one.

use std::io::{BufRead, Read};

use anyhow::{Context, ensure};

use super::columns::Columns;
use super::point::{BadRow, Location, Point, check_finite};

/// The largest value of a node's `--dimensions`. It bounds the memory that a damaged file can claim.
pub(super) const MAX_DIMENSIONS: u64 = 65_536;

/// The type of a component, with the function that decodes its byte order.
#[derive(Clone, Copy, Debug)]
pub(super) enum Element {
    F16(fn([u8; 2]) -> u16),
    F32(fn([u8; 4]) -> f32),
    F64(fn([u8; 8]) -> f64),
}

impl Element {
    /// Returns its size in bytes.
    pub(super) fn width(self) -> usize {
        match self {
            Self::F16(_) => 2,
            Self::F32(_) => 4,
            Self::F64(_) => 8,
        }
    }

    pub(super) fn read_vector(self, reader: &mut impl Read, dimensions: u64) -> anyhow::Result<Vec<f32>> {
        let count = usize::try_from(dimensions)?;
        match self {
            Self::F16(decode) => read_components(reader, count, |bytes| widen_f16(decode(bytes))),
            Self::F32(decode) => read_components(reader, count, decode),
            Self::F64(decode) => read_components(reader, count, |bytes| decode(bytes) as f32),
        }
    }
}

/// How a file stores its rows.
#[derive(Clone, Copy, Debug)]
pub(super) enum Layout {
    /// A matrix in row-major order, as the header describes it.
    Npy { element: Element, rows: u64, columns: u64 },
    /// Each row has its dimensions as `i32`, and then that many `f32`. All are little endian.
    Fvecs,
}

/// An iterator over the points of a binary file.
pub(super) struct Rows<R> {
    reader: R,
    layout: Layout,
    ids: Columns,
    row: u64,
}

impl<R: BufRead> Rows<R> {
    /// `reader` must be at the first row.
    pub(super) fn new(reader: R, layout: Layout, ids: Columns) -> Self {
        Self { reader, layout, ids, row: 0 }
    }

    fn read_point(&mut self) -> anyhow::Result<Option<Point>> {
        let is_at_end = self.reader.fill_buf()?.is_empty();
        let vector = match self.layout {
            Layout::Npy { rows, .. } if self.row == rows => {
                ensure!(is_at_end, "data follows the last row of the array: save each array to its own file");
                return Ok(None);
            }
            Layout::Npy { element, columns, .. } => element.read_vector(&mut self.reader, columns)?,
            Layout::Fvecs if is_at_end => return Ok(None),
            Layout::Fvecs => {
                let dimensions =
                    u64::from(u32::from_le_bytes(read_exactly(&mut self.reader, 4)?[..].try_into()?));
                ensure!(
                    (1..=MAX_DIMENSIONS).contains(&dimensions),
                    "the row claims {dimensions} dimensions, so the file is damaged or not in the .fvecs format"
                );
                Element::F32(f32::from_le_bytes).read_vector(&mut self.reader, dimensions)?
            }
        };
        let point = self.ids.numbered_point(Location::Row(self.row), self.row, vector);
        self.row += 1;
        Ok(Some(point))
    }
}

impl<R: BufRead> Iterator for Rows<R> {
    type Item = anyhow::Result<Point>;

    fn next(&mut self) -> Option<Self::Item> {
        let point = self.read_point().with_context(|| Location::Row(self.row)).transpose()?;
        Some(point.and_then(|point| {
            check_finite(&point.vector).context(BadRow::at(point.location)).map(|()| point)
        }))
    }
}

/// Reads `count` bytes, or reports that the file is truncated.
pub(super) fn read_exactly(reader: &mut impl Read, count: usize) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(count);
    reader.take(count as u64).read_to_end(&mut bytes)?;
    ensure!(bytes.len() == count, "the file ends too early, so it is truncated: copy or create it again");
    Ok(bytes)
}

fn read_components<const BYTES: usize>(
    reader: &mut impl Read,
    count: usize,
    decode: impl Fn([u8; BYTES]) -> f32,
) -> anyhow::Result<Vec<f32>> {
    Ok(read_exactly(reader, count * BYTES)?.as_chunks().0.iter().copied().map(decode).collect())
}

/// Converts the bits of an IEEE 754 binary16 number: a sign, 5 bits of exponent with bias 15, and 10 bits of fraction.
fn widen_f16(bits: u16) -> f32 {
    let (exponent, fraction) = (u32::from(bits >> 10 & 0x1f), bits & 0x3ff);
    let magnitude = match exponent {
        // A subnormal number counts units of 2^-24.
        0 => f32::from(fraction) / 16_777_216.0,
        0x1f if fraction == 0 => f32::INFINITY,
        0x1f => f32::NAN,
        _ => f32::from_bits((exponent + 127 - 15) << 23 | u32::from(fraction) << 13),
    };
    if bits >> 15 == 0 { magnitude } else { -magnitude }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::npy::read_header;
    use crate::files::npy::tests::header;

    fn read(file: &[u8], layout: Layout, ids: Columns) -> Result<Vec<(String, Vec<f32>)>, String> {
        let points = Rows::new(file, layout, ids).map(|point| point.map(|point| (point.id, point.vector)));
        points.collect::<anyhow::Result<_>>().map_err(|error| format!("{error:#}"))
    }

    /// Reads a matrix of 2 rows and 2 columns.
    fn read_npy(dtype: &str, data: &[u8]) -> Result<Vec<(String, Vec<f32>)>, String> {
        let element =
            read_header(&mut header(dtype, "False", "(2, 2)").as_slice()).unwrap().element().unwrap();
        read(data, Layout::Npy { element, rows: 2, columns: 2 }, Columns::default())
    }

    #[test]
    fn npy_floats_of_each_width_and_byte_order_are_read() {
        let values = [1.0, -2.5, 65_504.0, 1.0 / 16_777_216.0_f32];
        let halves = [0x3c00_u16, 0xc100, 0x7bff, 0x0001];
        let expected = [("0".to_owned(), values[..2].to_vec()), ("1".to_owned(), values[2..].to_vec())];
        for (dtype, data) in [
            ("'<f2'", halves.map(u16::to_le_bytes).concat()),
            ("'>f2'", halves.map(u16::to_be_bytes).concat()),
            ("'<f4'", values.map(f32::to_le_bytes).concat()),
            ("'>f4'", values.map(f32::to_be_bytes).concat()),
            ("'<f8'", values.map(f64::from).map(f64::to_le_bytes).concat()),
            ("'>f8'", values.map(f64::from).map(f64::to_be_bytes).concat()),
        ] {
            assert_eq!(read_npy(dtype, &data).unwrap(), expected, "{dtype}");
        }
    }

    #[test]
    fn npy_error_names_the_row_and_the_cause() {
        for (dtype, data, start) in [
            ("'<f4'", vec![0; 8], "row 1: the file ends too early"),
            ("'<f4'", vec![0; 15], "row 1: the file ends too early"),
            ("'<f4'", vec![0; 17], "row 2: data follows the last row"),
            ("'<f2'", [0, 0, 0, 0x7e00].map(u16::to_le_bytes).concat(), "row 1: vector[1] is NaN"),
            ("'<f2'", [0xfc00, 0, 0, 0].map(u16::to_le_bytes).concat(), "row 0: vector[0] is infinite"),
            ("'<f8'", [0.0, 0.0, 1e39, 0.0].map(f64::to_le_bytes).concat(), "row 1: vector[0] is infinite"),
        ] {
            let error = read_npy(dtype, &data).unwrap_err();
            assert!(error.starts_with(start), "{start}: {error}");
        }
    }

    #[test]
    fn fvecs_rows_get_ids_from_prefix_and_first_id() {
        let file = [1_i32.to_le_bytes(), 0.5_f32.to_le_bytes()].concat().repeat(2);
        let ids =
            Columns { id_prefix: Some("doc-".to_owned()), first_id: Some(u64::MAX), ..Columns::default() };
        let expected =
            ["doc-18446744073709551615", "doc-18446744073709551616"].map(|id| (id.to_owned(), vec![0.5]));
        assert_eq!(read(&file, Layout::Fvecs, ids).unwrap(), expected);
    }

    #[test]
    fn fvecs_error_names_the_row_and_the_cause() {
        for (rest, start) in [
            (&[1, 0][..], "row 1: the file ends too early"),
            (&[1, 0, 0, 0, 0], "row 1: the file ends too early"),
            (&[0, 0, 0, 0], "row 1: the row claims 0 dimensions"),
            (&[0, 0, 0, 1], "row 1: the row claims 16777216 dimensions"),
        ] {
            let file = [&[1, 0, 0, 0, 0, 0, 0, 0], rest].concat();
            let error = read(&file, Layout::Fvecs, Columns::default()).unwrap_err();
            assert!(error.starts_with(start), "{start}: {error}");
        }
    }
}
