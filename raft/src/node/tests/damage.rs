//! Random corruption of a stopped node's files. The node must either refuse to start, naming the file and a remedy, or recover
//! and rejoin the other two. It must never diverge or panic.
//!
//! `RUVECTOR_DAMAGE_CASES` and `RUVECTOR_DAMAGE_SEED` override the default cases.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ruvector_cluster_effort::quick_or_full;
use ruvector_cluster_storage::RowsIter;
use ruvector_cluster_storage::{Rows, RowsBatch, RowsError, RowsImage, Storage};
use tokio::time::Instant;

use super::*;
use crate::config::Compaction;

const CASES: u64 = quick_or_full(80, 520);
/// The minimum number of cases with each outcome for the run to be meaningful.
const MIN_REFUSED: u64 = quick_or_full(15, 100);
const MIN_REJOINED: u64 = quick_or_full(12, 80);
/// The node that is damaged.
const VICTIM: usize = 2;

static PANICS: AtomicU64 = AtomicU64::new(0);

/// Counts panics, also sled's, since any panic ends a release build.
fn count_panics() {
    let before = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        // Skip test threads, which are named after their test. Such a panic already fails that test.
        let worker = std::thread::current().name().is_none_or(|name| name.starts_with("tokio"));
        if worker {
            PANICS.fetch_add(1, Ordering::SeqCst);
        }
        before(info);
    }));
}

fn files_under(dir: &Path, found: &mut Vec<PathBuf>) {
    let mut entries: Vec<PathBuf> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    entries.sort();
    for path in entries {
        if path.is_dir() {
            files_under(&path, found);
        } else {
            found.push(path);
        }
    }
}

fn copy(from: &Path, to: &Path) {
    let mut files = Vec::new();
    files_under(from, &mut files);
    for file in files {
        let target = to.join(file.strip_prefix(from).unwrap());
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        fs::copy(&file, target).unwrap();
    }
}

fn named<'a>(files: &'a [PathBuf], dir: &Path, start: &str) -> Vec<&'a PathBuf> {
    let is = |path: &&PathBuf| {
        path.parent() == Some(dir) && path.file_name().unwrap().to_string_lossy().starts_with(start)
    };
    files.iter().filter(is).collect()
}

fn change(file: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(file).unwrap();
    change(&mut bytes);
    fs::write(file, bytes).unwrap();
}

/// Returns the offsets of the frames in a segment.
fn frames(bytes: &[u8]) -> Vec<usize> {
    let mut at = 32;
    let mut found = Vec::new();
    while bytes.get(at..at + 4) == Some(b"RVWF".as_slice()) {
        found.push(at);
        at += 24 + u32::from_le_bytes(bytes[at + 4..at + 8].try_into().unwrap()) as usize;
    }
    found
}

/// Truncates the log at a frame boundary and deletes the later segments. Sometimes keeps the preallocated one.
fn shorten_log(dir: &Path, files: &[PathBuf], random: &mut StdRng) -> String {
    let segments = named(files, dir, "wal-");
    let used: Vec<_> = segments.iter().filter(|file| !frames(&fs::read(file).unwrap()).is_empty()).collect();
    let chosen = random.random_range(0..used.len());
    let keep_unused = random.random_range(0..4) == 0;
    let behind = |file: &&&PathBuf| file.as_path() > used[chosen].as_path();
    for later in segments.iter().filter(behind) {
        if !keep_unused || used.contains(&later) {
            fs::remove_file(later).unwrap();
        }
    }
    let mut cut = 0;
    change(used[chosen], |bytes| {
        let frames = frames(bytes);
        cut = frames[random.random_range(0..frames.len())];
        bytes[cut..].fill(0);
    });
    format!(
        "{} shortened to {cut} bytes, {} later ones gone",
        used[chosen].display(),
        used.len() - chosen - 1
    )
}

/// Removes the evidence of a truncated log: the end mark, the rows, or both.
fn remove_evidence(dir: &Path, files: &[PathBuf], random: &mut StdRng) -> String {
    let (marks, rows) = [(true, false), (false, true), (true, true)][random.random_range(0..3)];
    if marks {
        named(files, dir, "log-end").into_iter().for_each(|mark| fs::remove_file(mark).unwrap());
    }
    if rows {
        fs::remove_dir_all(dir.join("rows")).unwrap();
    }
    format!("without mark: {marks}, without rows: {rows}")
}

