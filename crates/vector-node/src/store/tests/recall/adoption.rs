//! Tests the indexes that a shard takes from another copy, or derives from its parent's.

use std::sync::atomic::Ordering;

use super::*;

impl Shard {
    /// Returns an unindexed shard with some of the points.
    fn part(&self, is_kept: impl Fn(usize) -> bool) -> Self {
        let points = self.points.iter().filter(|(n, _)| is_kept(**n)).map(|(n, vector)| (*n, vector.clone()));
        Self::open(self.metric, self.precision, points.collect(), tempfile::tempdir().unwrap())
    }

    fn export(&self) -> Vec<u8> {
        std::fs::read(self.memory.export_index().unwrap()).unwrap()
    }

    fn import(&self, bytes: &[u8]) -> Result<(), String> {
        let file = tempfile::NamedTempFile::new_in(self.dir.path()).unwrap();
        std::fs::write(&file, bytes).unwrap();
        self.memory.import_index(file.path()).map_err(|error| error.to_string())
    }

    /// Returns how many vectors were indexed in the usual way.
    fn inserted(&self) -> u64 {
        self.indexer.counts.added.load(Ordering::Relaxed)
    }
}

#[test]
fn copy_indexes_only_what_the_imported_file_lacks() {
    for (metric, precision) in [(Metric::Cosine, Precision::SplitF32), (Metric::Dot, Precision::I8)] {
        let mut source = Shard::quantized(metric, precision, embeddings(1, 1_000));
        source.index();
        source.delete(0..50);
        let (file, mut target) = (source.export(), source.part(|_| true));
        // The target has begun its own graph, and its rows are newer than the file.
        assert!(target.memory.maintain());
        let begun = target.inserted();
        target.delete(50..80);
        target.put(990, &embeddings(1, 1_020)[1_000..]);
        assert!(target.memory.cold_rows(20) > Some(0));
        target.import(&file).unwrap();
        assert_eq!((target.memory.backlog(), target.memory.cold_rows(20)), (20, Some(0)));
        target.index();
        assert_eq!(target.inserted() - begun, 20);
        let target = target.restart();
        assert_eq!((target.indexer.backlog(), target.missed((80..1_010).step_by(7))), (0, 0), "{metric}");
    }
}

#[test]
fn unsuitable_file_is_refused_and_changes_nothing() {
    let source = Shard::new(Metric::Cosine, embeddings(1, 100));
    source.index();
    let (file, quantized) =
        (source.export(), Shard::quantized(Metric::Cosine, Precision::I8, embeddings(1, 100)));
    for (target, file, why) in [
        (quantized, &file[..], "the file is for"),
        (source.part(|n| n < 10), &file, "too large"),
        (source.part(|_| true), &file[1..], "damaged"),
        (source.part(|_| true), &legacy_file(MetricKind::IP, 0, &embeddings(1, 100)), "format 1"),
    ] {
        let error = target.import(file).unwrap_err();
        assert!(error.contains(why), "{error}");
        target.index();
        assert_eq!(target.inserted(), target.points.len() as u64);
    }
}

/// The sender's memory may have been faulty, so a right checksum proves little.
#[test]
fn changed_file_with_a_right_checksum_loses_no_point() {
    let mut source = Shard::new(Metric::Dot, embeddings(1, 6));
    source.index();
    source.delete(0..1);
    let intact = source.export();
    for at in (0..intact.len() - 4).step_by(3) {
        let (mut changed, mut target) = (intact[..intact.len() - 4].to_vec(), source.part(|_| true));
        changed[at] ^= 1 << (at % 8);
        changed.extend(crc32fast::hash(&changed).to_le_bytes());
        target.import(&changed).ok();
        target.put(6, &embeddings(2, 1));
        target.index();
        assert_eq!(target.missed(1..7), 0, "byte {at}");
    }
}

#[test]
fn deferred_rows_are_searched_and_throttle_no_writes() {
    let mut shard = Shard::new(Metric::Cosine, Vec::new());
    shard.memory.defer_index(true);
    shard.put(0, &embeddings(1, 50));
    assert!(!shard.memory.maintain());
    let throttling = shard.indexer.counts.backlog.load(Ordering::Relaxed);
    assert_eq!((throttling, shard.indexer.backlog(), shard.missed(0..50)), (0, 50, 0));
    shard.memory.defer_index(false);
    shard.index();
}

#[test]
fn recall_holds_after_three_splits() {
    let mut vectors = embeddings(1, 6_050);
    let queries = vectors.split_off(6_000);
    let mut shard = Shard::new(Metric::Cosine, vectors);
    shard.index();
    for depth in 0..3 {
        let half = shard.part(|n| (n >> depth) & 1 == 0);
        half.memory.inherit_index(&shard.memory);
        half.index();
        assert_eq!((half.inserted(), half.nodes()), (0, half.points.len()));
        shard = half.restart();
    }
    let fresh = shard.part(|_| true);
    fresh.index();
    let (derived, built) = (shard.recall(&queries, 30), fresh.recall(&queries, 30));
    assert!(derived >= built - 0.01, "{derived} against {built}");
    assert_eq!(shard.missed(shard.points.keys().copied()), 0);
}

#[test]
fn half_follows_writes_while_it_derives_its_index() {
    let parent = Shard::new(Metric::Euclidean, embeddings(1, 2_400));
    parent.index();
    let mut half = parent.part(|n| n < 1_200);
    half.memory.inherit_index(&parent.memory);
    drop(parent);
    let before = half.memory.backlog();
    half.put(0, &embeddings(2, 10));
    assert!(half.memory.maintain() && half.memory.read().unlinked_graph().is_some());
    assert!((1_200..before).contains(&half.memory.backlog()));
    half.put(10, &embeddings(3, 10));
    half.delete(20..30);
    assert_eq!((half.memory.export_index(), half.missed((0..20).chain(30..40))), (None, 0));
    half.index();
    assert_eq!((half.inserted(), half.memory.backlog(), half.missed((0..20).chain(30..300))), (20, 0, 0));
}
