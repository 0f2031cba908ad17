mod files;
mod model;
mod precision;
mod recall;

use ruvector_cluster_data_node::copies::{BlockingStore, Idle};
use ruvector_cluster_data_node::node::Kept;
use ruvector_cluster_data_node::replica::store::ReplicaStore as _;
use ruvector_cluster_data_node::replica::wire::Write;

use ruvector_cluster_protocol::ids::{Epoch, Position};

use super::*;
use crate::filter::Filter;
use crate::query::{Payload, Reply, Request, Search, With};

const DIMENSIONS: usize = 3;

fn at(epoch: u64, n: u64) -> Position {
    Position { epoch: Epoch(epoch), n }
}

fn value(x: f32) -> Value {
    let metadata = serde_json::json!({"x": 0.1 + f64::from(x)}).to_string();
    value::encode(&[x, 0.0, 0.0], if x > 1.0 { &metadata } else { "" }).unwrap()
}

fn write(epoch: u64, n: u64, key: &str, x: Option<f32>) -> Write {
    Write { position: at(epoch, n), key: key.into(), value: x.map(value) }
}

fn open(dir: &Path) -> Kept<Points> {
    Kept::open(dir.join("7"), StoreOptions::new(DIMENSIONS, Metric::Euclidean))
}

fn search(store: &Kept<Points>, k: usize) -> Vec<Found> {
    search_at(store, vec![0.0; 3], k)
}

fn search_at(store: &Kept<Points>, vector: Vec<f32>, k: usize) -> Vec<Found> {
    let search = Search { vector, k, filter: None, exact: false, ef: None };
    let reply = store.try_search(&Query(Request::Search(vec![search]))).unwrap().0;
    let Reply::Hits(mut hits) = reply else { panic!("{reply:?}") };
    assert_eq!(hits.len(), 1);
    hits.remove(0)
}

/// Options with an index for every shard, and without threads, so that the test decides when vectors are indexed.
fn indexed(dimensions: usize, metric: Metric) -> StoreOptions {
    StoreOptions { index: Some((Arc::default(), 1)), ..StoreOptions::new(dimensions, metric) }
}

/// Returns reproducible components between -1 and 1.
fn scattered(seed: u64, dimensions: usize) -> Vec<f32> {
    let hash = |at| ruvector_cluster_protocol::hashing::hash_of_key(&format!("{seed} {at}"));
    (0..dimensions).map(|at| (hash(at) % 2_001) as f32 / 1_000.0 - 1.0).collect()
}

fn ids(hits: &[Found]) -> Vec<&str> {
    hits.iter().map(|hit| hit.id.as_str()).collect()
}

#[test]
fn search_is_exact_over_fresh_overwritten_and_deleted_points() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    let first: Vec<Write> = (1..=20).map(|n| write(1, n, &format!("p{n:02}"), Some(n as f32))).collect();
    store.append(&first).unwrap();
    for flushed in [false, true] {
        if flushed {
            store.tend(Idle::Yes).unwrap();
        }
        assert_eq!(ids(&search(&store, 3)), ["p01", "p02", "p03"], "flushed: {flushed}");
    }
    store
        .append(&[write(1, 21, "p01", Some(50.0)), write(1, 22, "p02", None), write(1, 23, "new", Some(2.5))])
        .unwrap();
    for flushed in [false, true] {
        if flushed {
            store.tend(Idle::Yes).unwrap();
        }
        let hits = search(&store, 3);
        assert_eq!(ids(&hits), ["new", "p03", "p04"], "flushed: {flushed}");
        assert_eq!(hits[0].score, 2.5);
        assert_eq!(search(&store, 100).len(), 20);
    }
}

/// A squared distance that overflows must not become `null` between nodes, which would fail every search that meets it.
#[test]
fn vectors_with_overflowing_distance_are_ranked_last_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    let far = [("a", f32::MAX), ("b", 2e30), ("c", 1e20), ("d", f32::MIN), ("near", 3.0)];
    let writes = (1..).zip(far).map(|(n, (key, x))| write(1, n, key, Some(x)));
    store.append(&writes.collect::<Vec<_>>()).unwrap();
    for flushed in [false, true] {
        if flushed {
            store.tend(Idle::Yes).unwrap();
        }
        for k in 1..=5 {
            let hits = search(&store, k);
            assert_eq!(ids(&hits), ["near", "c", "b", "a", "d"][..k], "flushed: {flushed}");
            let decoded: Vec<Found> = serde_json::from_str(&serde_json::to_string(&hits).unwrap()).unwrap();
            assert_eq!(decoded, hits);
        }
        let all = search_at(&store, vec![f32::MAX, 0.0, 0.0], 5);
        assert_eq!(ids(&all), ["a", "b", "c", "d", "near"], "flushed: {flushed}");
        assert!(all.iter().all(|hit| hit.score.is_finite()));
    }
}

