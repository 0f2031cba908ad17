//! Tests a shard's files: the database and the saved index.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::*;
use crate::query::{Reply, Request, Search};

#[test]
fn truncated_database_does_not_open_as_an_empty_copy() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.create().unwrap();
    store.append(&[write(1, 1, "a", Some(1.0))]).unwrap();
    store.close().unwrap();
    drop(store);
    let mut files = std::fs::read_dir(dir.path().join("7")).unwrap().map(|file| file.unwrap());
    std::fs::write(
        files.find(|file| file.file_name().to_string_lossy().starts_with("database-")).unwrap().path(),
        "",
    )
    .unwrap();
    let error = open(dir.path()).state().unwrap_err().to_string();
    assert!(error.contains("has lost rows"), "{error}");
}

const WIDE: usize = 8;
const POINTS: u64 = 3_000;

/// A shard that is large enough for searches to use its graph, and its content.
struct Indexed {
    store: Kept<Points>,
    options: StoreOptions,
    model: BTreeMap<u64, Vec<f32>>,
    dir: tempfile::TempDir,
}

impl Indexed {
    fn new() -> Self {
        Self::quantized(Quantization::None)
    }

    fn quantized(quantization: Quantization) -> Self {
        let options = indexed(WIDE, Metric::Euclidean).with_quantization(quantization);
        let dir = tempfile::tempdir().unwrap();
        let store = Kept::open(dir.path().join("7"), options.clone());
        store.create().unwrap();
        let mut shard = Self { store, options, model: BTreeMap::new(), dir };
        shard.write((0..POINTS).map(|n| (n, Some(n))));
        shard.index();
        shard
    }

