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
use ruvector_cluster_local::processes::Processes;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::CLIENTS;
use crate::client::Client;
use crate::figures::percentile;
use crate::peers::Peer;

/// Snapshots of the leader that are waited for.
const SNAPSHOTS: usize = 2;
/// And as long as this without one, to compare with.
const CALM: Duration = Duration::from_secs(1);
/// Unless so many were made: under full writes those of a large state follow each other without a pause.
const MOST_SNAPSHOTS: usize = 4;
/// How long all of that is waited for.
const PATIENCE: Duration = Duration::from_secs(600);
/// How often it is looked for one.
const LOOK_EVERY: Duration = Duration::from_millis(2);

/// What was measured.
pub(super) struct Beside {
    /// The leader's, from the first byte until it counts.
    pub(super) took: Vec<Duration>,
    pub(super) bytes: u64,
    /// Of writes while none was made.
    pub(super) p99_alone: Duration,
    /// Of writes while one was.
    pub(super) p99_beside: Duration,
    /// How many those were.
    pub(super) writes_beside: usize,
    /// Writes that were answered by no success.
    pub(super) errors: u64,
}

/// From when to when something was.
type Span = (Instant, Instant);

/// What is known of snapshots while they are watched.
#[derive(Default)]
struct Seen {
    /// Those that the leader has made.
    made: AtomicUsize,
    /// Control nodes that are making one.
    making: AtomicUsize,
}

/// Writes without a pause until the leader has made some snapshots, and none was made for a while.
pub(super) async fn measure(client: &Client, all: &Processes, ours: &Peer, nodes: usize) -> Result<Beside> {
    let is_over = Arc::new(AtomicBool::new(false));
    let seen = Arc::<Seen>::default();
    let watches: Vec<_> = ours
        .names
        .iter()
        .enumerate()
        .map(|(n, name)| tokio::spawn(watch(all.folder(name).into(), n == 0, is_over.clone(), seen.clone())))
        .collect();
    let next = Arc::new(AtomicUsize::new(0));
    let writers: Vec<JoinHandle<(Vec<Span>, u64)>> = (0..CLIENTS)
        .map(|_| {
            tokio::spawn(write(client.clone(), ours.urls[0].clone(), nodes, next.clone(), is_over.clone()))
        })
        .collect();
    let began = Instant::now();
    let mut calm_since = began;
    let is_enough = |calm: Duration| match seen.made.load(Ordering::Relaxed) {
        0..SNAPSHOTS => false,
        SNAPSHOTS..MOST_SNAPSHOTS => calm >= CALM,
        MOST_SNAPSHOTS.. => true,
    };
    while began.elapsed() < PATIENCE && !is_enough(calm_since.elapsed()) {
        tokio::time::sleep(Duration::from_millis(50)).await;
        if seen.making.load(Ordering::Relaxed) > 0 {
            calm_since = Instant::now();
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
    let Some(newest) = newest(Path::new(&all.folder(&ours.names[0])))? else {
        bail!("the leader made no snapshot within {} s", PATIENCE.as_secs());
    };
    let any: Vec<Span> = snapshots.iter().flatten().copied().collect();
    let (beside, alone): (Vec<Span>, Vec<Span>) =
        writes.into_iter().partition(|write| any.iter().any(|span| write.0 <= span.1 && span.0 <= write.1));
    ensure!(!beside.is_empty(), "no snapshot was seen");
    ensure!(!alone.is_empty(), "snapshots were made all the time");
    let p99 =
        |writes: &[Span]| percentile(&writes.iter().map(|(from, to)| *to - *from).collect::<Vec<_>>(), 99);
    Ok(Beside {
        took: snapshots[0].iter().map(|(from, to)| *to - *from).collect(),
        bytes: fs::metadata(newest)?.len(),
        p99_alone: p99(&alone),
        p99_beside: p99(&beside),
        writes_beside: beside.len(),
        errors,
    })
}

/// One connection's writes.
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
        match client.ask(Method::PATCH, &format!("{url}/v1/nodes/d{}", n % nodes), Some(&body)).await {
            Ok(_) => done.push((began, Instant::now())),
            Err(_) => errors += 1,
        }
    }
    (done, errors)
}

/// The snapshots that a control node makes in its folder.
async fn watch(folder: PathBuf, leads: bool, is_over: Arc<AtomicBool>, seen: Arc<Seen>) -> Result<Vec<Span>> {
    let (mut spans, mut since) = (Vec::new(), None);
    while !is_over.load(Ordering::Relaxed) {
        let is_made = names(&folder)?.iter().any(|name| name.ends_with(".tmp"));
        match since {
            None if is_made => {
                since = Some(Instant::now());
                seen.making.fetch_add(1, Ordering::Relaxed);
            }
            Some(from) if !is_made => {
                spans.push((from, Instant::now()));
                since = None;
                seen.making.fetch_sub(1, Ordering::Relaxed);
                seen.made.fetch_add(usize::from(leads), Ordering::Relaxed);
            }
            _ => {}
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    spans.extend(since.map(|from| (from, Instant::now())));
    Ok(spans)
}

fn names(folder: &Path) -> Result<Vec<String>> {
    let entries = fs::read_dir(folder)?.filter_map(Result::ok);
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    Ok(names.filter(|name| name.starts_with("snapshot-")).collect())
}

/// The newest whole snapshot in a folder.
pub(super) fn newest(folder: &Path) -> Result<Option<PathBuf>> {
    let whole = names(folder)?.into_iter().filter(|name| name.ends_with(".snap"));
    Ok(whole.max().map(|name| folder.join(name)))
}
