//! Measures the cost of security: writes, reads and failover, alternating between a cluster without security and one with it.

use std::time::Duration;

use anyhow::{Result, ensure};
use ruvector_cluster_bench::figures::{median, rounded, table};
use ruvector_cluster_local::processes::Processes;
use ruvector_cluster_security::{Access, SecurityDir, now_ms};

use crate::client::Client;
use crate::clusters::{self, DATA_NODES, SHARDS};
use crate::load::{self, Clients, Requests};
use crate::{Common, failover, reads, writes};

/// How many times the leader is killed in each round.
const KILLS: usize = 4;

/// A load's title, its requests, and its number of clients.
type Load = (&'static str, fn() -> Requests, usize);

const LOADS: [Load; 4] = [
    ("writes/s, 1 client", || writes::label_updates(DATA_NODES), 1),
    ("writes/s, 64 clients", || writes::label_updates(DATA_NODES), 64),
    ("linearizable reads/s, 64 clients", || reads::shard_reads(false), 64),
    ("stale reads/s, 64 clients", || reads::shard_reads(true), 64),
];

/// The results of the open or the secure cluster, over all rounds.
#[derive(Default)]
struct Figures {
    per_s: [Vec<f64>; LOADS.len()],
    failover_ms: Vec<f64>,
}

/// Runs the benchmark and prints the results.
///
/// # Errors
/// If a cluster or a request fails.
pub(crate) async fn run(common: &Common, processes: &mut Processes) -> Result<()> {
    let sec = common.dirs.work_dir.join("sec");
    SecurityDir::init(&sec, &processes.coordinators(), now_ms())?;
    let access = Access::read_file(&sec.join("admin.json"))?;
    let mut figures: [Figures; 2] = Default::default();
    for round in 0..common.rounds {
        for which in clusters::alternating_order(round, figures.len()) {
            let access = (which == 1).then_some(&access);
            processes.set_security(access.map(|_| sec.clone()));
            measure(common, processes, access, &mut figures[which]).await?;
        }
        eprintln!("round {} of {} done", round + 1, common.rounds);
    }
    let [open, secure] = &figures;
    let row = |title: &str, open: f64, secure: f64| {
        vec![title.to_owned(), rounded(open), rounded(secure), format!("{:.2}", secure / open)]
    };
    let longest = |figures: &Figures| figures.failover_ms.iter().copied().fold(0.0, f64::max);
    let mut rows: Vec<_> =
        (0..LOADS.len()).map(|n| row(LOADS[n].0, median(&open.per_s[n]), median(&secure.per_s[n]))).collect();
    rows.push(row("median failover time, ms", median(&open.failover_ms), median(&secure.failover_ms)));
    rows.push(row("max failover time, ms", longest(open), longest(secure)));
    table(
        &format!("Cost of TLS and tokens: three control nodes, {SHARDS} shards"),
        &["", "open", "secure", "secure / open"],
        &rows,
    );
    Ok(())
}

async fn measure(
    common: &Common,
    processes: &mut Processes,
    access: Option<&Access>,
    into: &mut Figures,
) -> Result<()> {
    let client = Client::with(access)?;
    let mut cluster = clusters::start_control_cluster(&client, processes).await?;
    clusters::register(&client, &cluster, DATA_NODES).await?;
    clusters::wait_for_shards(&client, &cluster).await?;
    for ((title, requests, clients), per_s) in LOADS.iter().zip(&mut into.per_s) {
        tokio::time::sleep(clusters::PAUSE).await;
        let requests = requests().secured(access)?;
        let measured = load::run(
            &cluster.urls[0],
            requests,
            Clients::unshared(*clients),
            Duration::from_secs(common.seconds),
        )
        .await?;
        ensure!(measured.errors == 0, "{title}: failed requests: {}", measured.errors);
        per_s.push(measured.per_s());
    }
    let killed = failover::kill_control_leaders(&client, processes, &mut cluster, KILLS).await?;
    into.failover_ms.extend(killed.iter().map(|time| time.as_secs_f64() * 1e3));
    cluster.kill(processes)
}
