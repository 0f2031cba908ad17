//! Tests the reading of both formats, and builds backups for the tests of `restore` and `backups`.

mod model;
mod released;

use std::fs;
use std::num::NonZeroUsize;
use std::ops::Range;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::*;
use crate::folder::{Entry, Form};
use crate::kind::Page;
use crate::manifest::{Content, Header, RUN, decode, encode};
use crate::pace::LoadLimits;
use crate::segment::Builder;

pub(crate) const PACE: LoadLimits = LoadLimits { parallel: 2, max_rate: None };

/// Backups that were made in format 1 must stay readable, so never change these bytes.
const POINTS: &[u8] = b"\x01\0\0\0\x10\0\0\0a\0\0\x80\x3f\0\0\0\xc0{\"z\":1.50,\"a\":1}\
    \x01\0\0\0\0\0\0\0b\0\0\0\x80\x01\0\0\0\
    \x05\0\0\0\x02\0\0\0\xc3\xbc/..\0\0\x80\x3f\0\0\0\xc0{}";
const MANIFEST: &str = r#"{"format":1,"crc32":490778030,"backup":{
        "cluster_id": "c", "began_at": "1970-01-01T00:00:00Z", "requested": [], "collections": [{
            "collection": {
                "id": 0, "name": "../docs", "aliases": [], "state": "creating", "num_shards": 0, "replication_factor": 0,
                "min_in_sync": 0, "split_bytes": null, "split_hot": false, "split_interval_ms": 0, "config": {},
                "placement": {}, "created": 0, "revision": 0
            },
            "shards": 1, "dimensions": 2, "metric": "dot",
            "points": 3, "bytes": 73, "crc32": 3281628855, "lost": 0, "is_complete": true
        }]
    }}"#;

pub(crate) fn error_of<T>(result: anyhow::Result<T>) -> String {
    format!("{:#}", result.err().expect("an error"))
}

/// Parses `ID NAME ALIAS...`.
pub(crate) fn record(text: &str) -> CollectionRecord {
    let (mut record, mut words) = (CollectionRecord::default(), text.split(' ').map(str::to_owned));
    record.id = CollectionId(words.next().unwrap().parse().unwrap());
    record.name = words.next().unwrap();
    record.aliases = words.collect();
    record
}

/// Describes a backup of a series, in which all `collections` are complete.
pub(crate) fn folder(id: &str, collections: &[&str]) -> Folder {
    let collections = collections.iter().copied().map(record).collect();
    let header =
        Header { id: id.to_owned(), program: "vector-node".to_owned(), collections, ..Header::default() };
    let entry = |record: &CollectionRecord| Entry {
        saved: Saved { collection: record.clone(), token: "ab".to_owned(), ..Saved::default() },
        totals: Some(Totals::default()),
    };
    let entries = header.collections.iter().map(entry).collect();
    Folder { entries, ..Folder::new(format!("{id}/"), header, Form::Series) }
}

/// Describes a schedule's backups, each with one collection of so many rows. A backup's id is its position.
pub(crate) fn series_of(backups: &[(&str, u64)]) -> Vec<Folder> {
    let mut series = Vec::new();
    for (position, (collection, rows)) in backups.iter().enumerate() {
        let mut folder = folder(&position.to_string(), &[collection]);
        folder.entries[0].totals = Some(Totals { rows: *rows, ..Totals::default() });
        folder.header.keep = Some(NonZeroUsize::MIN);
        series.push(folder);
    }
    series
}

pub(crate) fn rows(numbers: Range<usize>) -> Vec<Row> {
    numbers.map(|n| Row { key: format!("k{n}"), value: n.to_string().into() }).collect()
}

pub(crate) fn put(directory: &Path, name: &str, manifest: &impl serde::Serialize) {
    fs::write(directory.join(name), encode(manifest).unwrap()).unwrap();
}

