//! Tests the files of a backup, with a scripted data node. tests/cluster/vector_backups.rs has real clusters.

use std::fs;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use axum::routing::post;
use axum::{Json, Router};
use bytes::Bytes;
use http::StatusCode;
use ruvector_cluster_protocol::ids::{CollectionId, ShardId};
use ruvector_cluster_protocol::map::CompactMap;
use ruvector_cluster_protocol::wire::{CollectionConfig, CollectionRecord, Time};
use ruvector_cluster_server::raw::{Piece, ReadPiece, RowPage};
use serde_json::json;
use tempfile::{TempDir, tempdir};

use super::draft::{Draft, Pieces};
use super::ledger::Ledger;
use super::removal::leave_out;
use super::series::{Series, Step};
use super::transfer::Transfer;
use super::{OnLost, Reuse, single, snapshot};
use crate::catalog::retention::Standing;
use crate::client::tests::client_of;
use crate::folder::{Folder, Form, scan};
use crate::kind::{Kind, Layout, Page, Row};
use crate::manifest::{
    COMPLETE, Header, Plan, RUN, Saved, Totals, UNFINISHED, encode, is_backup_id, new_backup_id, new_token,
};
use crate::pace::LoadLimits;
use crate::progress::Progress;
use crate::segment::Builder;
use crate::source::Source;
use crate::store::Store;

/// The keys of the first shards. Each value equals its key.
const SHARDS: [&[&str]; 3] = [&["a", "c", "ü/.."], &[], &["b"]];
const KEYS: [&str; 4] = ["a", "b", "c", "ü/.."];
const HEALTHY: Scripted = Scripted { failing: None, lost: None, on_lost: OnLost::Fail };
const FAILING: Scripted = Scripted { failing: Some("c"), ..HEALTHY };

/// A data node whose pages have one row each.
#[derive(Clone, Copy)]
struct Scripted {
    /// The page with this key fails.
    failing: Option<&'static str>,
    lost: Option<&'static str>,
    on_lost: OnLost,
}

impl Kind for Scripted {
    fn program(&self) -> &'static str {
        "scripted"
    }

    fn noun(&self) -> &'static str {
        "row"
    }

    fn describe(&self, _: CollectionConfig) -> Option<(Layout, CollectionConfig)> {
        None
    }
}

impl Scripted {
    fn page(self, ReadPiece { piece, after, .. }: ReadPiece) -> Result<Vec<u8>, StatusCode> {
        let keys = SHARDS.get(piece.shard.0 as usize).copied().unwrap_or_default();
        let key = keys.iter().copied().find(|key| Some(*key) > after.as_deref());
        let mut page = RowPage { rows: Vec::new(), lost: Vec::new(), next: key.map(Into::into) };
        match key {
            Some(_) if key == self.failing => return Err(StatusCode::INTERNAL_SERVER_ERROR),
            Some(lost) if key == self.lost => page.lost.push(lost.into()),
            Some(key) => page.rows.push((key.into(), key.into())),
            None => {}
        }
        Ok(page.encode())
    }

    async fn copy(self, draft: &Draft<'_>, ledger: Ledger, parallel: usize) -> anyhow::Result<Ledger> {
        let read = async move |Json(request): Json<ReadPiece>| self.page(request);
        let client = client_of(Router::new().route("/v1/raw/read", post(read)), 0).await;
        let map = json!({
            "generation": 1, "revision": 1, "cluster_id": "c", "key_hash": "xxh64", "shard_hash": "jump", "num_shards": 0,
            "replication_factor": 1, "nodes": {}, "shards": [],
        });
        let map = Arc::new(CompactMap::from_full(serde_json::from_value(map).unwrap()));
        let (source, pace) = (
            Source::new(&HEALTHY, client, CollectionId::DEFAULT, map),
            LoadLimits { parallel, max_rate: None },
        );
        let transfer = Transfer { pace, limiter: pace.limiter(), on_lost: self.on_lost, noun: "row" };
        transfer.run(draft, source, ledger, Progress::start("saved")).await
    }

    async fn save(self, store: &Store, folder: &Folder) -> anyhow::Result<Totals> {
        let draft = Draft::open(store, folder, plan(3)).await?;
        draft.complete(self.copy(&draft, draft.recover(self.on_lost).await?, 1).await?).await
    }

    /// Starts or resumes a single backup.
    async fn back_up(self, store: &Store) -> anyhow::Result<Totals> {
        let folder = open(store).await?;
        let totals = self.save(store, &folder).await?;
        single::complete(store, &folder).await.map(|()| totals)
    }

