//! Reads points from a NumPy `.npz` file, which is a ZIP archive of `.npy` files.
//!
//! One matrix has the vectors. Each array with one element for each of its rows has the ids, or a field of the metadata. The
//! arrays are unpacked to temporary files first, which verifies their checksums before any point is written.

mod column;

use std::fs::File;
use std::io::{BufReader, Read, Seek};

use anyhow::{Context, ensure};
use zip::ZipArchive;

use super::columns::{Choice, Columns};
use super::fields::{Fields, SAMPLE_RECORDS};
use super::npy::{self, Array};
use super::point::{BadRow, Point, Points, excerpt};
use super::progress::print_line;
use super::transposed::spool;
use super::types::NULL;
use super::{partitions, record};
use column::Column;

pub(super) const SIGNATURE: &[u8] = b"PK\x03\x04";
/// Each array takes a file descriptor.
const MAX_ARRAYS: usize = 256;

/// An unpacked array.
struct Member {
    name: String,
    array: Array,
    data: BufReader<File>,
}

pub(super) fn read(archive: impl Read + Seek, columns: Columns) -> anyhow::Result<Points> {
    let mut members = unpack(archive)?;
    columns.check_names(&names_of(&members))?;
    let mut choices = columns.choices(&names_of(&members)).into_iter();
    let partition = columns.find_partition(&names_of(&members))?.map(|at| members[at].name.clone());
    members.retain(|member| choices.next() != Some(Choice::Skip) || partition.as_ref() == Some(&member.name));
    let matrix = members.remove(find_matrix(&members, &columns)?);
    let id_at = columns.find_id(&names_of(&members))?;
    if id_at.is_none() {
        columns.note_substitute_ids("row numbers", &names_of(&members));
    }
    let rows = matrix.array.shape.first().copied();
    let (choices, id_name) = (columns.choices(&names_of(&members)), id_at.map(|at| members[at].name.clone()));
    let (mut ids, mut others, mut fields) = (None, Vec::new(), Fields::default());
    for (at, Member { name, array, data }) in members.into_iter().enumerate() {
        let (shown, has_rows) = (excerpt(&name), array.shape == rows.as_slice());
        if !has_rows && Some(at) != id_at {
            print_line(&format!(
                "note: the array `{shown}` is left out, since it is not a list with one element for each vector"
            ));
            continue;
        }
        ensure!(
            has_rows,
            "the array `{shown}` must have one id for each vector, but its shape is {:?}",
            array.shape
        );
        let mut column = Column::new(&array, data).with_context(|| format!("the array `{shown}`"))?;
        if Some(at) == id_at {
            ids = Some(column);
            continue;
        }
        let sample = (0..rows.unwrap_or(0)).take(SAMPLE_RECORDS).filter_map(|_| column.next_json().ok());
        sample.for_each(|json| fields.observe(&name, choices[at], &json));
        column.rewind()?;
        others.push((name, choices[at], column));
    }
    let points = matrix.array.into_points(matrix.data, columns.clone())?;
    fields.print(id_name.as_deref(), &matrix.name);
    let partition = others.iter().position(|(name, ..)| partition.as_ref() == Some(name));
    let mut arrays = Arrays { ids, others, partition, fields, columns };
    Ok(Box::new(points.map(move |point| arrays.complete(point))))
}

/// The arrays besides the matrix.
struct Arrays {
    ids: Option<Column>,
    others: Vec<(String, Choice, Column)>,
    /// The one of `others` that has the partitions. Only that one may be skipped.
    partition: Option<usize>,
    fields: Fields,
    columns: Columns,
}

impl Arrays {
    /// Adds the id and the metadata to a row of the matrix.
    fn complete(&mut self, point: anyhow::Result<Point>) -> anyhow::Result<Point> {
        // All arrays advance before any error is returned. Otherwise the points after a bad row would get another row's values.
        let id = self.ids.as_mut().map(Column::next_json);
        let values: Vec<_> = self.others.iter_mut().map(|(.., column)| column.next_json()).collect();
        let mut point = point?;
        let location = point.location;
        let bad_row = || BadRow::at(location);
        if let Some(id) = id {
            point.id = id.and_then(|json| record::parse_id(&json)).with_context(bad_row)?;
            point.has_made_up_id = false;
        }
        let values = values.into_iter().collect::<anyhow::Result<Vec<_>>>().with_context(bad_row)?;
        point.partition =
            self.partition.map(|at| partitions::of_json(&values[at])).transpose().with_context(bad_row)?;
        let named = self
            .others
            .iter()
            .zip(&values)
            .map(|((name, choice, _), json)| (name.as_str(), *choice, json.as_str()));
        let present = named.filter(|(_, choice, json)| *choice != Choice::Skip && *json != NULL);
        point.metadata = record::typed_metadata(present, &self.columns, &mut self.fields, location)
            .with_context(bad_row)?;
        Ok(point)
    }
}

fn unpack(archive: impl Read + Seek) -> anyhow::Result<Vec<Member>> {
    let mut archive = ZipArchive::new(archive).context("the ZIP archive is damaged or truncated")?;
    let mut members = Vec::new();
    for index in 0..archive.len() {
        let mut entry = archive.by_index(index).context("cannot read the ZIP archive")?;
        let file_name = entry.name().context("cannot read the ZIP archive")?;
        let name = file_name.strip_suffix(".npy").map(str::to_owned).context(
            "the file is a ZIP archive, but no .npz: unzip it, and import the files in it; save a spreadsheet as CSV",
        )?;
        ensure!(
            index < MAX_ARRAYS,
            "the file has more than {MAX_ARRAYS} arrays: stack the vectors into one matrix"
        );
        let failed = || format!("cannot unpack the array `{}`", excerpt(&name));
        let array = npy::read_header(&mut entry).with_context(failed)?;
        let (mut data, _) = spool(entry).with_context(failed)?;
        data.rewind()?;
        members.push(Member { name, array, data: BufReader::new(data) });
    }
    Ok(members)
}