/// Adds a backup of the collection `docs` to a series, and returns its directory.
pub(crate) fn write_backup(target: &Path, number: u32, segments: &[Vec<Row>]) -> PathBuf {
    let Folder { header, entries, .. } = folder(&format!("19700101T000000Z-{number:06}"), &["1 docs"]);
    let (directory, saved) = (target.join(&header.id), &entries[0].saved);
    fs::create_dir_all(directory.join("1")).unwrap();
    let mut content = Content { token: saved.token.clone(), totals: Totals::default(), segments: Vec::new() };
    for (piece, rows) in segments.iter().enumerate() {
        let mut builder = Builder::default();
        builder.append(piece, None, &Page { rows: rows.clone(), ..Page::default() }).unwrap();
        let (bytes, segment, _) = builder.finish(saved.segment_name("cd", piece as u64)).unwrap();
        fs::write(directory.join(&segment.file), bytes).unwrap();
        content.totals += Totals { rows: segment.rows, bytes: segment.bytes, ..Totals::default() };
        content.segments.push(segment);
    }
    put(&directory, RUN, &header);
    put(&directory, "1.plan.json", &json!({"saved": saved, "generation": 0, "pieces": []}));
    put(&directory, "1.json", &content);
    directory
}

pub(crate) async fn catalog_of(target: &Path) -> Catalog {
    Catalog::read(Store::directory(target)).await.unwrap()
}

/// Reads the first collection of the first backup.
async fn read_all(target: &Path) -> anyhow::Result<Vec<Row>> {
    let (catalog, mut rows) = (Catalog::read(Store::directory(target)).await?, Vec::new());
    let folder = catalog.history(&Filter::default())?[0];
    if let Some((_, error)) = folder.damaged.first() {
        bail!("{error}");
    }
    for part in catalog.parts(folder, &folder.entries[0].saved, &PACE.limiter()).await? {
        rows.extend(catalog.rows(folder, &part).await?);
    }
    Ok(rows)
}

fn format_1_backup(manifest: &str, points: &[u8]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join(COMPLETE), manifest).unwrap();
    fs::write(dir.path().join("0.points"), points).unwrap();
    dir
}

/// Returns [`MANIFEST`] with other `fields` of its collection, and a valid checksum.
fn manifest_with(fields: Value) -> String {
    let mut backup = serde_json::from_str::<Value>(MANIFEST).unwrap()["backup"].take();
    backup["collections"][0].as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    json!({"format": 1, "crc32": crc32fast::hash(backup.to_string().as_bytes()), "backup": backup})
        .to_string()
}

