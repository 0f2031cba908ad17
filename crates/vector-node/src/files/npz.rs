//! Reads points from a NumPy `.npz` file, which is a ZIP archive of `.npy` files.
//!
//! One matrix has the vectors. Each array with one element for each of its rows has the ids, or a field of the metadata. The
//! arrays are unpacked to temporary files first, which verifies their checksums before any point is written.

mod column;

use std::fs::File;
use std::io::{BufReader, Read, Seek};

use anyhow::{Context, ensure};
use zip::ZipArchive;

use super::columns::Columns;
use super::npy::{self, Array};
use super::point::{Point, Points, excerpt};
use super::progress::print_line;
use super::record;
use super::transposed::spool;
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
    let matrix = members.remove(find_matrix(&members, &columns)?);
    let id_at = columns.find_id(&names_of(&members))?;
    if id_at.is_none() {
        columns.note_substitute_ids("row numbers", &names_of(&members));
    }
    let rows = matrix.array.shape.first().copied();
    let (mut ids, mut fields) = (None, Vec::new());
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
        let column = Column::new(&array, data).with_context(|| format!("the array `{shown}`"))?;
        if Some(at) == id_at { ids = Some(column) } else { fields.push((name, column)) }
    }
    let mut complete = move |mut point: Point| {
        if let Some(ids) = &mut ids {
            point.id = record::parse_id(&ids.next_json()?)?;
        }
        let values =
            fields.iter_mut().map(|(_, column)| column.next_json()).collect::<anyhow::Result<Vec<_>>>()?;
        let named = fields.iter().zip(&values).map(|((name, _), json)| (name.as_str(), json.as_str()));
        point.metadata = record::metadata_of(named.filter(|(_, json)| *json != "null").collect())?;
        anyhow::Ok(point)
    };
    let points = matrix.array.into_points(matrix.data, columns)?;
    Ok(Box::new(points.map(move |point| {
        let point = point?;
        let location = point.location;
        complete(point).context(location)
    })))
}

fn unpack(archive: impl Read + Seek) -> anyhow::Result<Vec<Member>> {
    let mut archive = ZipArchive::new(archive).context("the ZIP archive is damaged or truncated")?;
    let mut members = Vec::new();
    for index in 0..archive.len() {
        let mut entry = archive.by_index(index).context("cannot read the ZIP archive")?;
        let name = entry.name().strip_suffix(".npy").map(str::to_owned).context(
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
    fn error_names_the_array_and_the_cause() {
        let mut damaged = archive(&[MATRIX]);
        let at = damaged.windows(4).position(|window| window == MATRIX.3).unwrap();
        damaged[at] ^= 1;
        for (file, cause) in [
            (damaged, "cannot unpack the array `arr_0`"),
            (archive(&[MATRIX])[..100].to_vec(), "damaged or truncated"),
            (archive(&[("sheet.xml", "", "", &[])]), "save a spreadsheet as CSV"),
            (
                archive(&[MATRIX, ("b.npy", "<f2", "(2, 1)", MATRIX.3)]),
                "among `arr_0`, `b`: name it with --vector-column",
            ),
            (archive(&[MATRIX, ("id.npy", "|u1", "(1,)", &[7])]), "one id for each vector"),
            (archive(&[MATRIX, ("id.npy", "|O", "(2,)", &[])]), "`array.astype(str)`"),
        ] {
            let error = describe(file).unwrap_err();
            assert!(error.contains(cause), "{cause}: {error}");
        }
    }
}
