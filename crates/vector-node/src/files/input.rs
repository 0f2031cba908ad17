//! Opens the file to import, decompresses it, and chooses the reader for its format. The file may be a pipe.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read, Seek};
use std::os::fd::AsFd;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use encoding_rs::Encoding;

use super::columns::Columns;
use super::csv::Csv;
use super::csv_options::CsvOptions;
use super::encoding::{self, BYTE_ORDER_MARK, Decoded};
use super::json_lines;
use super::point::Points;
use super::progress::print_line;
use super::rows::{Layout, Rows};
use super::transposed::spool;
use super::{UsageError, gzip, json_array, npy, npz};

const BUFFER_BYTES: usize = 256 << 10;
/// Enough for the longest signature.
const SIGNATURE_BYTES: u64 = 8;
const CONVERT: &str = "convert it to JSON Lines, CSV or .npy";
const USE_PYTHON: &str = "install the Python client with its extra `parquet`, and run \
    `python -m ruvector_cluster import FILE.parquet --url ADDRESS`, which also takes --collection and --id-column";
const DECOMPRESS: &str = "decompress it, and pipe it to `vector-node import -`";
/// The signature, the name and the remedy for each common format that is not supported.
const UNSUPPORTED: &[(&[u8], &str, &str)] = &[
    (b"PAR1", "in Parquet format", USE_PYTHON),
    (b"\xd0\xcf\x11\xe0", "an Excel workbook", "save it as CSV"),
    (b"ARROW1", "in Arrow or Feather format", CONVERT),
    (b"\x80\x04\x95", "a Python pickle", CONVERT),
    (b"\x80\x05\x95", "a Python pickle", CONVERT),
    (b"\x89HDF", "in HDF5 format", CONVERT),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd", DECOMPRESS),
    (b"\xfd7zXZ", "compressed with xz", DECOMPRESS),
    (b"\xff\xfe\0\0", "UTF-32 text", "convert it with `iconv -f UTF-32 -t UTF-8`"),
    (b"BZh", "compressed with bzip2", DECOMPRESS),
];

type Reader = Box<dyn BufRead + Send>;

/// A format that can be imported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Format {
    /// JSON Lines: one record per line
    Jsonl,
    /// One JSON array, of records or of vectors
    Json,
    /// Rows whose cells are separated by commas, semicolons or tabs
    #[value(alias = "tsv")]
    Csv,
    /// A NumPy matrix of float16, float32 or float64, with one vector per row
    Npy,
    /// An archive of NumPy arrays: such a matrix, and optionally ids and metadata
    Npz,
    /// Little-endian rows, each with its dimensions as int32 and its components as float32
    Fvecs,
}

impl Format {
    /// Returns the format that the extension names. Ignores a final `.gz`.
    fn of_name(path: &Path) -> Option<Self> {
        let name = path.to_string_lossy().to_ascii_lowercase();
        match name.trim_end_matches(".gz").rsplit_once('.')?.1 {
            "jsonl" | "ndjson" | "json" => Some(Self::Jsonl),
            "csv" | "tsv" => Some(Self::Csv),
            "npy" => Some(Self::Npy),
            "fvecs" => Some(Self::Fvecs),
            _ => None,
        }
    }

    /// Recognizes a binary format by the first bytes, or by the format that the user named.
    fn of_binary(start: &[u8], named: Option<Self>) -> anyhow::Result<Option<Self>> {
        if let Some((_, what, remedy)) =
            UNSUPPORTED.iter().find(|(signature, ..)| start.starts_with(signature))
        {
            bail!("the file is {what}: {remedy}");
        }
        Ok(match named {
            _ if start.starts_with(npy::MAGIC) => Some(Self::Npy),
            _ if start.starts_with(npz::SIGNATURE) => Some(Self::Npz),
            Some(Self::Npy | Self::Npz | Self::Fvecs) => named,
            _ => None,
        })
    }

    /// Chooses the format of a text from its first bytes in UTF-8, and the format that the user named.
    fn of_text(start: &[u8], named: Option<Self>) -> anyhow::Result<Self> {
        match named {
            // .fvecs has no signature, and .ivecs and .bvecs start with the same bytes.
            _ if start.contains(&0) => {
                bail!(
                    "the file is in an unknown binary format: pass `--format fvecs` if it is an fvecs file, \
                     `--encoding utf-16le` if it is UTF-16 text, or {CONVERT}"
                )
            }
            Some(format @ (Self::Csv | Self::Json)) => Ok(format),
            // Programs save both kinds of JSON under either name.
            _ => Ok(match start.strip_prefix(BYTE_ORDER_MARK).unwrap_or(start).trim_ascii_start() {
                [b'[', ..] => Self::Json,
                [] | [b'{', ..] => Self::Jsonl,
                _ => named.unwrap_or(Self::Csv),
            }),
        }
    }
}

