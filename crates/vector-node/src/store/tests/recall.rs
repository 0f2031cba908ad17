//! Tests the recall of a shard's index with difficult vectors and histories. No database is involved.

mod adoption;
mod partitions;

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use ruvector_cluster_matrix::Precision;
use usearch::{Index, IndexOptions, MetricKind, ScalarKind};

use crate::metric::Metric;
use crate::query::Search;
use crate::store::footprint::Share;
use crate::store::graph::Saved;
use crate::store::indexer::Indexer;
use crate::store::memory::{Indexing, Memory};
use crate::store::postings::PointTerms;
use crate::store::table::Table;
use crate::store::vector::Encoded;

const WIDE: usize = 32;
const POINTS: usize = 2_000;

/// Returns unit vectors that share a direction and vary in few others, like the embeddings of one model.
fn embeddings(model: u64, count: usize) -> Vec<Vec<f32>> {
    let mut rng = StdRng::seed_from_u64(model);
    let mut random = |count| (0..count).map(|_| rng.random_range(-1.0..1.0)).collect::<Vec<f32>>();
    let (mean, axes) = (random(WIDE), random(8 * WIDE));
    let embed = |_| {
        let mut vector = mean.clone();
        for (axis, weight) in axes.chunks(WIDE).zip(random(8)) {
            vector.iter_mut().zip(axis).for_each(|(x, along)| *x += 0.5 * weight * along);
        }
        Metric::Cosine.prepare(vector)
    };
    (0..count).map(embed).collect()
}

struct Shard {
    memory: Memory,
    indexer: Indexer,
    metric: Metric,
    precision: Precision,
    points: BTreeMap<usize, Vec<f32>>,
    dir: tempfile::TempDir,
}

impl Shard {
    fn new(metric: Metric, vectors: Vec<Vec<f32>>) -> Self {
        Self::quantized(metric, Precision::F32, vectors)
    }

    fn quantized(metric: Metric, precision: Precision, vectors: Vec<Vec<f32>>) -> Self {
        Self::open(metric, precision, vectors.into_iter().enumerate().collect(), tempfile::tempdir().unwrap())
    }

    fn open(
        metric: Metric,
        precision: Precision,
        points: BTreeMap<usize, Vec<f32>>,
        dir: tempfile::TempDir,
    ) -> Self {
        let (file, indexer) = (dir.path().join("index"), Indexer::default());
        let (mut table, mut saved) =
            (Table::new(WIDE, metric, precision), Saved::load(&file, WIDE, metric, precision).unwrap());
        for (n, vector) in &points {
            table.insert(
                n.to_string().into(),
                &Encoded::of(vector, metric, precision),
                PointTerms::of(b""),
                saved.as_mut(),
            );
        }
        saved.into_iter().for_each(|saved| table.adopt(saved));
        let memory = Memory::new(
            table,
            Some(Indexing::new(file, 1, indexer.counts.clone())),
            Share::of(Arc::default()),
        );
        Self { memory, indexer, metric, precision, points, dir }
    }

    fn restart(self) -> Self {
        self.memory.save();
        Self::open(self.metric, self.precision, self.points, self.dir)
    }

    fn put(&mut self, first: usize, vectors: &[Vec<f32>]) {
        for (n, vector) in (first..).zip(vectors) {
            let encoded = Encoded::of(vector, self.metric, self.precision);
            self.memory.change(|table| table.put(&n.to_string().into(), &encoded, PointTerms::of(b""), None));
            self.points.insert(n, vector.clone());
        }
    }

    fn delete(&mut self, points: std::ops::Range<usize>) {
        for n in points {
            self.memory.change(|table| table.remove(&n.to_string(), None));
            self.points.remove(&n);
        }
    }

    fn index(&self) {
        while self.memory.maintain() {}
        assert_eq!((self.indexer.indexed(), self.indexer.backlog()), (self.points.len() as u64, 0));
    }

    fn nodes(&self) -> usize {
        self.memory.read().graph_to_save().unwrap().nodes()
    }

    /// Keeps so few candidates that the graph is searched, and not scanned.
    fn search(&self, query: &[f32], k: usize) -> Vec<usize> {
        let search = Search { vector: query.to_vec(), k, filter: None, exact: false, ef: Some(32) };
        let table = self.memory.read();
        let candidates =
            table.nearest(&search, k, query, &table.select(None, None, std::iter::empty()).0, None);
        let mut hits: Vec<usize> = candidates.points.iter().map(|(_, id)| id.parse().unwrap()).collect();
        let score = |n: &usize| self.metric.score(query, &self.points[n]);
        hits.sort_by(|a, b| score(a).total_cmp(&score(b)));
        hits.truncate(k);
        hits
    }

    /// Returns the share of the `k` nearest points that searches return.
    fn recall(&self, queries: &[Vec<f32>], k: usize) -> f32 {
        let found = queries.iter().map(|query| {
            let mut all: Vec<_> =
                self.points.iter().map(|(n, vector)| (self.metric.score(query, vector), n)).collect();
            all.select_nth_unstable_by(k, |a, b| a.0.total_cmp(&b.0));
            let hits = self.search(query, k);
            all[..k].iter().filter(|(_, n)| hits.contains(n)).count()
        });
        found.sum::<usize>() as f32 / (queries.len() * k) as f32
    }

