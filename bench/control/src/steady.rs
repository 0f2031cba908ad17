//! Runs full load for minutes, to check that a busy leader keeps its leadership.

use std::time::Duration;

use anyhow::{Result, ensure};
use ruvector_cluster_local::processes::Processes;
use tokio::time::Instant;

use crate::client::Client;
use crate::figures::{ms, table, whole};
use crate::load;
use crate::peers::{self, DATA_NODES};
use crate::writes;

const CLIENTS: usize = 256;

/// Measures and prints.
///
/// # Errors
/// When there was an election, or a request failed.
pub(crate) async fn run(minutes: u64, all: &mut Processes) -> Result<()> {
    let client = Client::new()?;
    let ours = peers::start_ours(&client, all).await?;
    peers::register(&client, &ours, DATA_NODES).await?;
    let before = peers::term(&client, &ours).await?;
    let began = Instant::now();
    let time = Duration::from_secs(60 * minutes);
    let measured = load::run(&ours.urls[0], writes::of_labels(DATA_NODES), CLIENTS, time).await?;
    let after = peers::term(&client, &ours).await?;
    let row = vec![
        format!("{:.0} s", began.elapsed().as_secs_f64()),
        whole(measured.per_s()),
        ms(measured.p50),
        ms(measured.p99),
        measured.errors.to_string(),
        (after - before).to_string(),
    ];
    let head = ["time", "writes/s", "p50", "p99", "failed", "elections"];
    table(&format!("Writes without a pause at {CLIENTS} clients"), &head, &[row]);
    ensure!(after == before, "{} elections, with nobody dead", after - before);
    ensure!(measured.errors == 0, "{} requests failed", measured.errors);
    Ok(())
}
