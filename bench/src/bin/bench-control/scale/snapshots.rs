//! Measures the cost of a snapshot, and compares write latency during snapshots with that between them.
//!
//! A snapshot counts as in progress while its temporary file exists. All three control nodes take theirs at the same log index,
//! so on one machine they compete for CPU. A write counts as overlapping if any of the three snapshots was in progress between
//! its request and its response.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use reqwest::Method;
use ruvector_cluster_bench::figures::percentile;
use ruvector_cluster_local::processes::Processes;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::CLIENTS;
use crate::client::Client;
use crate::clusters::Cluster;

/// The minimum number of snapshots to wait for on the leader.
const MIN_SNAPSHOTS: usize = 2;
/// How long writes must then run without a snapshot, as the baseline.
const QUIET_PERIOD: Duration = Duration::from_secs(1);
/// Stop after this many snapshots even without such a period. Under full write load, the snapshots of a large state run back
/// to back.
const MAX_SNAPSHOTS: usize = 4;
/// The time limit of the whole measurement.
const TIMEOUT: Duration = Duration::from_secs(600);
/// How often the data directories are checked for a snapshot in progress.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The cost of snapshots, and their effect on writes.
pub(super) struct SnapshotCost {
    /// The duration of each of the leader's snapshots.
    pub(super) took: Vec<Duration>,
    pub(super) bytes: u64,
    /// The p99 latency of the writes that overlapped no snapshot.
    pub(super) p99_without: Duration,
    /// The p99 latency of the writes that overlapped a snapshot.
    pub(super) p99_during: Duration,
    /// The number of writes that overlapped a snapshot.
    pub(super) writes_during: usize,
    /// The number of failed writes.
    pub(super) errors: u64,
}

/// The start and end of a write or a snapshot.
type Span = (Instant, Instant);

/// The counters that the tasks watching for snapshots share.
#[derive(Default)]
struct Progress {
    /// The number of snapshots that the leader has completed.
    completed: AtomicUsize,
    /// The number of control nodes with a snapshot in progress.
    in_progress: AtomicUsize,
}

/// Writes continuously until the leader has taken enough snapshots, and a quiet period has followed.
pub(super) async fn measure(
    client: &Client,
    processes: &Processes,
    control: &Cluster,
    nodes: usize,
) -> Result<SnapshotCost> {
    let is_over = Arc::new(AtomicBool::new(false));
    let progress = Arc::<Progress>::default();
    let watches: Vec<_> = control
        .names
        .iter()
        .enumerate()
        .map(|(n, name)| {
            tokio::spawn(watch(processes.folder(name).into(), n == 0, is_over.clone(), progress.clone()))
        })
        .collect();
    let next = Arc::new(AtomicUsize::new(0));
    let writers: Vec<JoinHandle<(Vec<Span>, u64)>> = (0..CLIENTS)
        .map(|_| {
            tokio::spawn(write(client.clone(), control.urls[0].clone(), nodes, next.clone(), is_over.clone()))
        })
        .collect();
    let began = Instant::now();
    let mut quiet_since = began;
    let is_enough = |quiet: Duration| match progress.completed.load(Ordering::Relaxed) {
        0..MIN_SNAPSHOTS => false,
        MIN_SNAPSHOTS..MAX_SNAPSHOTS => quiet >= QUIET_PERIOD,
        MAX_SNAPSHOTS.. => true,
    };
    while began.elapsed() < TIMEOUT && !is_enough(quiet_since.elapsed()) {
        tokio::time::sleep(Duration::from_millis(50)).await;
        if progress.in_progress.load(Ordering::Relaxed) > 0 {
            quiet_since = Instant::now();
        }
    }
    is_over.store(true, Ordering::Relaxed);
    let (mut writes, mut errors) = (Vec::new(), 0);
    for writer in writers {
        let (done, failed) = writer.await?;
        writes.extend(done);
        errors += failed;
    }
    let mut snapshots = Vec::new();
    for watch in watches {
        snapshots.push(watch.await??);
    }
    let Some(newest) = newest(Path::new(&processes.folder(&control.names[0])))? else {
        bail!("the leader took no snapshot within {} s", TIMEOUT.as_secs());
    };
    let any: Vec<Span> = snapshots.iter().flatten().copied().collect();
    let (during, without): (Vec<Span>, Vec<Span>) =
        writes.into_iter().partition(|write| any.iter().any(|span| write.0 <= span.1 && span.0 <= write.1));
    ensure!(!during.is_empty(), "no write overlapped a snapshot, so there is no latency to compare");
    ensure!(
        !without.is_empty(),
        "every write overlapped a snapshot, so there is no baseline to compare with"
    );
    let p99 =
        |writes: &[Span]| percentile(&writes.iter().map(|(from, to)| *to - *from).collect::<Vec<_>>(), 99);
    Ok(SnapshotCost {
        took: snapshots[0].iter().map(|(from, to)| *to - *from).collect(),
        bytes: fs::metadata(newest)?.len(),
        p99_without: p99(&without),
        p99_during: p99(&during),
        writes_during: during.len(),
        errors,
    })
}

/// Runs one writing client. Returns the spans of its successful writes, and the number of failed ones.
async fn write(
    client: Client,
    url: String,
    nodes: usize,
    next: Arc<AtomicUsize>,
    is_over: Arc<AtomicBool>,
) -> (Vec<Span>, u64) {
    let (mut done, mut errors) = (Vec::new(), 0);
    while !is_over.load(Ordering::Relaxed) {
        let n = next.fetch_add(1, Ordering::Relaxed);
        let body = serde_json::json!({"labels": {"version": (20_000_000 + n).to_string()}});
        let began = Instant::now();
        match client.call(Method::PATCH, &format!("{url}/v1/nodes/d{}", n % nodes), Some(&body)).await {
            Ok(_) => done.push((began, Instant::now())),
            Err(_) => errors += 1,
        }
    }
    (done, errors)
}

/// Polls a control node's data directory, and returns the spans of its snapshots.
async fn watch(
    folder: PathBuf,
    is_leader: bool,
    is_over: Arc<AtomicBool>,
    progress: Arc<Progress>,
) -> Result<Vec<Span>> {
    let (mut spans, mut since) = (Vec::new(), None);
    while !is_over.load(Ordering::Relaxed) {
        let is_in_progress = names(&folder)?.iter().any(|name| name.ends_with(".tmp"));
        match since {
            None if is_in_progress => {
                since = Some(Instant::now());
                progress.in_progress.fetch_add(1, Ordering::Relaxed);
            }
            Some(from) if !is_in_progress => {
                spans.push((from, Instant::now()));
                since = None;
                progress.in_progress.fetch_sub(1, Ordering::Relaxed);
                progress.completed.fetch_add(usize::from(is_leader), Ordering::Relaxed);
            }
            _ => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    spans.extend(since.map(|from| (from, Instant::now())));
    Ok(spans)
}

fn names(folder: &Path) -> Result<Vec<String>> {
    let entries = fs::read_dir(folder)?.filter_map(Result::ok);
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    Ok(names.filter(|name| name.starts_with("snapshot-")).collect())
}

/// Returns the newest complete snapshot in a directory.
pub(super) fn newest(folder: &Path) -> Result<Option<PathBuf>> {
    let complete = names(folder)?.into_iter().filter(|name| name.ends_with(".snap"));
    Ok(complete.max().map(|name| folder.join(name)))
}