    /// Counts the points that a search for their own vector doesn't find.
    fn missed(&self, points: impl Iterator<Item = usize>) -> usize {
        points.filter(|n| self.search(&self.points[n], 1) != [*n]).count()
    }
}

#[test]
fn overwrites_hide_no_other_points_during_rebuilds_and_across_restarts() {
    let mut shard = Shard::new(Metric::Cosine, embeddings(1, POINTS));
    shard.index();
    // No single step is large enough for a rebuild.
    for (step, vectors) in embeddings(2, 1_900).chunks(380).enumerate() {
        shard.put(step * 380, vectors);
        while shard.memory.maintain() {
            assert_eq!(shard.missed((1_900..POINTS).step_by(10)), 0, "step {step}");
        }
        shard = shard.restart();
        assert_eq!(shard.indexer.backlog(), 0);
        assert!(shard.nodes() <= POINTS * 4 / 3, "{} nodes", shard.nodes());
    }
    assert_eq!(shard.missed(0..POINTS), 0);
}

#[test]
fn rebuild_follows_writes_and_frees_deleted_vectors() {
    let mut shard = Shard::new(Metric::Euclidean, embeddings(1, 1_000));
    shard.index();
    shard = shard.restart();
    shard.delete(0..300);
    assert!(shard.memory.maintain() && shard.memory.read().is_rebuilding());
    assert_eq!((shard.indexer.indexed() + shard.indexer.backlog(), shard.memory.backlog()), (700, 0));

    // Some of these points have moved, and some have not.
    shard.delete(300..400);
    shard.put(400, &embeddings(2, 100));
    assert_eq!(shard.recall(&embeddings(1, 500)[390..410], 10), 1.0);
    shard = shard.restart();
    assert_eq!(shard.memory.backlog(), 100, "the retired graph was still saved");
    shard.index();
    assert_eq!((shard.nodes(), shard.missed((400..1_000).step_by(10))), (600, 0));

    shard.delete(400..1_000);
    shard.index();
    shard = shard.restart();
    assert_eq!((shard.nodes(), shard.search(&[0.0; WIDE], 1)), (0, vec![]));
    shard.put(0, &embeddings(3, 10));
    shard.index();
}

#[test]
fn graph_stops_growing_while_it_waits_for_a_rebuild() {
    let mut shard = Shard::new(Metric::Euclidean, embeddings(0, 100));
    let other_shard = shard.indexer.counts.permit_rebuild(1_000);
    for model in 1..10 {
        while shard.memory.maintain() {}
        shard.put(0, &embeddings(model, 40));
    }
    assert!(shard.nodes() <= 200 && shard.missed(0..100) == 0);
    drop(other_shard);
    shard.index();
    assert_eq!(shard.nodes(), 100);
    assert!(shard.indexer.counts.permit_rebuild(1).is_some(), "the permit was returned");
}

#[test]
fn split_vectors_keep_their_recall_however_far_they_are_from_the_origin() {
    for offset in [0.0, 3.0, 1_000.0] {
        let shift = |vector: Vec<f32>| vector.into_iter().map(|x| x + offset).collect();
        let mut vectors: Vec<Vec<f32>> = embeddings(1, POINTS + 20).into_iter().map(shift).collect();
        let queries = vectors.split_off(POINTS);
        let shard = Shard::quantized(Metric::Euclidean, Precision::SplitF32, vectors);
        shard.index();
        let shard = shard.restart();
        let recall = shard.recall(&queries, 10);
        assert!(recall >= 0.98 && shard.indexer.backlog() == 0, "{recall} at {offset}");
    }
}

#[test]
fn dot_product_finds_vectors_of_unequal_lengths() {
    let (mut vectors, mut rng) = (embeddings(1, POINTS + 20), StdRng::seed_from_u64(0));
    let queries = vectors.split_off(POINTS);
    for vector in &mut vectors {
        let length = (0..6).map(|_| rng.random_range(-0.5_f32..0.5)).sum::<f32>().exp();
        vector.iter_mut().for_each(|x| *x *= length);
    }
    let shard = Shard::new(Metric::Dot, vectors);
    shard.index();
    let shard = shard.restart();
    let recall = shard.recall(&queries, 30);
    assert!(recall >= 0.95 && shard.indexer.backlog() == 0, "{recall}");
}

#[test]
fn dot_product_finds_a_few_very_long_vectors() {
    let mut vectors = embeddings(1, 1_020);
    let queries = vectors.split_off(1_000);
    vectors.iter_mut().step_by(100).flatten().for_each(|x| *x *= 20.0);
    let mut shard = Shard::new(Metric::Dot, vectors);
    shard.index();
    // The new vector takes the slot of a long one, and must not be returned twice.
    shard.put(0, &[queries[0].iter().map(|x| x * 30.0).collect()]);
    assert_eq!(shard.recall(&queries, 5), 1.0);
}

