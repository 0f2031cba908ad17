//! Runs `vector-node export`, which pages through `POST /v1/scroll`.
//!
//! Vectors and metadata are copied as the text that the node sent. They are never parsed, so no digit or key order changes.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use http::StatusCode;
use ruvector_cluster_server::json::JsonText;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::client::{Client, Connection, RequestError};
use super::expected::Expected;
use super::output::Output;
use super::progress::{Progress, describe_lost, print_line};
use super::{UsageError, partitions, until_signal};

/// With 384 dimensions, a page of this many points is about half of the node's limit of 16 MiB.
const PAGE_POINTS: usize = 2_000;
/// The extensions of data formats, archives and compressors that an export is not. Unknown ones are allowed,
/// since backups have names such as `points.monday` or `points.tmp`.
const OTHER_FORMATS: &str = "npy npz fvecs ivecs bvecs fbin ibin u8bin i8bin bin vec faiss safetensors pt pth \
    mat h5 hdf hdf5 nc zarr parquet parq pq arrow arrows ipc feather lance orc avro pkl pickle joblib rds \
    msgpack cbor bson pb tfrecord tfrecords csv tsv psv xls xlsx ods xml html yaml yml toml pdf sql db sqlite \
    sqlite3 duckdb zip 7z rar tar tgz tbz tbz2 txz tzst gz gzip bgz z zz zlib deflate zst zstd xz lzma lz lz4 \
    lzo bz bz2 bzip2 br sz snappy gpg pgp age enc";

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The file to write, such as points.jsonl, or - for stdout. A file whose name ends in .gz is gzipped.
    file: PathBuf,
    /// Export only the points whose metadata match this filter, such as '{"tenant": "a"}'.
    #[arg(long, value_name = "JSON", value_parser = parse_filter)]
    filter: Option<Box<RawValue>>,
    /// Export only this partition's points. Their ids stay whole.
    #[arg(long, value_name = "NAME")]
    partition: Option<String>,
    /// Export the intact points even if some are lost. By default, that fails, and leaves an existing file as it is.
    #[arg(long)]
    skip_lost: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Checks only that the filter is a JSON object. The node checks its operators.
fn parse_filter(text: &str) -> Result<Box<RawValue>, String> {
    let expected = r#"expected a JSON object in shell quotes, such as '{"tenant": "a"}'"#;
    let filter: Box<RawValue> = serde_json::from_str(text).map_err(|error| format!("{error}: {expected}"))?;
    if filter.get().starts_with('{') { Ok(filter) } else { Err(expected.to_owned()) }
}

#[derive(Serialize)]
struct ScrollRequest<'a> {
    limit: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    partition: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    filter: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
}

#[derive(Deserialize)]
struct Page<'a> {
    #[serde(borrow)]
    points: Vec<Line<'a>>,
    next_cursor: Option<String>,
    #[serde(default)]
    lost: Vec<String>,
}

/// A point, both in a page and in the file.
#[derive(Serialize, Deserialize)]
struct Line<'a> {
    id: String,
    #[serde(borrow)]
    vector: &'a RawValue,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    metadata: Option<JsonText<&'a str>>,
}

/// Refuses a file name that promises another format. Returns a note if its extension leaves a doubt.
fn check_extension(path: &Path) -> Result<Option<String>, UsageError> {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    let path = path.display();
    match name.strip_suffix(".gz").unwrap_or(&name).rsplit_once('.') {
        None | Some((_, "jsonl" | "ndjson")) => Ok(None),
        Some((_, extension)) if OTHER_FORMATS.split(' ').any(|other| other == extension) => {
            Err(UsageError(format!(
                "cannot export to {path}: an export is JSON Lines, so use a name that ends in .jsonl or \
                 .jsonl.gz, or pipe `vector-node export -` to a converter"
            )))
        }
        Some(_) => Ok(Some(format!("note: {path} is written as JSON Lines, with one point per line"))),
    }
}

pub(super) async fn run(options: Options) -> anyhow::Result<()> {
    let name = if options.file.as_os_str() == "-" { "stdout".into() } else { options.file.to_string_lossy() };
    if let Some(note) = check_extension(&options.file)? {
        print_line(&note);
    }
    let client = Client::new(&options.connection)?;
    let failed = || format!("cannot export to {name}");
    let mut output = Output::create(&options.file).with_context(failed)?;
    let mut progress = Progress::start("exported");
    let (partition, filter) = (options.partition.as_deref(), options.filter.as_deref());
    let copied = until_signal(copy_points(&client, partition, filter, &mut output, &mut progress)).await;
    let lost = copied.with_context(failed)?;
    if let Some(lost) = describe_lost(&lost, "point") {
        // An earlier export may be the last copy of these points.
        if !options.skip_lost {
            bail!("{}: {lost}; write them again, delete them, or pass --skip-lost", failed());
        }
        print_line(&format!("warning: {lost}"));
    }
    output.commit().with_context(failed)?;
    if let Some(name) = partition.filter(|_| filter.is_none() && progress.points() == 0) {
        print_line(&format!("warning: the partition {name:?} has no points"));
    }
    progress.finish("");
    Ok(())
}

