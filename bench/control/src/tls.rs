//! Measures the cost of security: writes, reads and failover, alternating between a cluster without security and one with it.

use std::time::Duration;

use anyhow::{Result, ensure};
use ruvector_cluster_local::processes::Processes;
use ruvector_cluster_security::{Access, SecurityDir, now_ms};

use crate::client::Client;
use crate::figures::{median, table, whole};
use crate::load::{self, Requests};
use crate::peers::{self, DATA_NODES, SHARDS};
use crate::{Common, failover, reads, writes};

/// Leaders that are killed in each round.
const KILLS: usize = 4;

/// Title, requests and clients.
type Load = (&'static str, fn() -> Requests, usize);

const LOADS: [Load; 4] = [
    ("writes/s, 1 client", || writes::of_labels(DATA_NODES), 1),
    ("writes/s, 64 clients", || writes::of_labels(DATA_NODES), 64),
    ("linearizable reads/s, 64 clients", || reads::of_shards(false), 64),
    ("stale reads/s, 64 clients", || reads::of_shards(true), 64),
];

/// Of one kind of cluster, over all rounds.
#[derive(Default)]
struct Figures {
    per_s: [Vec<f64>; LOADS.len()],
    failover_ms: Vec<f64>,
}

/// Measures and prints.
///
/// # Errors
/// When a cluster fails, or answers an error.
pub(crate) async fn run(common: &Common, all: &mut Processes) -> Result<()> {
    let sec = common.work_dir.join("sec");
    SecurityDir::init(&sec, &all.coordinators(), now_ms())?;
    let access = Access::read_file(&sec.join("admin.json"))?;
    let mut figures: [Figures; 2] = Default::default();
    for round in 0..common.rounds {
        for which in peers::in_turn(round, figures.len()) {
            let access = (which == 1).then_some(&access);
            all.set_security(access.map(|_| sec.clone()));
            measure(common, all, access, &mut figures[which]).await?;
        }
        eprintln!("round {} of {} done", round + 1, common.rounds);
    }
    let [open, secure] = &figures;
    let row = |title: &str, open: f64, secure: f64| {
        vec![title.to_owned(), whole(open), whole(secure), format!("{:.2}", secure / open)]
    };
    let longest = |figures: &Figures| figures.failover_ms.iter().copied().fold(0.0, f64::max);
    let mut rows: Vec<_> =
        (0..LOADS.len()).map(|n| row(LOADS[n].0, median(&open.per_s[n]), median(&secure.per_s[n]))).collect();
    rows.push(row(
        "ms from a leader's kill to a write, median",
        median(&open.failover_ms),
        median(&secure.failover_ms),
    ));
    rows.push(row("the same, longest", longest(open), longest(secure)));
    table(&format!("Three control nodes, {SHARDS} shards"), &["", "open", "TLS and tokens", "ratio"], &rows);
    Ok(())
}

async fn measure(
    common: &Common,
    all: &mut Processes,
    access: Option<&Access>,
    into: &mut Figures,
) -> Result<()> {
    let client = Client::with(access)?;
    let mut peer = peers::start_ours(&client, all).await?;
    peers::register(&client, &peer, DATA_NODES).await?;
    reads::wait_for_shards(&client, &peer).await?;
    for ((title, requests, clients), per_s) in LOADS.iter().zip(&mut into.per_s) {
        tokio::time::sleep(peers::REST).await;
        let requests = requests().secured(access)?;
        let measured =
            load::run(&peer.urls[0], requests, *clients, Duration::from_secs(common.seconds)).await?;
        ensure!(measured.errors == 0, "{title}: {} requests failed", measured.errors);
        per_s.push(measured.per_s());
    }
    let killed = failover::kill_ours(&client, all, &mut peer, KILLS).await?;
    into.failover_ms.extend(killed.iter().map(|time| time.as_secs_f64() * 1e3));
    peer.end(all)
}