fn damage_one_file(file: &Path, random: &mut StdRng) -> String {
    let len = fs::metadata(file).unwrap().len() as usize;
    let name = file.display();
    let (from, size) = match len {
        0 => return format!("{name} is empty, nothing done"),
        len => (random.random_range(0..len), random.random_range(1..=len.min(2_000))),
    };
    let to = (from + size).min(len);
    match random.random_range(0..6) {
        0 | 1 => {
            let bit = random.random_range(0..8);
            // Prefer bytes that were written, since most of a segment is unused preallocated space.
            let mut at = from;
            change(file, |bytes| {
                let written: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
                if !written.is_empty() && random.random_range(0..5) > 0 {
                    at = written[random.random_range(0..written.len())];
                }
                bytes[at] ^= 1 << bit;
            });
            format!("bit {bit} of byte {at} of {name} flipped")
        }
        2 => {
            change(file, |bytes| bytes[from..to].fill(0));
            format!("bytes {from}..{to} of {name} zeroed")
        }
        3 => {
            change(file, |bytes| bytes.truncate(from));
            format!("{name} cut to {from} bytes")
        }
        4 => {
            let onto = random.random_range(0..len);
            change(file, |bytes| {
                let block = bytes[from..to].to_vec();
                let end = (onto + block.len()).min(len);
                bytes[onto..end].copy_from_slice(&block[..end - onto]);
            });
            format!("bytes {from}..{to} of {name} copied to {onto}")
        }
        _ => {
            fs::remove_file(file).unwrap();
            format!("{name} deleted")
        }
    }
}

/// Damages the directory for one case. Returns a description.
fn damage(dir: &Path, random: &mut StdRng) -> String {
    let mut files = Vec::new();
    files_under(dir, &mut files);
    match random.random_range(0..20) {
        0..=2 => shorten_log(dir, &files, random),
        3..=5 => {
            let cut = shorten_log(dir, &files, random);
            files.clear();
            files_under(dir, &mut files);
            format!("{cut}; {}", remove_evidence(dir, &files, random))
        }
        6 => {
            let segments = named(&files, dir, "wal-");
            let (one, other) =
                (random.random_range(0..segments.len()), random.random_range(0..segments.len()));
            let (first, second) = (fs::read(segments[one]).unwrap(), fs::read(segments[other]).unwrap());
            fs::write(segments[one], second).unwrap();
            fs::write(segments[other], first).unwrap();
            format!("segments {one} and {other} swapped")
        }
        7 => {
            let slot = ["vote-", "identity-", "promise-", "log-end-"][random.random_range(0..4)];
            let copies = named(&files, dir, slot);
            copies.iter().map(|slot_file| damage_one_file(slot_file, random)).collect::<Vec<_>>().join("; ")
        }
        8 => {
            let kind = ["snapshot-", "vote-", "wal-"][random.random_range(0..3)];
            named(&files, dir, kind).into_iter().for_each(|file| fs::remove_file(file).unwrap());
            format!("all {kind} files deleted")
        }
        9 => {
            let snapshots = named(&files, dir, "snapshot-");
            damage_one_file(snapshots[random.random_range(0..snapshots.len())], random)
        }
        10..=13 => {
            let logs = named(&files, dir, "wal-");
            damage_one_file(logs[random.random_range(0..logs.len())], random)
        }
        14 => {
            let first = damage_one_file(&files[random.random_range(0..files.len())], random);
            files.clear();
            files_under(dir, &mut files);
            format!("{first}; {}", damage_one_file(&files[random.random_range(0..files.len())], random))
        }
        _ => damage_one_file(&files[random.random_range(0..files.len())], random),
    }
}

/// Formats an error with its causes.
fn with_causes(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}

/// Returns a cluster whose victim is stopped and slightly behind. The victim has several segments, snapshots and a vote.
async fn stopped(base: &Path) -> Cluster {
    let mut cluster = Cluster::in_memory(3);
    cluster.adjust =
        |_, config| config.compaction = Compaction { snapshot_every_entries: 150, keep_entries: 120 };
    cluster.segment_bytes = 16 << 10;
    cluster.real.insert(VICTIM, base.to_path_buf());
    cluster.start_all(&[0, 1, 2]).await;
    for n in 0..420 {
        cluster.put(&format!("k{}", n % 40), &format!("{n} {}", "x".repeat(n % 200))).await;
    }
    cluster.converge("k19", &format!("419 {}", "x".repeat(19))).await;
    if cluster.leader().await == VICTIM {
        cluster.node(VICTIM).transfer(None).await.unwrap();
        eventually("another one leads", async || cluster.leader().await != VICTIM).await;
    }
    cluster.stop(VICTIM).await;
    for n in 0..20 {
        cluster.put(&format!("later{n}"), "1").await;
    }
    cluster
}

/// Transfers leadership between the other two nodes. An openraft leader remembers a follower's progress, which each case rolls
/// back.
async fn reset_replication_progress(cluster: &Cluster) {
    let leader = cluster.leader().await;
    let to = cluster.node(1 - leader).raft_id();
    cluster.node(leader).transfer(Some(to)).await.unwrap();
}

enum End {
    Refused(String),
    Rejoined,
}