#[tokio::test]
async fn format_1_is_read_as_stored_values() {
    let dir = format_1_backup(MANIFEST, POINTS);
    let row = |key: &str, value: &'static [u8]| Row { key: key.to_owned(), value: value.into() };
    let expected = [
        row("a", b"\x01\x02\0\0\0\0\0\x80\x3f\0\0\0\xc0{\"z\":1.50,\"a\":1}"),
        row("b", b"\x01\x02\0\0\0\0\0\0\x80\x01\0\0\0"),
        row("ü/..", b"\x01\x02\0\0\0\0\0\x80\x3f\0\0\0\xc0{}"),
    ];
    assert_eq!(read_all(dir.path()).await.unwrap(), expected);
    assert!(error_of(read_all(&dir.path().join(COMPLETE)).await).contains("is a file"));
    fs::write(dir.path().join(COMPLETE), manifest_with(json!({"is_complete": false}))).unwrap();
    assert_eq!(catalog_of(dir.path()).await.folders[0].entries[0].totals, None);
    fs::write(dir.path().join(COMPLETE), r#"{"format":99}"#).unwrap();
    assert!(error_of(read_all(dir.path()).await).contains("use a newer vector-node"));
}

#[tokio::test]
async fn records_of_format_1_may_be_longer_than_a_read() {
    let vector = vec![7; format_1::READ_BYTES as usize];
    let points = [&b"\x01\0\0\0\0\0\0\0a"[..], &vector, b"\x01\0\0\0\0\0\0\0b", &vector].concat();
    let fields = json!({"dimensions": vector.len() / 4, "points": 2, "bytes": points.len(), "crc32": crc32fast::hash(&points)});
    let rows = read_all(format_1_backup(&manifest_with(fields), &points).path()).await.unwrap();
    assert_eq!(Vec::from_iter(rows.iter().map(|row| row.key.as_str())), ["a", "b"]);
    assert!(rows.iter().all(|row| row.value[5..] == vector));
}

#[tokio::test]
async fn damage_anywhere_in_format_1_is_detected() {
    let dir = format_1_backup(MANIFEST, POINTS);
    for (name, intact) in [(COMPLETE, MANIFEST.as_bytes()), ("0.points", POINTS)] {
        let path = dir.path().join(name);
        let flipped = (0..intact.len() * 8).map(|bit| {
            let mut bytes = intact.to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            bytes
        });
        let truncated = (0..intact.len()).map(|length| intact[..length].to_vec());
        for bytes in flipped.chain(truncated).chain([[intact, b"\0"].concat()]) {
            fs::remove_file(&path).unwrap();
            fs::write(&path, &bytes).unwrap();
            let error = error_of(read_all(dir.path()).await);
            assert!(error.contains(name) && error.contains(": use a"), "{error}");
        }
        fs::remove_file(&path).unwrap();
        assert!(error_of(read_all(dir.path()).await).contains(name));
        fs::write(&path, intact).unwrap();
    }
}

#[tokio::test]
async fn nonsense_with_a_valid_checksum_is_refused() {
    for fields in [json!({"dimensions": u32::MAX}), json!({"bytes": u64::MAX}), json!({"points": u64::MAX})] {
        let dir = format_1_backup(&manifest_with(fields), POINTS);
        assert!(error_of(read_all(dir.path()).await).contains("is damaged"));
    }
    let dir = tempfile::tempdir().unwrap();
    let backup = write_backup(dir.path(), 1, &[rows(0..2), rows(2..4)]);
    assert_eq!(read_all(dir.path()).await.unwrap(), rows(0..4));
    let intact: Content = decode("", &fs::read(backup.join("1.json")).unwrap()).unwrap();
    let changes: [fn(&mut Vec<Segment>); 5] = [
        |segments| segments[0].file.insert_str(0, "../"),
        |segments| segments[0].bytes = u64::MAX,
        |segments| segments[0].rows = u64::MAX,
        |segments| segments[0] = segments[1].clone(),
        |segments| segments.truncate(1),
    ];
    for change in changes {
        let mut content = intact.clone();
        change(&mut content.segments);
        put(&backup, "1.json", &content);
        assert!(error_of(read_all(dir.path()).await).contains("1.json is damaged"));
    }
}

#[tokio::test]
async fn user_chooses_among_clusters_and_around_a_damaged_header() {
    let mut catalog = catalog_of(tempfile::tempdir().unwrap().path()).await;
    catalog.folders = vec![folder("a", &[]), folder("b", &[])];
    catalog.folders[0].header.cluster_id = "old".to_owned();
    assert!(error_of(catalog.history(&Filter::default())).contains("--cluster"));
    let by_cluster = Filter { backup: None, cluster: Some("old".to_owned()) };
    assert_eq!(catalog.history(&by_cluster).unwrap().len(), 1);
    catalog.errors.push(damaged("c", "it is missing"));
    assert!(error_of(catalog.history(&by_cluster)).contains("--backup"));
    assert_eq!(catalog.history(&Filter { backup: Some("b".to_owned()), cluster: None }).unwrap().len(), 1);
}

#[tokio::test]
async fn damaged_header_blocks_only_if_it_may_hide_a_newer_backup() {
    let dir = tempfile::tempdir().unwrap();
    let [oldest, _, newest] = [1, 2, 3].map(|n| write_backup(dir.path(), n, &[rows(0..1)]));
    fs::remove_file(oldest.join(RUN)).unwrap();
    assert_eq!(read_all(dir.path()).await.unwrap(), rows(0..1));
    fs::remove_file(newest.join(RUN)).unwrap();
    assert!(error_of(read_all(dir.path()).await).contains("--backup 19700101T000000Z-000002"));
    write_backup(dir.path(), 4, &[rows(0..1)]);
    assert_eq!(catalog_of(dir.path()).await.history(&Filter::default()).unwrap().len(), 2);
}
