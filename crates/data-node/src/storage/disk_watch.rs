//! Measures how long the data directory's disk takes. `agent/stall.rs` decides what that means.
//!
//! There are two sources. The file interface knows which calls are running. And a *probe* writes, syncs and reads one page each
//! second. So an idle node notices a hang too, as does one whose database makes its own calls.

use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::node_store::NodeCopies;
use crate::agent::LeaseWatch;
use crate::agent::stall::Sample;
use crate::disk::{File, Mode};
use crate::store::ShardStore;

const PROBE_FILE: &str = "probe";
const PROBE_BYTES: usize = 4_096;
/// The pause after a fast probe. After a slow one, the next starts at once, so that the end of a hiccup is seen.
const PROBE_PAUSE: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(100);
/// A tick that is later than this means that the process was paused or starved. The disk is not blamed for that time.
const MAX_TICK: Duration = Duration::from_millis(250);

/// Feeds the node's `DiskHealth`. `is_alone` says whether the cluster has no other data node.
pub(crate) async fn run<S: ShardStore>(
    copies: Arc<NodeCopies<S>>,
    lease: LeaseWatch,
    is_alone: impl Fn() -> bool,
) -> Infallible {
    let probe_ms = AtomicU64::new(0);
    let sampling = async {
        loop {
            let begun = Instant::now();
            sleep(TICK).await;
            let elapsed_ms = millis(begun.elapsed().min(MAX_TICK));
            let (wait_ms, call) = copies
                .node_store()
                .dir
                .volume
                .advance(elapsed_ms)
                .map(|wait| (wait.ms, wait.call))
                .unwrap_or_default();
            let probe_ms = probe_ms.load(Ordering::Relaxed);
            if lease.disk().on_sample(Sample { elapsed_ms, wait_ms, call, probe_ms, is_alone: is_alone() }) {
                lease.renew_soon();
            }
        }
    };
    let probing = async {
        loop {
            let dir = copies.node_store().dir.path().to_owned();
            let took = spawn_blocking(move || probe(&dir)).await.unwrap_or_default();
            probe_ms.store(millis(took), Ordering::Relaxed);
            sleep(PROBE_PAUSE.saturating_sub(2 * took)).await;
        }
    };
    // Heartbeats report the free space, but must not call a file system that may hang.
    let measuring_space = async {
        loop {
            let (dir, stores) = (copies.node_store().dir.clone(), copies.stores());
            let measure = move || {
                dir.observe();
                stores.iter().for_each(|(_, store)| store.inner().observe_disk());
            };
            spawn_blocking(measure).await.ok();
            sleep(PROBE_PAUSE).await;
        }
    };
    tokio::select! {
        never = sampling => never,
        never = probing => never,
        never = measuring_space => never,
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns how long a probe has taken. An error is no stall, and the copies report their own.
fn probe(dir: &Path) -> Duration {
    let calls = || -> io::Result<()> {
        let (file, mut page) = (File::open(&dir.join(PROBE_FILE), Mode::Create)?, [0; PROBE_BYTES]);
        file.write_at(&page, 0)?;
        // No mutant: this sync is only timed, and the file has no data.
        file.sync_data()?;
        file.evict(0, 0);
        file.read_at(&mut page, 0)
    };
    let begun = Instant::now();
    calls().ok();
    begun.elapsed()
}