fn names_of(members: &[Member]) -> Vec<&str> {
    members.iter().map(|member| member.name.as_str()).collect()
}

/// Without a known name, the only matrix has the vectors. `numpy.savez(file, array)` calls it `arr_0`.
fn find_matrix(members: &[Member], columns: &Columns) -> anyhow::Result<usize> {
    let matrices: Vec<usize> = (0..members.len()).filter(|at| members[*at].array.shape.len() == 2).collect();
    match matrices[..] {
        [only] if columns.vector_column.is_none() => Ok(only),
        _ => columns.find_vector(&names_of(members)),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Cursor, Write};

    use zip::write::{SimpleFileOptions, ZipWriter};

    use super::*;
    use crate::files::npy::tests::header;

    /// The name, the dtype, the shape and the data of an array.
    type Saved<'a> = (&'a str, &'a str, &'a str, &'a [u8]);
    const MATRIX: Saved<'_> = ("arr_0.npy", "<f2", "(2, 1)", &[0, 0x3c, 0, 0x40]);

    fn archive(arrays: &[Saved<'_>]) -> Vec<u8> {
        let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
        for (name, dtype, shape, data) in arrays {
            archive
                .start_file(
                    *name,
                    SimpleFileOptions::default().compression_method(zip::CompressionMethod::Stored),
                )
                .unwrap();
            archive.write_all(&[&header(&format!("'{dtype}'"), "False", shape), *data].concat()).unwrap();
        }
        archive.finish().unwrap().into_inner()
    }

    fn describe(file: Vec<u8>) -> Result<Vec<String>, String> {
        let text =
            |point: Point| format!("{} {:?} {}", point.id, point.vector, serde_json::json!(point.metadata));
        let read = read(Cursor::new(file), Columns::default());
        read.and_then(|points| points.map(|point| point.map(text)).collect())
            .map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn other_arrays_are_the_ids_and_the_metadata() {
        assert_eq!(describe(archive(&[MATRIX])).unwrap(), ["0 [1.0] null", "1 [2.0] null"]);
        let scores = [0.1, f64::NAN].map(f64::to_le_bytes).concat();
        let file = archive(&[
            ("ids.npy", "<U2", "(2,)", &[0xfc, 0, 0, 0, 0, 0, 0, 0, b'a', 0, 0, 0, b'b', 0, 0, 0]),
            MATRIX,
            ("n.npy", ">i2", "(2,)", &[0xff, 0xfe, 1, 0]),
            ("ok.npy", "|b1", "(2,)", &[1, 0]),
            ("score.npy", "<f8", "(2,)", &scores),
            ("version.npy", "|u1", "()", &[3]),
        ]);
        let expected = [r#"ü [1.0] {"n":-2,"ok":true,"score":0.1}"#, r#"ab [2.0] {"n":256,"ok":false}"#];
        assert_eq!(describe(file).unwrap(), expected);
    }

    #[test]
    fn point_after_a_bad_row_has_its_own_id_and_parsed_metadata() {
        let file = archive(&[
            ("arr_0.npy", "<f2", "(2, 1)", &[0, 0x7e, 0, 0x40]),
            ("id.npy", "|S1", "(2,)", b"ab"),
            ("metadata.npy", "|S7", "(2,)", br#"{"n":1}{"n":2}"#),
            ("image.npy", "|O", "(2,)", &[]),
        ]);
        let columns = Columns { skip_column: vec!["image".to_owned()], ..Columns::default() };
        let mut points = read(Cursor::new(file), columns).unwrap();
        assert!(points.next().unwrap().unwrap_err().is::<BadRow>());
        let point = points.next().unwrap().unwrap();
        assert_eq!((point.id.as_str(), point.metadata.unwrap().get()), ("b", r#"{"n":2}"#));
    }

    #[test]
    fn skipped_array_still_gives_the_partitions() {
        let (file, org) = (archive(&[MATRIX, ("org.npy", "|u1", "(2,)", &[7, 8])]), "org".to_owned());
        let columns =
            Columns { skip_column: vec![org.clone()], partition_column: Some(org), ..Columns::default() };
        let point = read(Cursor::new(file), columns).unwrap().nth(1).unwrap().unwrap();
        assert_eq!((point.partition.as_deref(), point.metadata.is_none()), (Some("8"), true));
    }

    #[test]
    fn error_names_the_array_and_the_cause() {
        let mut damaged = archive(&[MATRIX]);
        let at = damaged.windows(4).position(|window| window == MATRIX.3).unwrap();
        damaged[at] ^= 1;
        for (file, cause) in [
            (damaged, "cannot unpack the array `arr_0`: the file is damaged"),
            (archive(&[MATRIX])[..100].to_vec(), "damaged or truncated"),
            (archive(&[("sheet.xml", "", "", &[])]), "save a spreadsheet as CSV"),
            (
                archive(&[MATRIX, ("b.npy", "<f2", "(2, 1)", MATRIX.3)]),
                "among `arr_0`, `b`: name it with --vector-column",
            ),
            (archive(&[MATRIX, ("id.npy", "|u1", "(1,)", &[7])]), "one id for each vector"),
            (archive(&[MATRIX, ("id.npy", "|O", "(2,)", &[])]), "`numpy.asarray(x, dtype=str)`"),
        ] {
            let error = describe(file).unwrap_err();
            assert!(error.contains(cause), "{cause}: {error}");
        }
    }
}