/// Reports how much of a file was read. It holds a duplicate of the reader's descriptor, which shares the offset.
pub(super) struct Offset(pub(super) File);

impl Offset {
    /// Returns `None` if the size is unknown, as for a pipe.
    pub(super) fn percent(&self) -> Option<u64> {
        ((&self.0).stream_position().ok()? * 100).checked_div(self.0.metadata().ok()?.len())
    }
}

/// Opens `path`, or stdin for `-`. Reads only the header or a sample, unless it has to verify or reorder the data.
pub(super) fn open(
    path: &Path,
    format: Option<Format>,
    encoding: Option<&'static Encoding>,
    columns: Columns,
) -> anyhow::Result<(Points, Offset)> {
    let file = match path.to_str() {
        Some("-") => io::stdin().as_fd().try_clone_to_owned().map(File::from),
        _ => File::open(path),
    };
    let file = file.context("cannot open the file")?;
    ensure!(
        !file.metadata()?.is_dir(),
        "it is a directory: import each file in it, or use `vector-node restore` for a backup, or \
         `python -m ruvector_cluster import` for Parquet files"
    );
    let offset = Offset(file.try_clone()?);
    let is_regular = file.metadata()?.is_file();
    let mut file = BufReader::with_capacity(BUFFER_BYTES, file);
    if is_regular && file.fill_buf().context("cannot read the file")?.starts_with(npz::SIGNATURE) {
        check_options(Format::Npz, &columns)?;
        return Ok((npz::read(file, columns)?, offset));
    }
    let reader: Reader =
        if is_regular && file.fill_buf().context("cannot read the file")?.starts_with(gzip::SIGNATURE) {
            let decoder = gzip::read_file(file).context("nothing was imported")?;
            Box::new(BufReader::with_capacity(BUFFER_BYTES, decoder))
        } else {
            Box::new(file)
        };
    Ok((read_points(reader, format.or_else(|| Format::of_name(path)), encoding, columns)?, offset))
}

fn read_points(
    reader: Reader,
    named: Option<Format>,
    encoding: Option<&'static Encoding>,
    columns: Columns,
) -> anyhow::Result<Points> {
    let (mut start, mut reader) = peek(reader)?;
    if start.starts_with(gzip::SIGNATURE) {
        let decoder = gzip::Piped::new(reader);
        (start, reader) = peek(Box::new(BufReader::with_capacity(BUFFER_BYTES, decoder)))?;
    }
    let binary = Format::of_binary(&start, named)?;
    if binary.is_none()
        && let Some(encoding) = encoding::declared(&start, encoding)
    {
        print_line(&format!("encoding: {}", encoding.name()));
        (start, reader) =
            peek(Box::new(BufReader::with_capacity(BUFFER_BYTES, Decoded::new(reader, encoding))))?;
    }
    let format = binary.map_or_else(|| Format::of_text(&start, named), Ok)?;
    check_options(format, &columns)?;
    Ok(match format {
        Format::Jsonl => Box::new(json_lines::points(reader, columns)),
        Format::Json => Box::new(json_array::points(reader, columns)?),
        Format::Csv => Box::new(Csv::new(reader, columns)?.into_iter().flatten()),
        Format::Npy => npy::read_header(&mut reader)?.into_points(reader, columns)?,
        // The list of an archive's members is at its end.
        Format::Npz => npz::read(spool(reader)?.0, columns)?,
        Format::Fvecs => Box::new(Rows::new(reader, Layout::Fvecs, columns)),
    })
}

/// Refuses options that would have no effect on this format.
fn check_options(format: Format, columns: &Columns) -> anyhow::Result<()> {
    let names_columns =
        columns.id_column.is_some() || columns.vector_column.is_some() || columns.check_names(&[]).is_err();
    let takes_csv_options =
        format == Format::Csv || (format == Format::Jsonl && columns.csv.apply_to_json_lines());
    let why = if matches!(format, Format::Npy | Format::Fvecs) && names_columns {
        "--id-column, --vector-column, --column-type and --skip-column don't apply to .npy and .fvecs, which have only vectors"
    } else if matches!(format, Format::Npy | Format::Fvecs) && columns.partition_column.is_some() {
        "--partition-column doesn't apply to .npy and .fvecs, which have only vectors: pass --partition NAME"
    } else if !takes_csv_options && columns.csv != CsvOptions::default() {
        "--column-names, --delimiter, --quoting, --skip-rows, --skip-footer and --date-format apply only to CSV: \
         if the file is CSV, pass `--format csv`"
    } else {
        return Ok(());
    };
    bail!(UsageError(why.to_owned()))
}