#[test]
fn stamps_sizes_and_metadata_survive_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    store.append(&[write(4, 1, "a", Some(1.0)), write(4, 2, "b", Some(2.0))]).unwrap();
    store.tend(Idle::Yes).unwrap();
    store.append(&[write(4, 3, "b", Some(9.0)), write(4, 4, "c", None)]).unwrap();
    let (before, size) = (store.read_chunk(None, None, u64::MAX).unwrap().writes, store.size());
    // No close: as after a crash, the journal is ahead of the database.
    drop(store);
    let store = open(dir.path());
    assert_eq!(store.read_chunk(None, None, u64::MAX).unwrap().writes, before);
    assert_eq!(store.size(), size);
    assert_eq!(store.get("b").unwrap(), Some(value(9.0)));
    store.close().unwrap();
    drop(store);
    let store = open(dir.path());
    assert_eq!(store.read_chunk(None, None, u64::MAX).unwrap().writes, before);
    assert_eq!(store.size(), size);
}

/// Version 0.1.0 accepts the first of these rows, so it can exist on disk.
#[test]
fn unreadable_rows_fail_no_search_and_can_be_replaced_or_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    let reserved = r#"{"page":{"$serde_json::private::RawValue":"text","title":"t"},"x":1}"#;
    let odd = [
        ("reserved", value::encode(&[1.0, 0.0, 0.0], reserved).unwrap()),
        ("not json", value::encode(&[2.0, 0.0, 0.0], "{").unwrap()),
        ("other dimensions", value::encode(&[0.0], "").unwrap()),
        ("no point", Value::from_static(b"?")),
    ];
    let writes = (1..)
        .zip(&odd)
        .map(|(n, (key, value))| Write { value: Some(value.clone()), ..write(1, n, key, None) });
    store.append(&writes.chain([write(1, 5, "plain", Some(3.0))]).collect::<Vec<_>>()).unwrap();
    let check = |store: &Kept<Points>| {
        assert_eq!(ids(&search(store, 9)), ["reserved", "not json", "plain"]);
        let filter =
            Filter::parse(serde_json::value::to_raw_value(&serde_json::json!({"x": {"$gt": 0}})).unwrap())
                .ok();
        let payload = Payload { with: With::default(), max_bytes: usize::MAX, defers: false };
        let scroll = Query(Request::Scroll { after: None, upto: None, limit: 9, filter, payload });
        let Reply::Page(page) = store.try_search(&scroll).unwrap().0 else { panic!("not a page") };
        assert_eq!(page.rows.iter().map(|point| &*point.key).collect::<Vec<_>>(), ["plain", "reserved"]);
        for (key, value) in &odd {
            assert_eq!(store.get(key).unwrap().as_ref(), Some(value), "{key}");
        }
    };
    check(&store);
    store.tend(Idle::Yes).unwrap();
    check(&store);
    drop(store);
    let store = open(dir.path());
    check(&store);
    store.append(&[write(1, 6, "no point", Some(0.5)), write(1, 7, "reserved", None)]).unwrap();
    assert_eq!(ids(&search(&store, 9)), ["no point", "not json", "plain"]);
}

#[test]
fn points_beyond_the_size_limit_are_listed_with_their_sizes() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    store.append(&[1, 2, 3, 4].map(|n| write(1, n, &format!("p{n}"), Some(n as f32)))).unwrap();
    for (vector, metadata) in [(true, true), (true, false), (false, true)] {
        let page = |max_bytes| {
            let payload = Payload { with: With { vector, metadata }, max_bytes, defers: true };
            let scroll =
                Request::Scroll { after: None, upto: Some("p3".into()), limit: 9, filter: None, payload };
            let Reply::Page(page) = store.try_search(&Query(scroll)).unwrap().0 else { panic!("not a page") };
            page
        };
        let all = page(usize::MAX).rows;
        let sizes: Vec<_> = all.iter().map(|point| (point.key.clone(), point.size_bytes())).collect();
        assert_eq!(all.len(), 3);
        let cut = page(sizes[0].1 + 1);
        assert_eq!((&*cut.rows, &*cut.deferred, cut.is_full), (&all[..1], &sizes[1..], false));
    }
}

#[test]
fn estimated_memory_follows_the_quantization_the_index_and_the_indexed_metadata() {
    let per_point = |options: &StoreOptions| Points::memory_bytes(options, CopySize { vectors: 1, bytes: 0 });
    let flat = StoreOptions::new(384, Metric::Cosine).with_quantization(Quantization::I8);
    let empty = per_point(&flat);
    assert_eq!(per_point(&StoreOptions::new(384, Metric::Cosine)) - empty, 384 * 3);
    assert!(per_point(&indexed(384, Metric::Cosine).with_quantization(Quantization::I8)) > empty);

    let dir = tempfile::tempdir().unwrap();
    let points = Points::open(&dir.path().join("rows"), &flat).unwrap();
    let added_by = |text_bytes: usize| {
        let row = |n: u64| {
            let metadata = format!(r#"{{"text":"{n:0text_bytes$}"}}"#);
            let value = value::encode(&scattered(n, 384), &metadata).unwrap();
            Row { key: n.to_string().into(), position: at(1, n), value }
        };
        points.write(&(0..10).map(row).collect::<Vec<_>>(), &[]).unwrap();
        per_point(&flat) - empty
    };
    assert!((200..300).contains(&added_by(200)));
    assert_eq!(added_by(5_000), 1, "a long text stays on disk, so only the id counts");
    drop(points);
    assert_eq!(per_point(&flat), empty);
}
