//! Tests the format, and the transfers against a scripted data node. tests/cluster/vector_backups.rs has real clusters.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};

use axum::body::Bytes;
use axum::routing::post;
use axum::{Json, Router};
use http::StatusCode;
use ruvector_cluster_protocol::wire::{CollectionRecord, Node};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::directory::Directory;
use super::manifest::{COMPLETE, Content, Layout, Manifest, Saved, UNFINISHED};
use super::point_file::verify;
use super::restore::write_points;
use super::save::{OnLost, save_points};
use super::target::{count_restored, differences, plan_creation};
use crate::files::client::Client;
use crate::files::client::tests::client_of;
use crate::files::progress::Progress;

/// The vectors are [1, -2], [-0, the smallest subnormal] and [1, -2].
const POINTS: [(&str, &str); 3] = [
    ("a", r#"{"id":"a","vector":"AACAPwAAAMA=","metadata":{"z":1.50,"a":1}}"#),
    ("b", r#"{"id":"b","vector":"AAAAgAEAAAA="}"#),
    ("ü/..", r#"{"id":"ü/..","vector":"AACAPwAAAMA=","metadata":{}}"#),
];

/// A data node whose pages have one point each.
#[derive(Clone, Default)]
struct Scripted {
    /// The JSON of each point, or `None` if it is lost.
    points: Arc<Mutex<BTreeMap<String, Option<String>>>>,
    /// A scroll with this cursor fails.
    failing_cursor: Option<&'static str>,
}

impl Scripted {
    fn with(points: &[(&str, &str)]) -> Self {
        let points = points.iter().map(|(id, json)| ((*id).to_owned(), Some((*json).to_owned())));
        Self { points: Arc::new(Mutex::new(points.collect())), failing_cursor: None }
    }

    fn page(&self, cursor: &str) -> Result<String, StatusCode> {
        if Some(cursor) == self.failing_cursor {
            return Err(StatusCode::INTERNAL_SERVER_ERROR);
        }
        Ok(match self.points.lock().unwrap().iter().find(|(id, _)| id.as_str() > cursor) {
            Some((id, Some(point))) => format!(r#"{{"points":[{point}],"next_cursor":"{id}"}}"#),
            Some((id, None)) => json!({"points": [], "lost": [id], "next_cursor": id}).to_string(),
            None => json!({"points": [], "next_cursor": null}).to_string(),
        })
    }

    fn write(&self, body: &[u8]) -> Json<Value> {
        #[derive(Deserialize)]
        struct Body {
            points: Vec<Box<RawValue>>,
        }
        let Body { points } = serde_json::from_slice(body).unwrap();
        for point in &points {
            let id = serde_json::from_str::<Value>(point.get()).unwrap()["id"].as_str().unwrap().to_owned();
            self.points.lock().unwrap().insert(id, Some(point.get().to_owned()));
        }
        Json(json!({"written": points.len()}))
    }

    async fn client(&self) -> Client {
        let (reader, writer) = (self.clone(), self.clone());
        let scroll =
            async move |Json(body): Json<Value>| reader.page(body["cursor"].as_str().unwrap_or_default());
        let write = async move |body: Bytes| writer.write(&body);
        client_of(Router::new().route("/v1/scroll", post(scroll)).route("/v1/vectors", post(write)), 0).await
    }
}

fn empty_collection() -> Saved {
    let layout = Layout { dimensions: 2, metric: "dot".to_owned() };
    let mut collection = CollectionRecord::default();
    collection.name = "../docs".to_owned();
    Saved { collection, shards: 1, layout, content: Content::default() }
}

/// Starts or resumes a backup of `node`.
async fn back_up(node: &Scripted, path: &Path, on_lost: OnLost) -> anyhow::Result<()> {
    let (directory, unfinished) = Directory::open(path)?;
    let mut manifest = unfinished.unwrap_or_else(|| Manifest {
        cluster_id: "c".to_owned(),
        began_at: Default::default(),
        requested: Vec::new(),
        collections: vec![empty_collection()],
    });
    directory.checkpoint(&manifest)?;
    save_points(&directory, &mut manifest, 0, node.client().await, on_lost, Progress::start("saved")).await?;
    Ok(directory.complete()?)
}

async fn complete_backup() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    back_up(&Scripted::with(&POINTS), dir.path(), OnLost::Fail).await.unwrap();
    dir
}

async fn verified(path: &Path) -> anyhow::Result<Saved> {
    let saved = Manifest::of_complete_backup(path)?.collections.remove(0);
    verify(path, &saved).await.map(|()| saved)
}

fn error_of<T>(result: anyhow::Result<T>) -> String {
    format!("{:#}", result.err().expect("an error"))
}

/// Backups that were made in this format must stay readable, so never change these bytes.
#[tokio::test]
async fn format_1_is_written_and_read() {
    let points: &[u8] = b"\x01\0\0\0\x10\0\0\0a\0\0\x80\x3f\0\0\0\xc0{\"z\":1.50,\"a\":1}\
        \x01\0\0\0\0\0\0\0b\0\0\0\x80\x01\0\0\0\
        \x05\0\0\0\x02\0\0\0\xc3\xbc/..\0\0\x80\x3f\0\0\0\xc0{}";
    let manifest = r#"{"format":1,"crc32":490778030,"backup":{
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
    let (written, stored) = (complete_backup().await, tempfile::tempdir().unwrap());
    assert_eq!(fs::read(written.path().join("0.points")).unwrap(), points);
    assert_eq!(fs::read_dir(written.path()).unwrap().count(), 2);
    fs::write(stored.path().join("0.points"), points).unwrap();
    fs::write(stored.path().join(COMPLETE), manifest).unwrap();
    assert_eq!(verified(stored.path()).await.unwrap(), verified(written.path()).await.unwrap());

    fs::write(stored.path().join(COMPLETE), r#"{"format":2}"#).unwrap();
    assert!(error_of(verified(stored.path()).await).contains("use a newer vector-node"));
}

#[tokio::test]
async fn damage_anywhere_is_detected() {
    let dir = complete_backup().await;
    for name in [COMPLETE, "0.points"] {
        let path = dir.path().join(name);
        let intact = fs::read(&path).unwrap().trim_ascii_end().to_vec();
        let flipped = (0..intact.len() * 8).map(|bit| {
            let mut bytes = intact.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            bytes
        });
        let truncated = (0..intact.len()).map(|length| intact[..length].to_vec());
        for bytes in flipped.chain(truncated).chain([[&intact[..], b"\0"].concat()]) {
            fs::remove_file(&path).unwrap();
            fs::write(&path, &bytes).unwrap();
            let error = error_of(verified(dir.path()).await);
            assert!(error.contains(name) && error.contains(": use a"), "{error}");
        }
        fs::remove_file(&path).unwrap();
        assert!(error_of(verified(dir.path()).await).contains(name));
        fs::write(&path, intact).unwrap();
        verified(dir.path()).await.unwrap();
    }
}

#[tokio::test]
async fn interrupted_backup_is_refused_until_it_is_resumed() {
    let (dir, whole) = (tempfile::tempdir().unwrap(), complete_backup().await);
    let failing = Scripted { failing_cursor: Some("b"), ..Scripted::with(&POINTS) };
    back_up(&failing, dir.path(), OnLost::Fail).await.unwrap_err();
    assert!(error_of(verified(dir.path()).await).contains("incomplete"));
    fs::copy(dir.path().join(UNFINISHED), dir.path().join(COMPLETE)).unwrap();
    assert!(error_of(verified(dir.path()).await).contains("incomplete"), "a renamed manifest proves nothing");
    fs::remove_file(dir.path().join(COMPLETE)).unwrap();

    // A kill may leave a torn record and a temporary file.
    let points = dir.path().join("0.points");
    fs::write(&points, [fs::read(&points).unwrap(), vec![7; 100]].concat()).unwrap();
    fs::write(dir.path().join(".vector-node-export-x"), "{").unwrap();
    let only_later_pages = Scripted { failing_cursor: Some(""), ..failing };
    back_up(&only_later_pages, dir.path(), OnLost::Fail).await.unwrap();
    assert_eq!(verified(dir.path()).await.unwrap(), verified(whole.path()).await.unwrap());
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
}

#[tokio::test]
async fn lost_point_fails_the_backup_or_is_counted() {
    let (dir, node) = (tempfile::tempdir().unwrap(), Scripted::with(&POINTS));
    node.points.lock().unwrap().insert("b".to_owned(), None);
    assert!(error_of(back_up(&node, dir.path(), OnLost::Fail).await).contains(r#"["b"]"#));
    back_up(&node, dir.path(), OnLost::Skip).await.unwrap();
    let Content { points, lost, .. } = verified(dir.path()).await.unwrap().content;
    assert_eq!((points, lost), (2, 1));
}

#[tokio::test]
async fn file_in_place_of_the_directory_is_explained() {
    let dir = complete_backup().await;
    assert!(error_of(verified(&dir.path().join(COMPLETE)).await).contains("pass the directory"));
}

#[tokio::test]
async fn directory_in_use_is_refused() {
    let dir = complete_backup().await;
    assert!(error_of(Directory::open(dir.path())).contains("already has a complete backup"));
    fs::remove_file(dir.path().join(COMPLETE)).unwrap();
    assert!(error_of(Directory::open(dir.path())).contains("has other files"));
    let nested = dir.path().join("a/b");
    let _held = Directory::open(&nested).unwrap();
    assert!(error_of(Directory::open(&nested)).contains("is writing to it"));
}

#[tokio::test]
async fn restore_continues_at_the_first_missing_point_and_changes_no_byte() {
    let dir = complete_backup().await;
    let (saved, [a, b, c]) = (verified(dir.path()).await.unwrap(), POINTS);
    for (present, expected) in [(&[][..], 0), (&[b, c], 0), (&[a, c], 1), (&[a, b], 2), (&POINTS, 3)] {
        let node = Scripted::with(present);
        let restored = count_restored(node.client().await, dir.path(), &saved, "docs").await.unwrap();
        assert_eq!(restored, expected);
        write_points(node.client().await, dir.path(), &saved, "docs", restored).await.unwrap();
        assert_eq!(*node.points.lock().unwrap(), *Scripted::with(&POINTS).points.lock().unwrap());
    }
}

#[tokio::test]
async fn target_with_any_other_point_is_refused() {
    let dir = complete_backup().await;
    let saved = verified(dir.path()).await.unwrap();
    for other in [
        ("aa", r#"{"id":"aa","vector":"AAAAgAEAAAA="}"#),
        ("üz", r#"{"id":"üz","vector":"AAAAgAEAAAA="}"#),
        ("b", r#"{"id":"b","vector":"AAAAAAEAAAA="}"#),
        ("b", r#"{"id":"b","vector":"AAAAgAEAAAA=","metadata":{}}"#),
    ] {
        let client = Scripted::with(&[POINTS[0], other]).client().await;
        let error = error_of(count_restored(client, dir.path(), &saved, "docs").await);
        assert!(error.contains(&format!("such as the point {:?}", other.0)), "{error}");
    }
}

#[test]
fn new_collection_has_no_more_copies_than_eligible_nodes() {
    let node = |labels: Value| -> Node {
        let fields = json!({
            "id": "d", "addr": "d:1", "store_id": "s", "labels": labels, "capacity": 1, "status": "alive",
            "intent": "schedulable", "incarnation": 1, "shards": [], "primaries": 0, "revision": 1,
        });
        serde_json::from_value(fields).unwrap()
    };
    let mut saved = empty_collection();
    (saved.collection.replication_factor, saved.collection.min_in_sync) = (3, 2);
    saved.collection.placement =
        serde_json::from_value(json!({"require": {"disk": ["ssd"]}, "exclude": {"team": ["b"]}})).unwrap();
    let nodes = [json!({}), json!({"disk": "ssd", "team": "b"}), json!({"disk": "ssd"})].map(node);
    let request = plan_creation(&saved, "docs", &nodes).unwrap();
    assert_eq!((request.replication_factor, request.min_in_sync), (Some(1), Some(1)));
    assert_eq!(request.placement, saved.collection.placement);
    assert!(error_of(plan_creation(&saved, "docs", &nodes[..2])).contains("label the nodes"));
}

#[test]
fn settings_that_an_existing_target_keeps_are_named() {
    let config = |fields: Value| fields.as_object().unwrap().clone();
    let mut saved = CollectionRecord::default();
    saved.config = config(json!({"dimensions": 2, "index": "hnsw"}));
    let mut present = saved.clone();
    assert_eq!(differences(&present, &saved), Vec::<String>::new());

    (saved.replication_factor, present.replication_factor) = (3, 1);
    present.config = config(json!({"dimensions": 2, "index": "flat", "quantization": "none"}));
    let expected = ["replication_factor is 1 instead of 3", r#"index is "flat" instead of "hnsw""#];
    assert_eq!(differences(&present, &saved), expected);
}