/// Returns the first bytes, and a reader that still starts with them.
fn peek(mut reader: Reader) -> anyhow::Result<(Vec<u8>, Reader)> {
    let mut start = Vec::new();
    (&mut reader).take(SIGNATURE_BYTES).read_to_end(&mut start).context("cannot read the file")?;
    Ok((start.clone(), Box::new(Cursor::new(start).chain(reader))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::gzip::tests::gzip;

    const LINE: &[u8] = b"{\"id\":0,\"vector\":[2]}\n";
    const FVECS_ROW: &[u8] = &[1, 0, 0, 0, 0, 0, 0, 0x40];

    fn read(name: &str, file: &[u8]) -> anyhow::Result<Vec<Vec<f32>>> {
        let reader = Box::new(Cursor::new(file.to_vec()));
        let points = read_points(reader, Format::of_name(Path::new(name)), None, Columns::default())?;
        points.map(|point| Ok(point?.vector)).collect()
    }

    #[test]
    fn each_format_is_detected_with_and_without_gzip() {
        let npy = [&npy::tests::header("'<f4'", "False", "(1, 1)"), &FVECS_ROW[4..]].concat();
        let (array, csv) = (&b" [{\"id\":0,\"vector\":[2]}]"[..], &b"id,vector\n0,[2]"[..]);
        let texts =
            [("-", LINE), ("a.json", LINE), ("a.jsonl", array), ("-", array), ("-", csv), ("a.csv", csv)];
        for (name, file) in
            texts.into_iter().chain([("-", &npy[..]), ("a.FVECS", FVECS_ROW), ("a.fvecs.gz", FVECS_ROW)])
        {
            assert_eq!(read(name, file).unwrap(), [[2.0]], "{name}");
            assert_eq!(read(name, &gzip(file)).unwrap(), [[2.0]], "{name}");
        }
        assert_eq!(read("-", &gzip(LINE).repeat(2)).unwrap().len(), 2, "concatenated gzip files");
        assert!(read("-", b"").unwrap().is_empty());
    }

    #[test]
    fn utf_16_is_read_by_its_byte_order_mark() {
        for text in ["\u{feff}id\tvector\r\né\t[2]\r\n", "\u{feff}{\"id\":0,\"vector\":[2]}"] {
            for order in [u16::to_le_bytes, u16::to_be_bytes] {
                let file: Vec<u8> = text.encode_utf16().flat_map(order).collect();
                assert_eq!(read("a.txt", &file).unwrap(), [[2.0]], "{text}");
            }
        }
    }

    #[test]
    fn unsupported_or_damaged_file_is_named() {
        let gzipped = gzip(LINE);
        for (name, file, cause) in [
            ("a.jsonl", &b"\xff\xfe\0\0{\0\0\0"[..], "UTF-32"),
            ("a.jsonl", b"{\0}\0", "--encoding utf-16le"),
            ("a.npz", b"PK\x03\x04\0\0", "ZIP archive"),
            ("a.parquet", b"PAR1", "python -m ruvector_cluster import"),
            ("a.feather", b"ARROW1\0\0", "Arrow or Feather"),
            ("a.pkl", b"\x80\x05\x95\x10\0\0", "a Python pickle"),
            ("a.ivecs", FVECS_ROW, "unknown binary format"),
            ("a.npy", LINE, "no .npy header"),
            ("a.gz", &gzipped[..gzipped.len() - 1], "gzip data is truncated"),
            ("a.gz", &gzipped[..15], "gzip data is truncated"),
        ] {
            let error = format!("{:#}", read(name, file).unwrap_err());
            assert!(error.contains(cause), "{cause}: {error}");
        }
    }

    #[test]
    fn gzip_file_is_verified_before_its_first_point() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let count = |bytes: &[u8]| {
            std::fs::write(file.path(), bytes).unwrap();
            open(file.path(), None, None, Columns::default()).map(|(points, _)| points.flatten().count())
        };
        let mut bytes = gzip(LINE).repeat(2);
        assert_eq!(count(&bytes).unwrap(), 2);
        *bytes.last_mut().unwrap() ^= 1;
        assert_eq!(count(&bytes).unwrap_err().to_string(), "nothing was imported");
    }

    #[test]
    fn directory_is_rejected_with_the_command_for_a_backup() {
        let directory = tempfile::tempdir().unwrap();
        let error = open(directory.path(), None, None, Columns::default()).map(drop).unwrap_err();
        assert!(error.to_string().contains("vector-node restore"), "{error}");
    }

    #[test]
    fn id_flags_are_rejected_for_records_with_ids() {
        let columns = Columns { first_id: Some(1), ..Columns::default() };
        let first = read_points(Box::new(LINE), None, None, columns).unwrap().next().unwrap();
        assert!(first.is_err_and(|error| error.is::<UsageError>()));
    }
}
