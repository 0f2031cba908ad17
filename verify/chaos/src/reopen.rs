//! Repeatedly kills one control node under write load and restarts it on the same directory. A third of the kills hit it during
//! startup.

use std::time::Duration;

use anyhow::Result;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::config::RunConfig;
use crate::faults::Faults;
use crate::rounds::Rounds;
use crate::summary::Summary;
use ruvector_cluster_witness::recorder::Recorder;
use ruvector_cluster_witness::trace::Trace;
use ruvector_cluster_witness::{HistoryRecorder, SharedRng};

/// The node that is restarted.
const NODE: usize = 0;
/// Within this time, a restarted node must have every write that was acknowledged before.
const RESTART_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Runs `cycles` restarts. In a single-node cluster, this directory has the only copy of the acknowledged writes.
///
/// # Errors
/// If the cluster does not come up, or a process can't be started.
pub(crate) async fn run(config: &RunConfig, cycles: u64) -> Result<Summary> {
    let recorder = Recorder::new(Trace::to(&config.work.join("trace.log"))?);
    let rng = SharedRng::new(config.seed);
    let mut cluster = Cluster::prepare(config.clone(), 0, recorder.clone()).await?;
    println!("seed {}, files in {}", config.seed, config.work.display());
    cluster.heal()?;
    cluster.wait_until_serving().await;
    let mut rounds = Rounds::start(&cluster, config.clients, rng.fork()).await?;
    rounds.begin_round()?;
    recorder.fault_started();
    let (mut faults, started) = (Faults::new(rng.fork()), Instant::now());
    for cycle in 0..cycles {
        let acknowledged = recorder.acknowledged();
        cluster.kill(NODE);
        cluster.start(NODE)?;
        faults.reopened += 1;
        if cycle % 3 == 2 {
            faults.sleep_into_startup().await;
            faults.killed_opening += u64::from(!cluster.has_opened(NODE));
        } else {
            wait_for_revision(&cluster, acknowledged).await;
            rng.wait_ms(0, 100).await;
        }
        if recorder.has_violation() {
            break;
        }
    }
    let took = started.elapsed();
    cluster.heal()?;
    let mut found = recorder.snapshot().violations;
    if cluster.wait_until_serving().await {
        found = rounds.end_round(&mut cluster).await?;
    }
    let mut summary = Summary::of(recorder.snapshot(), &faults, &rounds.stats, found, Vec::new(), took);
    summary.cycles = Some(faults.reopened);
    Ok(summary)
}

async fn wait_for_revision(cluster: &Cluster, acknowledged: u64) {
    let started = Instant::now();
    loop {
        let seen = match cluster.view(NODE).await {
            Ok(view) if view.revision.0 >= acknowledged => return,
            Ok(view) => format!("at revision {}, but {acknowledged} was acknowledged", view.revision),
            Err(error) => error,
        };
        if started.elapsed() > RESTART_TIMEOUT {
            let detail = format!("{RESTART_TIMEOUT:?} after its start: {seen}");
            cluster.recorder.violation("a restarted node has every acknowledged write", detail);
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