    /// Adds a folder to a series, and returns its prefix. The clock goes back with each.
    async fn add(self, store: &Store, cluster_id: &str, sequence: u64) -> String {
        let began_at = time(100 - sequence as i64);
        let id = new_backup_id(began_at).unwrap();
        let keep = Some(NonZeroUsize::MIN);
        let header = Header { id, sequence, began_at, cluster_id: cluster_id.to_owned(), keep, ..header() };
        let folder = Folder::new(format!("{}/", header.id), header, Form::Series);
        store.put(&folder.path(RUN), encode(&folder.header).unwrap()).await.unwrap();
        assert_eq!(self.save(store, &folder).await.is_ok(), self.failing.is_none());
        folder.prefix
    }
}

fn time(seconds: i64) -> Time {
    Time::from_timestamp(seconds, 0).unwrap()
}

fn record() -> CollectionRecord {
    let mut record = CollectionRecord::default();
    record.name = "../docs".to_owned();
    record
}

fn header() -> Header {
    Header { cluster_id: "c".to_owned(), collections: vec![record()], ..Header::default() }
}

fn plan(shards: u32) -> Plan<Pieces> {
    let saved = Saved { collection: record(), token: new_token().unwrap(), ..Saved::default() };
    Plan {
        saved,
        generation: 1,
        pieces: (0..shards).map(|id| Piece { shard: ShardId(id), cuts: 0 }).collect(),
        lineages: Vec::new(),
    }
}

fn target() -> (TempDir, Store) {
    let dir = tempdir().unwrap();
    let store = Store::directory(dir.path());
    (dir, store)
}

async fn open(store: &Store) -> anyhow::Result<Folder> {
    single::open(store, scan(store).await?, header(), |_| true).await
}

async fn series(store: &Store) -> Series {
    Series::open(store.clone(), scan(store).await.unwrap(), "c").unwrap()
}

fn segments(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder.join("0")).into_iter().flatten().map(|entry| entry.unwrap().path()).collect()
}

/// Verifies the newest backup, and returns its keys.
async fn keys(store: &Store) -> anyhow::Result<Vec<String>> {
    let mut scan = scan(store).await?;
    let Some(mut folder) = scan.folders.pop() else { return Err(scan.errors.remove(0)) };
    let Some(entry) = folder.entries.pop() else { return Err(folder.damaged.remove(0).1) };
    anyhow::ensure!(entry.totals.is_some(), "unfinished");
    let mut keys = Vec::new();
    for segment in folder.content(store, &entry.saved).await?.segments {
        for Row { key, value } in folder.rows(store, &segment).await? {
            assert_eq!(value, key);
            keys.push(key);
        }
    }
    keys.sort();
    Ok(keys)
}

#[track_caller]
fn fails_with<T>(result: anyhow::Result<T>, text: &str) {
    let error = format!("{:#}", result.err().expect("an error"));
    assert!(error.contains(text), "{error}");
}

/// Backups that were made in this format must stay readable, so never change these bytes.
#[tokio::test]
async fn format_2_is_written_and_read() {
    let segment: &[u8] = b"\x02\x00\x00\x00\x02\x00\x00\x00\xc3\xbc\xc3\xbc\
        {\"rows\":1,\"lost\":0,\"crc32\":1601659451,\"parts\":[{\"piece\":0,\"after\":null,\"next\":null}]}\
        \x55\x00\x00\x00\x28\x20\xcd\x1a";
    let header = r#"{"format":2,"crc32":4267900245,"backup":{
        "id": "19700101T000000Z-3f9a1c", "sequence": 1, "cluster_id": "c", "program": "ruvector-sidecar",
        "began_at": "1970-01-01T00:00:00Z", "requested": [], "collections": [{
            "id": 0, "name": "a", "aliases": [], "state": "creating", "num_shards": 1, "replication_factor": 1,
            "min_in_sync": 1, "split_bytes": null, "split_hot": false, "split_interval_ms": 0, "config": {},
            "placement": {}, "created": 0, "revision": 0
        }]
    }}"#;
    let plan = r#"{"format":2,"crc32":2931615770,"backup":{
        "generation": 1, "pieces": [{"shard": 0, "cuts": 0}],
        "saved": {"shards": 1, "layout": {"layout": "x"}, "token": "ab", "collection": {
            "id": 0, "name": "a", "aliases": [], "state": "creating", "num_shards": 1, "replication_factor": 1,
            "min_in_sync": 1, "split_bytes": null, "split_hot": false, "split_interval_ms": 0, "config": {},
            "placement": {}, "created": 0, "revision": 0
        }}
    }}"#;
    let content = r#"{"format":2,"crc32":1298549959,"backup":{
        "token": "ab", "totals": {"rows": 1, "bytes": 105, "lost": 0},
        "segments": [{"file": "0/ab.cd.0.rows", "bytes": 105, "crc32": 2699444325, "rows": 1}]
    }}"#;
    let (mut builder, rows) = (Builder::default(), vec![Row { key: "ü".to_owned(), value: "ü".into() }]);
    builder.append(0, None, &Page { rows, ..Page::default() }).unwrap();
    assert_eq!(builder.finish(String::new()).unwrap().0, segment);
    let (_dir, store) = target();
    store.put("0/ab.cd.0.rows", segment.into()).await.unwrap();
    for (name, text) in [(COMPLETE, header), ("0.plan.json", plan), ("0.json", content)] {
        store.put(name, text.into()).await.unwrap();
    }
    assert_eq!(keys(&store).await.unwrap(), ["ü"]);
    store.put(COMPLETE, r#"{"format":3}"#.into()).await.unwrap();
    fails_with(keys(&store).await, "use a newer vector-node");
}