#[test]
fn near_duplicates_hide_no_other_points() {
    let (mut vectors, mut rng) = (embeddings(1, POINTS), StdRng::seed_from_u64(0));
    let common = vectors[0].clone();
    for vector in vectors.iter_mut().step_by(4) {
        *vector = Metric::Cosine.prepare(common.iter().map(|x| x + rng.random_range(-1e-6..1e-6)).collect());
    }
    for metric in [Metric::Cosine, Metric::Dot] {
        let shard = Shard::new(metric, vectors.clone());
        shard.index();
        assert_eq!(shard.missed((0..POINTS).filter(|n| n % 4 != 0)), 0, "{metric}");
    }
}

#[test]
fn quantized_index_keeps_its_recall_through_a_restart_and_a_rebuild() {
    let mut vectors = embeddings(1, POINTS + 30);
    let queries = vectors.split_off(POINTS);
    for (metric, precision) in
        [(Metric::Cosine, Precision::I8), (Metric::Dot, Precision::I8), (Metric::Euclidean, Precision::F16)]
    {
        let mut shard = Shard::quantized(metric, precision, vectors.clone());
        shard.index();
        shard.delete(0..100);
        shard = shard.restart();
        let recall = shard.recall(&queries, 10);
        assert!(recall >= 0.99 && shard.indexer.backlog() == 0, "{metric}: {recall}");
        shard.delete(100..600);
        shard.index();
        let recall = shard.recall(&queries, 10);
        assert!(recall >= 0.99 && shard.nodes() == POINTS - 600, "{metric}: {recall}");
    }
}

#[test]
fn several_threads_build_one_shard() {
    let (mut table, vectors) = (Table::new(WIDE, Metric::Cosine, Precision::F32), embeddings(1, POINTS));
    for (n, vector) in vectors.iter().enumerate() {
        table.insert(
            n.to_string().into(),
            &Encoded::of(vector, Metric::Cosine, Precision::F32),
            PointTerms::of(b""),
            None,
        );
    }
    while table.index_some(25, 4).unwrap() > 0 {}
    assert_eq!(table.indexed(), POINTS);
    let shard = Shard {
        memory: Memory::new(table, None, Share::of(Arc::default())),
        ..Shard::new(Metric::Cosine, vectors)
    };
    assert_eq!(shard.missed(0..POINTS), 0);
}

/// Returns an index file in the format of version 0.1.9.
fn legacy_file(metric: MetricKind, reused: usize, vectors: &[Vec<f32>]) -> Vec<u8> {
    let options =
        IndexOptions { dimensions: WIDE, metric, quantization: ScalarKind::F32, ..Default::default() };
    let index = Index::new(&options).unwrap();
    index.reserve(vectors.len()).unwrap();
    (0..).zip(vectors).for_each(|(label, vector)| index.add(label, vector).unwrap());
    let mut file = vec![0; index.serialized_length()];
    index.save_to_buffer(&mut file).unwrap();
    let ids: Vec<_> = (0..vectors.len()).map(|n| n.to_string()).collect();
    let trailer = serde_json::json!({"format": 1, "reused": reused, "ids": ids}).to_string();
    file.extend(trailer.bytes().chain((trailer.len() as u64).to_le_bytes()));
    file.extend(crc32fast::hash(&file).to_le_bytes());
    file
}

#[test]
fn legacy_index_serves_until_it_is_rebuilt_once() {
    let vectors = embeddings(1, 800);
    for (metric, kind, reused, to_rebuild) in [
        (Metric::Euclidean, MetricKind::L2sq, 0, 0),
        (Metric::Euclidean, MetricKind::L2sq, 1, 780),
        (Metric::Cosine, MetricKind::IP, 0, 780),
        (Metric::Dot, MetricKind::IP, 0, 780),
    ] {
        let mut shard = Shard::new(metric, vectors[..780].to_vec());
        std::fs::write(shard.dir.path().join("index"), legacy_file(kind, reused, &vectors)).unwrap();
        // The file has deleted points, so the second restart would save it again.
        shard = shard.restart().restart();
        assert_eq!((shard.indexer.backlog(), shard.memory.backlog()), (to_rebuild, 0), "{metric}");
        assert_eq!(shard.missed(0..50), 0, "{metric}");
        shard.index();
        shard = shard.restart();
        assert_eq!((shard.indexer.backlog(), shard.missed(0..50)), (0, 0), "{metric}");
    }
}

#[test]
fn index_file_with_damage_anywhere_is_not_loaded() {
    let shard = Shard::new(Metric::Dot, embeddings(1, 3));
    shard.index();
    shard.memory.save();
    let path = shard.dir.path().join("index");
    let intact = std::fs::read(&path).unwrap();
    for at in (0..intact.len()).step_by(3) {
        let mut flipped = intact.clone();
        flipped[at] ^= 1 << (at % 8);
        for damaged in [&flipped, &intact[..at], &vec![0; at]] {
            // Overwriting would make some file systems flush.
            std::fs::remove_file(&path).unwrap();
            std::fs::write(&path, damaged).unwrap();
            assert!(Saved::load(&path, WIDE, Metric::Dot, Precision::F32).is_err(), "byte {at}");
        }
    }
}
