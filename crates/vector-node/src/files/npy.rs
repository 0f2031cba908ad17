//! Parses the header of a NumPy `.npy` file, as specified in `numpy.lib.format` (versions 1.0 to 3.0).
//!
//! The file starts with [`MAGIC`], two version bytes, and the length of a Python dictionary such as
//! `{'descr': '<f4', 'fortran_order': False, 'shape': (100, 384), }`. The array follows that dictionary.

use std::io::{BufRead, Read};

use anyhow::{Context, bail, ensure};

use super::columns::Columns;
use super::point::Points;
use super::rows::{Element, Layout, MAX_DIMENSIONS, Rows, read_exactly};
use super::transposed::Transposed;

/// The first bytes of every `.npy` file.
pub(super) const MAGIC: &[u8] = b"\x93NUMPY";
/// The most that version 1.0 can express. The dictionary of a matrix of floats has about 100 bytes.
const MAX_DICTIONARY_BYTES: usize = 65_535;
const DAMAGED: &str = "the .npy header is damaged: save the array again with `numpy.save`";

/// What the header says about an array.
pub(super) struct Array {
    /// Such as `<f4`.
    pub(super) dtype: String,
    pub(super) shape: Vec<u64>,
    is_fortran: bool,
}

/// Reads the header, and leaves `reader` at the first element.
pub(super) fn read_header(reader: &mut impl Read) -> anyhow::Result<Array> {
    let mut read = |count| read_exactly(reader, count).context("cannot read the .npy header");
    let length_bytes = match read(MAGIC.len() + 2)?.strip_prefix(MAGIC) {
        Some([1, _]) => 2,
        Some([2 | 3, _]) => 4,
        Some([major, minor]) => {
            bail!("the .npy format has version {major}.{minor}, but only 1 to 3 are supported")
        }
        _ => bail!("the file has no .npy header: save the array with `numpy.save`"),
    };
    let length = read(length_bytes)?.iter().rev().fold(0, |sum, byte| sum << 8 | usize::from(*byte));
    ensure!(length <= MAX_DICTIONARY_BYTES, DAMAGED);
    parse_dictionary(&String::from_utf8_lossy(&read(length)?))
}

fn parse_dictionary(dictionary: &str) -> anyhow::Result<Array> {
    let text = dictionary.replace('"', "'").replace(char::is_whitespace, "");
    let after = |key: &str| text.split_once(key).map(|(_, rest)| rest).context(DAMAGED);
    // The description of a structured dtype is a list.
    let dtype = after("'descr':")?.strip_prefix('\'').and_then(|rest| rest.split('\'').next());
    let (shape, _) = after("'shape':(")?.split_once(')').context(DAMAGED)?;
    // Python 2 appends `L` to long integers.
    let shape = shape.split_terminator(',').map(|size| size.trim_end_matches('L').parse());
    Ok(Array {
        dtype: dtype.unwrap_or("structured").to_owned(),
        shape: shape.collect::<Result<_, _>>().ok().context(DAMAGED)?,
        is_fortran: after("'fortran_order':")?.starts_with("True"),
    })
}

impl Array {
    /// Returns the type of its elements, if they are floats.
    pub(super) fn element(&self) -> Option<Element> {
        Some(match self.dtype.as_str() {
            "<f2" => Element::F16(u16::from_le_bytes),
            ">f2" => Element::F16(u16::from_be_bytes),
            "<f4" => Element::F32(f32::from_le_bytes),
            ">f4" => Element::F32(f32::from_be_bytes),
            "<f8" => Element::F64(f64::from_le_bytes),
            ">f8" => Element::F64(f64::from_be_bytes),
            _ => return None,
        })
    }

    /// Returns a point for each row. `data` must be at the first element.
    pub(super) fn into_points(
        self,
        data: impl BufRead + Send + 'static,
        ids: Columns,
    ) -> anyhow::Result<Points> {
        let element = self.element().with_context(|| {
            format!("the array's dtype is {:?}, but must be float16, float32 or float64: save `array.astype('float32')`", self.dtype)
        })?;
        let [rows, columns @ 1..=MAX_DIMENSIONS] = self.shape[..] else {
            bail!(
                "the array's shape is {:?}, but must be [vectors, dimensions] with 1 to {MAX_DIMENSIONS} dimensions: \
                 save `array.reshape(-1, dimensions)`",
                self.shape
            );
        };
        let layout = Layout::Npy { element, rows, columns };
        Ok(match self.is_fortran {
            true => Box::new(Rows::new(Transposed::new(data, rows, columns, element.width())?, layout, ids)),
            false => Box::new(Rows::new(data, layout, ids)),
        })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns the header that `numpy.save` writes.
    pub(in crate::files) fn header(dtype: &str, fortran_order: &str, shape: &str) -> Vec<u8> {
        let dictionary =
            format!("{{'descr': {dtype}, 'fortran_order': {fortran_order}, 'shape': {shape}, }}");
        [MAGIC, &[1, 0, 118, 0], format!("{dictionary:117}\n").as_bytes()].concat()
    }

    #[test]
    fn version_2_has_a_longer_length_field() {
        let file =
            [MAGIC, &[2, 0, 118, 0, 0, 0], &header("'<f4'", "False", "(3L, 2L)")[10..], b"rows"].concat();
        let mut rest = file.as_slice();
        assert_eq!(read_header(&mut rest).unwrap().shape, [3, 2]);
        assert_eq!(rest, b"rows");
    }

    #[test]
    fn unsupported_array_is_rejected_with_the_cause() {
        for (file, cause) in [
            (header("'<f4'", "True", "(3, 2)"), "truncated"),
            (header("'<f4'", "False", "(3,)"), "shape is [3]"),
            (header("'<f4'", "False", "()"), "shape is []"),
            (header("'<f4'", "False", "(3, 1, 2)"), "shape is [3, 1, 2]"),
            (header("'<f4'", "False", "(3, 0)"), "shape is [3, 0]"),
            (header("'<f4'", "False", "(3, 99999999999)"), "1 to 65536 dimensions"),
            (header("'<f4'", "False", "(3, x)"), "damaged"),
            (header("'<i8'", "False", "(3, 2)"), "dtype is \"<i8\""),
            (header("'|O'", "False", "(3,)"), "dtype is \"|O\""),
            (header("[('a', '<f4')]", "False", "(3,)"), "dtype is \"structured\""),
            (header("'<f4'", "False", "(3, 2)")[..50].to_vec(), "truncated"),
            ([MAGIC, &[2, 0, 255, 255, 255, 255]].concat(), "damaged"),
            ([MAGIC, &[4, 0]].concat(), "version 4.0"),
            (b"0.1 0.2 0.3\n".to_vec(), "no .npy header"),
        ] {
            let points = read_header(&mut file.as_slice())
                .and_then(|array| array.into_points(&[][..], Columns::default()));
            let error = format!("{:#}", points.map(drop).unwrap_err());
            assert!(error.contains(cause), "{cause}: {error}");
        }
    }
}