#[tokio::test]
async fn damage_anywhere_is_detected() {
    let (dir, store) = target();
    HEALTHY.back_up(&store).await.unwrap();
    let manifests = [COMPLETE, "0.plan.json", "0.json"].map(|name| dir.path().join(name));
    for path in manifests.iter().chain(&segments(dir.path())) {
        let (name, mut intact) = (path.to_str().unwrap(), fs::read(path).unwrap());
        intact.pop_if(|_newline| manifests.contains(path));
        let flipped = (0..intact.len() * 8).map(|bit| {
            let mut bytes = intact.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            bytes
        });
        let truncated = (0..intact.len()).map(|length| intact[..length].to_vec());
        for bytes in flipped.chain(truncated).chain([[&intact[..], b"\0"].concat()]) {
            fs::remove_file(path).unwrap();
            fs::write(path, bytes).unwrap();
            let error = keys(&store).await.unwrap_err().to_string();
            assert!(error.contains(name) && error.contains(": use a"), "{error}");
        }
        fs::remove_file(path).unwrap();
        if !name.ends_with(COMPLETE) {
            fails_with(keys(&store).await, name);
        }
        fs::write(path, intact).unwrap();
        assert_eq!(keys(&store).await.unwrap(), KEYS);
    }
}

#[tokio::test]
async fn interrupted_backup_is_incomplete_and_resumes_inside_its_piece() {
    let (dir, store) = target();
    fails_with(FAILING.back_up(&store).await, "cannot read shard 0");
    fails_with(keys(&store).await, "unfinished");
    // A renamed header proves nothing.
    fs::copy(dir.path().join(UNFINISHED), dir.path().join(COMPLETE)).unwrap();
    fails_with(keys(&store).await, "incomplete");
    fs::remove_file(dir.path().join(COMPLETE)).unwrap();

    Scripted { failing: Some("a"), ..HEALTHY }.back_up(&store).await.unwrap();
    assert_eq!(keys(&store).await.unwrap(), KEYS);
    assert_eq!(store.list().await.unwrap().files, ["0.json", "0.plan.json", COMPLETE]);
}

#[tokio::test]
async fn resume_replaces_a_damaged_segment() {
    let damages: [fn(&mut Vec<u8>); 3] = [|bytes| bytes[8] ^= 1, |bytes| bytes.truncate(20), Vec::clear];
    for (first, damage) in
        [FAILING, HEALTHY].into_iter().flat_map(|first| damages.map(|damage| (first, damage)))
    {
        let (dir, store) = target();
        first.save(&store, &open(&store).await.unwrap()).await.ok();
        let path = segments(dir.path()).remove(0);
        let mut bytes = fs::read(&path).unwrap();
        damage(&mut bytes);
        fs::write(&path, bytes).unwrap();
        HEALTHY.back_up(&store).await.unwrap();
        assert_eq!(keys(&store).await.unwrap(), KEYS);
        assert!(!path.exists());
    }
}

