//! Runs full load for minutes, to check that a busy leader keeps its leadership.

use std::time::Duration;

use anyhow::{Result, ensure};
use ruvector_cluster_bench::figures::{ms, rounded, table};
use ruvector_cluster_local::processes::Processes;
use tokio::time::Instant;

use crate::client::Client;
use crate::clusters::{self, DATA_NODES};
use crate::load::{self, Clients};
use crate::writes;

const CLIENTS: usize = 256;

/// Runs the benchmark and prints the results.
///
/// # Errors
/// If there was an election, or a request failed.
pub(crate) async fn run(minutes: u64, processes: &mut Processes) -> Result<()> {
    let client = Client::new()?;
    let control = clusters::start_control_cluster(&client, processes).await?;
    clusters::register(&client, &control, DATA_NODES).await?;
    let before = clusters::term(&client, &control).await?;
    let began = Instant::now();
    let time = Duration::from_secs(60 * minutes);
    let measured =
        load::run(&control.urls[0], writes::label_updates(DATA_NODES), Clients::unshared(CLIENTS), time)
            .await?;
    let after = clusters::term(&client, &control).await?;
    let row = vec![
        format!("{:.0} s", began.elapsed().as_secs_f64()),
        rounded(measured.per_s()),
        ms(measured.p50),
        ms(measured.p99),
        measured.errors.to_string(),
        (after - before).to_string(),
    ];
    let head = ["duration", "writes/s", "p50", "p99", "failed", "elections"];
    table(&format!("Sustained writes from {CLIENTS} clients"), &head, &[row]);
    ensure!(
        after == before,
        "an election took place although no node failed: the term rose from {before} to {after}"
    );
    ensure!(measured.errors == 0, "failed requests: {}", measured.errors);
    Ok(())
}