/// Fails unless the collection can have this partition.
async fn check_partition(client: &Client, name: &str) -> anyhow::Result<()> {
    let info = client.get(&client.path("info")).await?;
    let separator = serde_json::from_slice::<Expected>(&info).ok().and_then(|info| info.partition_separator);
    partitions::named(name, separator.ok_or_else(|| partitions::unpartitioned("--partition"))?)?;
    Ok(())
}

/// Returns the ids of the lost points.
async fn copy_points(
    client: &Client,
    partition: Option<&str>,
    filter: Option<&RawValue>,
    output: &mut Output,
    progress: &mut Progress,
) -> anyhow::Result<Vec<String>> {
    let mut client = client.clone();
    client.find_data_nodes().await?;
    // A switch of an alias would otherwise end the scroll.
    client.pin_collection(partition).await?;
    if let Some(name) = partition {
        check_partition(&client, name).await?;
    }
    let (mut request, mut lost) =
        (ScrollRequest { limit: PAGE_POINTS, partition, filter, cursor: None }, Vec::new());
    loop {
        let body = match client.post(&client.path("scroll"), serde_json::to_vec(&request)?).await {
            Err(RequestError::Rejected { status: StatusCode::UNPROCESSABLE_ENTITY, detail, .. })
                if filter.is_some() && request.cursor.is_none() =>
            {
                bail!(UsageError(format!("--filter: {detail}")))
            }
            response => response?,
        };
        let page: Page<'_> = serde_json::from_slice(&body).context(
            "the response is not a page of points (check that --url is the address of a data node)",
        )?;
        let mut lines = Vec::with_capacity(body.len());
        for point in &page.points {
            serde_json::to_writer(&mut lines, point)?;
            lines.push(b'\n');
        }
        output.append(&lines)?;
        progress.advance(page.points.len(), None);
        lost.extend(page.lost);
        request.cursor = page.next_cursor;
        if request.cursor.is_none() {
            return Ok(lost);
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::post;
    use axum::{Json, Router};
    use serde_json::{Value, json};

    use super::*;
    use crate::files::tests::{client_of, client_of_alias};

    #[tokio::test]
    async fn all_pages_are_copied_as_exact_text() {
        let scroll = async |Json(request): Json<Value>| {
            assert_eq!(request["filter"], json!({"a": 1}));
            match request["cursor"].as_str() {
                None => {
                    r#"{"points":[{"id":"a","vector":[7.038531e-26],"metadata":null}],"next_cursor":"1"}"#
                }
                Some("1") => r#"{"points":[],"next_cursor":"2"}"#,
                Some(_) => {
                    r#"{"points":[{"id":"b","vector":[-0.0],"metadata":{"z":1.50,"a":1}}],"next_cursor":null}"#
                }
            }
        };
        let client = client_of(Router::new().route("/v1/scroll", post(scroll)), 0).await;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("points.jsonl");
        let (mut output, mut progress) = (Output::create(&path).unwrap(), Progress::start("exported"));
        let filter = parse_filter(r#" {"a": 1}"#).unwrap();
        copy_points(&client, None, Some(&filter), &mut output, &mut progress).await.unwrap();
        output.commit().unwrap();
        let lines = [
            r#"{"id":"a","vector":[7.038531e-26]}"#,
            r#"{"id":"b","vector":[-0.0],"metadata":{"z":1.50,"a":1}}"#,
        ];
        assert_eq!(std::fs::read_to_string(path).unwrap(), lines.join("\n") + "\n");
        assert_eq!(progress.total(), "exported 2 points");
    }

    #[tokio::test]
    async fn partition_behind_an_alias_needs_no_other_shard() {
        let scroll = async || r#"{"points":[{"id":"acme/1","vector":[1]}],"next_cursor":null}"#;
        let client = client_of_alias(Router::new().route("/v1/collections/@7/scroll", post(scroll))).await;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("acme.jsonl");
        let (mut output, mut progress) = (Output::create(&path).unwrap(), Progress::start("exported"));
        copy_points(&client, Some("acme"), None, &mut output, &mut progress).await.unwrap();
        assert_eq!(progress.points(), 1);
    }

    #[test]
    fn name_of_another_format_is_refused() {
        let check = |name: &str| check_extension(Path::new(name));
        for name in ["a.parquet", "a.CSV", "a.csv.gz", "a.npy", "a.npz", "a.jsonl.zst", "a.tar.gz", "a.gzip"]
        {
            assert!(check(name).unwrap_err().0.contains("ends in .jsonl"), "{name}");
        }
        for name in ["-", "/dev/stdout", "a.csv/backup", "a.gz", "a.csv.jsonl", "a.ndjson.GZ"] {
            assert_eq!(check(name).unwrap(), None, "{name}");
        }
        for name in ["a.json", "a.jsonl.tmp", "a.2024-05-01.gz"] {
            assert!(check(name).unwrap().unwrap().contains("JSON Lines"), "{name}");
        }
    }

    #[test]
    fn filter_must_be_a_json_object() {
        for text in ["{tenant: a}", "null", "[]", ""] {
            assert!(parse_filter(text).unwrap_err().contains("expected a JSON object"), "{text}");
        }
    }
}