#[tokio::test]
async fn lost_row_fails_the_backup_or_is_counted() {
    let ((_dir, store), node) = (target(), Scripted { lost: Some("c"), ..HEALTHY });
    fails_with(node.back_up(&store).await, r#"["c"]"#);
    let skipping = Scripted { on_lost: OnLost::Skip, ..node };
    Scripted { failing: Some("b"), ..skipping }.back_up(&store).await.unwrap_err();
    fails_with(node.back_up(&store).await, "--skip-lost");
    let Totals { rows, lost, .. } = skipping.back_up(&store).await.unwrap();
    assert_eq!((rows, lost), (3, 1));
}

#[tokio::test]
async fn two_runs_at_once_leave_one_backup_whose_pieces_share_files() {
    let (dir, store) = target();
    let folder = open(&store).await.unwrap();
    let first = Draft::open(&store, &folder, plan(100)).await.unwrap();
    let second = Draft::open(&store, &folder, plan(3)).await.unwrap();
    let ledgers =
        tokio::join!(HEALTHY.copy(&first, Ledger::new(100), 2), HEALTHY.copy(&second, Ledger::new(100), 3));
    let totals = second.complete(ledgers.1.unwrap()).await.unwrap();
    assert_eq!(first.complete(ledgers.0.unwrap()).await.unwrap(), totals);
    assert_eq!(keys(&store).await.unwrap(), KEYS);
    let listed = folder.content(&store, &first.plan.saved).await.unwrap().segments.len();
    assert!(listed == segments(dir.path()).len() && listed < 100, "{listed}");
}

#[tokio::test]
async fn backup_that_has_lost_a_file_never_becomes_complete() {
    let (dir, store) = target();
    let folder = open(&store).await.unwrap();
    let draft = Draft::open(&store, &folder, plan(3)).await.unwrap();
    let ledger = HEALTHY.copy(&draft, Ledger::new(3), 1).await.unwrap();
    fs::remove_file(&segments(dir.path())[0]).unwrap();
    fails_with(draft.complete(ledger).await, "were removed");
    fails_with(keys(&store).await, "unfinished");
}

#[tokio::test]
async fn backup_that_cannot_continue_starts_again() {
    let (dir, store) = target();
    FAILING.back_up(&store).await.unwrap_err();
    single::open(&store, scan(&store).await.unwrap(), header(), |_| false).await.unwrap();
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    FAILING.back_up(&store).await.unwrap_err();
    let folder = open(&store).await.unwrap();
    let draft = Draft::open(&store, &folder, Plan { generation: 2, ..plan(3) }).await.unwrap();
    assert!(!draft.is_resumed && segments(dir.path()).is_empty());
}

#[tokio::test]
async fn unfinished_backup_that_was_scrolled_starts_again() {
    let (dir, store) = target();
    FAILING.back_up(&store).await.unwrap_err();
    let folder = open(&store).await.unwrap();
    let Plan { saved, generation, lineages, .. } =
        folder.read::<Plan<Pieces>>(&store, "0.plan.json").await.unwrap();
    let scrolled = Plan { saved, generation, pieces: [None::<Piece>], lineages };
    fs::write(dir.path().join("0.plan.json"), encode(&scrolled).unwrap()).unwrap();
    let draft = Draft::open(&store, &folder, plan(3)).await.unwrap();
    assert!(!draft.is_resumed && segments(dir.path()).is_empty());
}

#[tokio::test]
async fn unfinished_backup_of_format_1_starts_again() {
    let (_dir, store) = target();
    for name in ["0.points", ".vector-node-export-x", "7.points"] {
        store.put(name, Bytes::new()).await.unwrap();
    }
    for cluster_id in ["other", "c"] {
        let backup =
            json!({"cluster_id": cluster_id, "requested": [], "collections": [{"collection": record()}]});
        store.put(UNFINISHED, json!({"format": 1, "backup": backup}).to_string().into()).await.unwrap();
        assert_eq!(HEALTHY.back_up(&store).await.is_ok(), cluster_id == "c");
    }
    assert_eq!(store.list().await.unwrap().files, ["0.json", "0.plan.json", "7.points", COMPLETE]);
}

#[tokio::test]
async fn target_in_use_is_refused() {
    let (dir, store) = target();
    open(&store).await.unwrap();
    let others = [
        (Header { cluster_id: "d".to_owned(), ..header() }, "another cluster"),
        (Header { requested: vec!["a".to_owned()], ..header() }, "the same --collection"),
    ];
    for (other, cause) in others {
        fails_with(single::open(&store, scan(&store).await.unwrap(), other, |_| true).await, cause);
    }
    HEALTHY.back_up(&store).await.unwrap();
    fails_with(open(&store).await, "already has a complete backup");
    fails_with(Series::open(store.clone(), scan(&store).await.unwrap(), "c"), "omit --keep");
    fs::remove_file(dir.path().join(COMPLETE)).unwrap();
    fails_with(open(&store).await, "has other files");
    HEALTHY.add(&store, "c", 1).await;
    fails_with(open(&store).await, "the directory of the series");
}

#[tokio::test]
async fn keep_goes_by_sequence_and_removes_only_its_own_files() {
    let (dir, store) = target();
    let mut folders = Vec::new();
    for (sequence, cluster_id) in (1..).zip(["other", "c", "c", "c", "c"]) {
        folders.push(dir.path().join(HEALTHY.add(&store, cluster_id, sequence).await));
    }
    let [other, damaged, half_removed, old, newest] = &folders[..] else { panic!() };
    fs::write(damaged.join("0.json"), "{").unwrap();
    fs::remove_file(half_removed.join("0.json")).unwrap();
    let foreign =
        [old.join("notes"), old.join("0/ab.cd.0.rows"), segments(old)[0].with_extension("rows.bak")];
    foreign.iter().for_each(|path| fs::write(path, "").unwrap());

    let mut series = series(&store).await;
    series.remove_leftovers(|_| true).await.unwrap();
    assert!(!half_removed.exists() && old.join("0.json").exists());
    series.prune(&record(), Standing::Saved { keep: NonZeroUsize::MIN }).await.unwrap();
    series.remove_empty_folders().await.unwrap();
    assert!(foreign.iter().all(|path| path.exists()));
    assert_eq!((fs::read_dir(old).unwrap().count(), segments(old).len()), (2, 2));
    assert!([other, damaged, newest].iter().all(|folder| fs::read_dir(folder).unwrap().count() == 4));
    assert_eq!(keys(&store).await.unwrap(), KEYS);
}

#[tokio::test]
async fn refused_delete_fails_the_run_after_the_other_backups_are_removed() {
    let (dir, store) = target();
    let mut folders = Vec::new();
    for sequence in 0..3 {
        folders.push(dir.path().join(HEALTHY.add(&store, "c", sequence).await));
    }
    let mut series = series(&store).await;
    // Unlike a file's mode, a directory in its place also stops root.
    let locked = folders[0].join("0.json");
    fs::remove_file(&locked).unwrap();
    fs::create_dir(&locked).unwrap();
    let files = segments(&folders[0]).len();

    series.prune(&record(), Standing::Saved { keep: NonZeroUsize::MIN }).await.unwrap();
    fails_with(series.finish_removal().await, "cannot delete");
    assert!(folders[0].join(RUN).exists() && !folders[1].exists());
    assert_eq!(segments(&folders[0]).len(), files);
    assert_eq!(keys(&store).await.unwrap(), KEYS);
}

#[tokio::test]
async fn refused_snapshot_counts_as_missing() {
    let (_dir, store) = target();
    store.put("refused/file", "state".into()).await.unwrap();
    assert_eq!(snapshot::read_existing(&store, "refused/file").await.unwrap().unwrap(), "state");
    for name in ["refused", "missing"] {
        assert_eq!(snapshot::read_existing(&store, name).await.unwrap(), None);
    }
    snapshot::read_existing(&store, "../outside").await.unwrap_err();
}

#[test]
fn ids_of_one_second_are_in_the_order_of_their_times() {
    let id = |ms: i64| new_backup_id(Time::from_timestamp_millis(ms).unwrap()).unwrap();
    let ids = Vec::from_iter((0..=1_000).step_by(4).map(id));
    assert!(ids.is_sorted() && ids.iter().all(|id| is_backup_id(id)), "{ids:?}");
}

#[tokio::test]
async fn directory_of_a_run_that_wrote_no_header_is_not_an_unreadable_backup() {
    let (dir, store) = target();
    let damaged = HEALTHY.add(&store, "c", 1).await;
    fs::write(dir.path().join(&damaged).join(RUN), "{").unwrap();
    fs::create_dir(dir.path().join(new_backup_id(time(200)).unwrap())).unwrap();
    assert_eq!(scan(&store).await.unwrap().unreadable, [damaged.trim_end_matches('/')]);
}

#[tokio::test]
async fn series_skips_a_recent_backup_and_resumes_an_unfinished_one() {
    let (_dir, store) = target();
    let step = async |now, skip_recent_ms| {
        series(&store).await.step(&record(), time(now), Reuse { skip_recent_ms, ..Reuse::default() })
    };
    HEALTHY.add(&store, "c", 0).await;
    assert!(matches!(step(101, Some(5_000)).await, Step::Skip(..)));
    for (now, recent_ms) in [(100, None), (105, Some(5_000)), (99, Some(5_000))] {
        assert_eq!(step(now, recent_ms).await, Step::Start);
    }
    FAILING.add(&store, "c", 1).await;
    series(&store).await.remove_leftovers(|_| true).await.unwrap();
    assert_eq!(step(101, Some(5_000)).await, Step::Resume(1));
    // A dropped collection keeps only its complete backups.
    series(&store).await.remove_leftovers(|_| false).await.unwrap();
    assert!(matches!(step(101, Some(5_000)).await, Step::Skip(..)));
}

#[tokio::test]
async fn only_an_option_lets_an_earlier_backup_stand_for_a_new_one() {
    let (_dir, store) = target();
    let step = async |now, reuse| series(&store).await.step(&record(), time(now), reuse);
    let deferring = Reuse { defer_recent_ms: Some(5_000), ..Reuse::default() };
    let resuming = Reuse { accepts_resumed: true, ..Reuse::default() };
    HEALTHY.add(&store, "c", 0).await;
    assert_eq!(step(101, deferring).await, Step::Defer);
    assert_eq!(step(105, deferring).await, Step::Start);
    assert_eq!(step(101, resuming).await, Step::Start);
    FAILING.add(&store, "c", 1).await;
    for reuse in [Reuse::default(), deferring, Reuse { skip_recent_ms: Some(1_000), ..Reuse::default() }] {
        assert_eq!(step(101, reuse).await, Step::Renew(1));
    }
    assert_eq!(step(101, resuming).await, Step::Resume(1));
}

#[tokio::test]
async fn single_backup_starts_again_unless_that_deletes_rows_that_the_cluster_lacks() {
    let (dir, store) = target();
    let old = open(&store).await.unwrap();
    HEALTHY.save(&store, &old).await.unwrap();
    fs::write(dir.path().join("notes"), "").unwrap();
    let new = Header { began_at: time(7), ..header() };
    let start_again = async |rows: Option<u64>| {
        let scan = scan(&store).await.unwrap();
        single::start_again(&store, single::unfinished_in(&scan).unwrap(), new.clone(), |_| rows).await
    };
    for rows in [None, Some(2)] {
        fails_with(start_again(rows).await, "would delete 4 rows");
        assert_eq!(keys(&store).await.unwrap(), KEYS);
    }
    start_again(Some(4)).await.unwrap();
    assert_eq!(store.list().await.unwrap().files, ["notes", UNFINISHED]);
    assert_eq!(scan(&store).await.unwrap().folders[0].header, new);
    // In a bucket, the first run may still be going.
    fails_with(single::complete(&store, &old).await, "were removed");
}

#[tokio::test]
async fn series_saves_a_collection_again_once_it_gets_an_alias() {
    let (_dir, store) = target();
    let mut switched = record();
    switched.aliases.push("live".to_owned());
    let reuse = Reuse { skip_recent_ms: Some(5_000), ..Reuse::default() };
    for (sequence, node) in [(0, HEALTHY), (1, FAILING)] {
        node.add(&store, "c", sequence).await;
        assert_eq!(series(&store).await.step(&switched, time(101), reuse), Step::Start);
    }
}

#[tokio::test]
async fn finished_collection_is_kept_when_another_is_dropped_or_replaced() {
    let listing = |other: &str| Header {
        collections: vec![record(), crate::catalog::tests::record(other)],
        ..header()
    };
    let (_dir, store) = target();
    let open = async |new: Header| {
        let exists = |record: &CollectionRecord| record.id != CollectionId(1);
        single::open(&store, scan(&store).await.unwrap(), new, exists).await.unwrap()
    };
    let totals = HEALTHY.save(&store, &open(listing("1 v1 live")).await).await.unwrap();
    assert!(totals.ended_at.is_some());
    let folder = open(header()).await;
    assert_eq!((&folder.header, folder.entries[0].totals), (&listing("1 v1 live"), Some(totals)));
    let mut folder = open(listing("2 v2 live")).await;
    assert_eq!((&folder.header, folder.entries[0].totals), (&listing("2 v2 live"), Some(totals)));

    leave_out(&store, &mut folder, CollectionId(2)).await.unwrap();
    single::complete(&store, &folder).await.unwrap();
    assert!(scan(&store).await.unwrap().folders[0].damaged.is_empty());
    assert_eq!(keys(&store).await.unwrap(), KEYS);
}