    /// Writes each point with the vector of a seed, or deletes it. Then flushes.
    fn write(&mut self, changes: impl Iterator<Item = (u64, Option<u64>)>) {
        let writes = changes.zip(self.store.last().unwrap().n + 1..).map(|((n, seed), position)| {
            self.model.remove(&n);
            self.model.extend(seed.map(|seed| (n, scattered(seed, WIDE))));
            let metadata = format!(r#"{{"half":{},"rare":{}}}"#, n / 2 % 2, n % 250);
            let value = self.model.get(&n).map(|vector| value::encode(vector, &metadata).unwrap());
            Write { position: at(1, position), key: n.to_string().into(), value }
        });
        self.store.append(&writes.collect::<Vec<_>>()).unwrap();
        while self.store.tend(Idle::Yes).unwrap() {}
    }

    fn index(&self) {
        while self.options.indexer().unwrap().round() {}
        assert_eq!(self.counts(), (self.model.len() as u64, 0));
    }

    /// Returns the numbers of indexed and of waiting vectors.
    fn counts(&self) -> (u64, u64) {
        self.options.indexer().map(|indexer| (indexer.indexed(), indexer.backlog())).unwrap()
    }

    fn reopen(self) -> Self {
        drop(self.store);
        Self { store: Kept::open(self.dir.path().join("7"), self.options.clone()), ..self }
    }

    fn saved_files(&self) -> Vec<PathBuf> {
        let paths = std::fs::read_dir(self.dir.path().join("7")).unwrap().map(|entry| entry.unwrap().path());
        paths.filter(|path| path.extension().is_some_and(|extension| extension == "hnsw")).collect()
    }

    /// Returns all points that match, nearest first, by brute force.
    fn ranked(&self, query: &[f32], matches: impl Fn(u64) -> bool) -> Vec<Found> {
        let found = |(n, vector): (&u64, &Vec<f32>)| Found {
            id: n.to_string(),
            score: Metric::Euclidean.score(query, vector),
        };
        nearest_of(self.model.iter().filter(|(n, _)| matches(**n)).map(found).collect(), usize::MAX)
    }

    fn search(&self, search: Search) -> Vec<Found> {
        let reply = self.store.try_search(&Query(Request::Search(vec![search]))).unwrap().0;
        let Reply::Hits(mut hits) = reply else { panic!("not hits") };
        hits.remove(0)
    }

    /// Checks that searches return 10 current points, and nearly always the nearest.
    fn assert_recall(&self, filter: &str, matches: impl Fn(u64) -> bool) {
        let mut right = 0;
        for vector in (0..20).map(|n| scattered(1_000_000 + n, WIDE)) {
            let (all, filter) = (self.ranked(&vector, &matches), serde_json::from_str(filter).unwrap());
            let hits = self.search(Search { vector, k: 10, filter, exact: false, ef: Some(20) });
            assert!(hits.len() == 10 && hits.iter().all(|hit| all.contains(hit)), "{hits:?}");
            right += hits.iter().filter(|hit| all[..10].contains(hit)).count();
        }
        assert!(right >= 190, "{right} of 200 with the filter {filter}");
    }
}

#[test]
fn indexed_search_keeps_its_recall_with_filters_overwrites_and_deletes() {
    let mut shard = Indexed::new();
    shard.assert_recall("null", |_| true);
    shard.assert_recall(r#"{"half":1}"#, |n| n / 2 % 2 == 1);
    shard.assert_recall(r#"{"rare":3}"#, |n| n % 250 == 3);

    shard.write((0..POINTS).step_by(2).map(|n| (n, Some(n + POINTS))));
    assert_eq!(shard.counts(), (POINTS / 2, POINTS / 2));
    shard.assert_recall("null", |_| true);
    shard.index();
    shard.assert_recall("null", |_| true);

    shard.write((1..POINTS).step_by(2).map(|n| (n, Some(n))));
    assert_eq!(shard.counts(), (POINTS, 0), "an unchanged vector stays indexed");
    shard.write((1..POINTS).step_by(2).map(|n| (n, None)));
    shard.assert_recall("null", |_| true);
}

#[test]
fn quantized_shard_returns_exact_scores_and_rebuilds_its_index_for_another_precision() {
    let mut shard = Indexed::quantized(Quantization::I8);
    shard.assert_recall("null", |_| true);
    shard.assert_recall(r#"{"half":1}"#, |n| n / 2 % 2 == 1);
    shard.write((0..POINTS).map(|n| (n, Some(n))));
    assert_eq!(shard.counts(), (POINTS, 0), "an unchanged vector stays indexed");
    shard.store.close().unwrap();
    shard.options.quantization = Quantization::F16;
    shard = shard.reopen();
    assert_eq!(shard.counts(), (0, POINTS));
    shard.assert_recall("null", |_| true);
}

#[test]
fn quantized_search_fails_if_the_original_of_a_hit_is_damaged() {
    let (shard, query) = (Indexed::quantized(Quantization::I8), scattered(1_000_000, WIDE));
    let all = shard.ranked(&query, |_| true);
    let mut paths = std::fs::read_dir(shard.dir.path().join("7")).unwrap().map(|entry| entry.unwrap().path());
    let is_database =
        |path: &PathBuf| path.extension().is_none() && path.to_string_lossy().contains("database-");
    let database = paths.find(is_database).unwrap();
    let components: Vec<u8> =
        shard.model[&all[0].id.parse().unwrap()].iter().flat_map(|x| x.to_le_bytes()).collect();
    let at = std::fs::read(&database)
        .unwrap()
        .windows(components.len())
        .position(|bytes| bytes == components)
        .unwrap();
    let file = std::fs::File::options().write(true).open(database).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, &[!components[0]], at as u64).unwrap();

    let search = Search { vector: query, k: 1, filter: None, exact: true, ef: None };
    let error = shard.store.try_search(&Query(Request::Search(vec![search]))).unwrap_err().to_string();
    assert!(error.contains(&format!("the row of {:?}", all[0].id)), "{error}");
}

/// A point may move away between its selection and the read of its original.
#[test]
fn quantized_search_misses_no_point_behind_one_that_changes() {
    let (shard, query) = (Indexed::quantized(Quantization::I8), scattered(1_000_000, WIDE));
    let (nearest, last) = (shard.ranked(&query, |_| true).remove(0), shard.store.last().unwrap().n);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for n in 1..=200 {
                let value = value::encode(if n % 2 == 0 { &query } else { &[100.0; WIDE] }, "").ok();
                shard.store.append(&[Write { value, ..write(1, last + n, "moving", None) }]).unwrap();
                shard.store.tend(Idle::Yes).unwrap();
            }
        });
        while !writer.is_finished() {
            let hits =
                shard.search(Search { vector: query.clone(), k: 1, filter: None, exact: true, ef: None });
            assert!(hits[0] == nearest || hits[0].score == 0.0, "{hits:?}");
        }
    });
}

/// The removed vectors stay in the graph, and are nearer to the query than all others.
#[test]
fn exact_search_skips_any_share_of_removed_vectors() {
    let (mut shard, query) = (Indexed::new(), scattered(1_000_000, WIDE));
    let all = shard.ranked(&query, |_| true);
    for removed in [5, 100, all.len() / 2 - 1, all.len() / 2, all.len() - 3, all.len()] {
        shard.write(all[..removed].iter().map(|hit| (hit.id.parse().unwrap(), None)));
        let hits = shard.search(Search { vector: query.clone(), k: 10, filter: None, exact: true, ef: None });
        assert_eq!(hits, all[removed..all.len().min(removed + 10)], "{removed} removed");
    }
}

#[test]
fn equal_vectors_do_not_hide_other_points() {
    let mut shard = Indexed::new();
    // Every fourth point gets the same vector. They are indexed among others, as in a first load.
    shard.write((0..POINTS).map(|n| (n, Some(POINTS + if n % 4 == 0 { 0 } else { n }))));
    shard.index();
    for _ in 0..2 {
        let is_found =
            |n: &u64| ids(&search_at(&shard.store, shard.model[n].clone(), 1)) == [n.to_string().as_str()];
        let missed = (1..POINTS).step_by(4).filter(|n| !is_found(n)).count();
        assert!(missed <= 7, "{missed} of 750 points were not found by their own vector");
        let hits = search_at(&shard.store, shard.model[&0].clone(), 1_000);
        assert_eq!(hits.iter().filter(|hit| hit.score == 0.0).count(), 750);
        shard.store.close().unwrap();
        shard = shard.reopen();
        shard.index();
    }
}