async fn one_case(cluster: &mut Cluster, dir: &Path) -> End {
    cluster.real.insert(VICTIM, dir.to_path_buf());
    let storage = match cluster.open(VICTIM).await {
        Ok(storage) => storage,
        Err(error) => return End::Refused(with_causes(&error)),
    };
    reset_replication_progress(cluster).await;
    if let Err(error) = cluster.start_on(VICTIM, storage).await {
        return End::Refused(with_causes(&error));
    }
    let begun = Instant::now();
    loop {
        let states = [0, 1, VICTIM].map(|at| cluster.members[&at].view.state());
        let [_, _, victim] = &states;
        for other in &states[..2] {
            let same = other.applied != victim.applied || other == victim;
            assert!(same, "another state at entry {}: {:?}", victim.applied, cluster.describe());
        }
        if states.windows(2).all(|pair| pair[0] == pair[1]) {
            break;
        }
        assert!(begun.elapsed() < cluster::TIMEOUT, "it never caught up: {:?}", cluster.describe());
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    cluster.members.get_mut(&VICTIM).unwrap().node.take().unwrap().abort();
    End::Rejoined
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_damage_is_refused_or_repaired_and_never_changes_the_state() {
    count_panics();
    let setting = |name: &str| std::env::var(name).ok().and_then(|text| text.parse().ok());
    let cases = setting("RUVECTOR_DAMAGE_CASES").unwrap_or(CASES);
    let first_seed = setting("RUVECTOR_DAMAGE_SEED").unwrap_or(1);
    let folder = tempfile::tempdir().unwrap();
    let base = folder.path().join("base");
    let mut cluster = stopped(&base).await;
    // The stopped node releases its files only after a delay.
    let mut refusals: BTreeMap<String, u64> = BTreeMap::new();
    let (mut refused, mut rejoined) = (0, 0);
    for seed in first_seed..first_seed + cases {
        let dir = folder.path().join(format!("case-{seed}"));
        copy(&base, &dir);
        let what = damage(&dir, &mut StdRng::seed_from_u64(seed));
        let ended = tokio::time::timeout(cluster::TIMEOUT * 2, one_case(&mut cluster, &dir)).await;
        match ended.unwrap_or_else(|_| panic!("seed {seed}: {what}: it hangs")) {
            End::Refused(why) => {
                refused += 1;
                assert!(
                    why.contains(dir.to_str().unwrap()) && why.contains("; "),
                    "seed {seed}: {what}: refused without the file or what to do: {why}"
                );
                let kind = why.replace(|c: char| c.is_ascii_digit(), "").replace(dir.to_str().unwrap(), "");
                *refusals.entry(kind.chars().take(90).collect()).or_default() += 1;
            }
            End::Rejoined => rejoined += 1,
        }
        assert_eq!(PANICS.load(Ordering::SeqCst), 0, "seed {seed}: {what}: something panicked");
        fs::remove_dir_all(&dir).ok();
    }
    println!(
        "{cases} cases from seed {first_seed}: {refused} refused, {rejoined} rejoined with the equal state"
    );
    refusals.iter().for_each(|(kind, count)| println!("{count:5} {kind}"));
    if cases >= CASES {
        assert!(refused >= MIN_REFUSED && rejoined >= MIN_REJOINED, "{refused} refused, {rejoined} rejoined");
    }
}

#[tokio::test(start_paused = true)]
async fn leader_replaces_damaged_snapshot_that_a_follower_needs() {
    let mut cluster = Cluster::in_memory(3);
    cluster.adjust =
        |_, config| config.compaction = Compaction { snapshot_every_entries: 30, keep_entries: 1 };
    cluster.start_all(&[0, 1, 2]).await;
    cluster.put("k", "first").await;
    cluster.converge("k", "first").await;
    cluster.stop(VICTIM).await;
    for n in 0..40 {
        cluster.put("k", &n.to_string()).await;
    }
    for (at, node) in cluster.running() {
        eventually("the log is purged", async || node.core.wal.purged().is_some()).await;
        let snapshot = node.core.snapshots.latest().unwrap();
        cluster.members[&at].disk.damage(snapshot.path().trim_start_matches("sim/"), 30, b"??");
    }
    cluster.start(VICTIM).await;
    cluster.converge("k", "39").await;
}

/// Rows whose files were damaged after they were opened.
struct BrokenRows;

#[async_trait::async_trait]
impl Rows for BrokenRows {
    async fn load(&self) -> Result<Option<RowsImage>, RowsError> {
        Ok(None)
    }
    async fn write(&self, _: RowsBatch) -> Result<(), RowsError> {
        self.invalidate().await
    }
    async fn invalidate(&self) -> Result<(), RowsError> {
        Err(RowsError::Failed { dir: "rows".to_owned(), source: "corrupt".into() })
    }
    async fn replace_all(&self, _: RowsIter, _: u64, _: bytes::Bytes) -> Result<(), RowsError> {
        self.invalidate().await
    }
}

#[tokio::test(start_paused = true)]
async fn node_keeps_running_with_damaged_rows() {
    let mut cluster = Cluster::in_memory(1);
    let storage = Storage { rows: std::sync::Arc::new(BrokenRows), ..cluster.open(0).await.unwrap() };
    cluster.start_on(0, storage).await.unwrap();
    cluster.put("k", "1").await;
    tokio::select! {
        () = cluster.node(0).core.rows_writer.flush() => {}
        error = cluster.node(0).fatal() => panic!("{error}"),
    }
    cluster.put("k", "2").await;
    cluster.converge("k", "2").await;
}