#[test]
fn tiny_dot_products_are_ranked_exactly() {
    let tiny = |seed| scattered(seed, WIDE).into_iter().map(|x| x * 1e-5).collect::<Vec<_>>();
    let (dir, options) = (tempfile::tempdir().unwrap(), indexed(WIDE, Metric::Dot));
    let store = Kept::<Points>::open(dir.path().join("7"), options.clone());
    store.create().unwrap();
    let point = |n| Write { value: value::encode(&tiny(n), "").ok(), ..write(1, n, &n.to_string(), None) };
    store.append(&(1..=POINTS).map(point).collect::<Vec<_>>()).unwrap();
    while store.tend(Idle::Yes).unwrap() {}
    while options.indexer().unwrap().round() {}
    for query in [tiny(0), scattered(0, WIDE)] {
        let found = |n: u64| Found { id: n.to_string(), score: Metric::Dot.score(&query, &tiny(n)) };
        assert_eq!(search_at(&store, query.clone(), 10), nearest_of((1..=POINTS).map(found).collect(), 10));
    }
}

#[test]
fn saved_index_is_loaded_repaired_or_rebuilt() {
    let mut shard = Indexed::new();
    shard.store.close().unwrap();
    shard = shard.reopen();
    assert_eq!(shard.counts(), (POINTS, 0));
    shard.assert_recall("null", |_| true);

    // After a crash, the file is older than the rows.
    shard.write((0..300).map(|n| (n, (n < 200).then_some(n + POINTS))).chain([(POINTS, Some(7 * POINTS))]));
    shard = shard.reopen();
    while shard.store.tend(Idle::Yes).unwrap() {}
    assert_eq!(shard.counts(), (POINTS - 300, 201));
    shard.assert_recall("null", |_| true);
    shard.index();
    shard.store.close().unwrap();

    let [file] = &shard.saved_files()[..] else { panic!() };
    let intact = std::fs::read(file).unwrap();
    let mut flipped = intact.clone();
    flipped[intact.len() * 3 / 4] ^= 1;
    for damaged in [&flipped, &intact[..intact.len() / 2], &[]] {
        std::fs::write(file, damaged).unwrap();
        shard = shard.reopen();
        assert_eq!(shard.counts(), (0, POINTS - 99));
    }
    shard.assert_recall("null", |_| true);
}

#[test]
fn space_of_a_deleted_minority_is_reclaimed_after_a_restart_without_indexing_again() {
    let mut shard = Indexed::new();
    let deletes = (1..=POINTS / 3).map(|n| write(1, POINTS + n, &n.to_string(), None));
    shard.store.append(&deletes.collect::<Vec<_>>()).unwrap();
    shard.model.retain(|n, _| !(1..=POINTS / 3).contains(n));
    shard.store.close().unwrap();
    let database = shard.saved_files()[0].with_extension("");
    let before = database.metadata().unwrap().len();
    shard = shard.reopen();
    assert!(shard.store.compaction_bytes().is_some());
    while shard.store.tend(Idle::Yes).unwrap() {}
    assert!(database.metadata().unwrap().len() < before * 2 / 3);
    assert_eq!((shard.counts(), shard.store.compaction_bytes()), ((POINTS * 2 / 3, 0), None));
    shard.assert_recall("null", |_| true);
}

#[test]
fn overwrites_do_not_grow_a_copy_that_is_never_idle() {
    let dir = tempfile::tempdir().unwrap();
    let store = Kept::<Points>::open(dir.path().join("7"), StoreOptions::new(1_024, Metric::Euclidean));
    store.create().unwrap();
    let value = value::encode(&[1.0; 1_024], "").ok();
    // Each round writes 1 MiB.
    for round in 0..10 {
        let point =
            |n: u64| Write { value: value.clone(), ..write(1, round * 256 + n, &n.to_string(), None) };
        store.append(&(1..=256).map(point).collect::<Vec<_>>()).unwrap();
        store.tend(Idle::No).unwrap();
        let files = std::fs::read_dir(dir.path().join("7")).unwrap().map(|file| file.unwrap());
        let databases = files.filter(|file| file.file_name().to_string_lossy().starts_with("database-"));
        assert!(databases.map(|file| file.metadata().unwrap().len()).sum::<u64>() < 7 << 20);
    }
}

#[test]
fn compaction_removes_the_saved_index_of_the_old_database() {
    let mut shard = Indexed::new();
    shard.store.close().unwrap();
    assert_eq!(shard.saved_files().len(), 1);
    shard.write((100..POINTS).map(|n| (n, None)));
    assert_eq!(shard.saved_files(), [] as [PathBuf; 0]);
    shard.index();
    shard.assert_recall("null", |_| true);
}
