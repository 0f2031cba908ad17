//! Measures the cost of security: writes, reads and failover, alternating between an open cluster, one on the built-in CA, and one
//! on the certificates of an external CA. Both CAs use P-256 keys.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use ruvector_cluster_bench::figures::{median, rounded, table};
use ruvector_cluster_local::pki::{self, Pki, Request};
use ruvector_cluster_local::process::binary;
use ruvector_cluster_local::processes::{CONTROL_NODES, Processes};
use ruvector_cluster_security::{Access, SecurityDir, now_ms};

use crate::client::{Client, until};
use crate::clusters::{self, DATA_NODES, SHARDS};
use crate::load::{self, Clients, Requests};
use crate::{Common, failover, reads, writes};

/// How many times the leader is killed in each round.
const KILLS: usize = 4;

/// The domain of the cluster with an external CA.
const TRUST: &str = "vec.acme.test";

/// Where a cluster's certificates come from.
#[derive(Clone, Copy)]
enum Source {
    Open,
    BuiltIn,
    External,
}

/// An even number of rounds puts the first and the last in the same positions, so the two CAs are compared fairly.
const SOURCES: [Source; 3] = [Source::BuiltIn, Source::Open, Source::External];

/// A load's title, its requests, and its number of clients.
type Load = (&'static str, fn() -> Requests, usize);

const LOADS: [Load; 4] = [
    ("writes/s, 1 client", || writes::label_updates(DATA_NODES), 1),
    ("writes/s, 64 clients", || writes::label_updates(DATA_NODES), 64),
    ("linearizable reads/s, 64 clients", || reads::shard_reads(false), 64),
    ("stale reads/s, 64 clients", || reads::shard_reads(true), 64),
];

/// The results of one kind of cluster, over all rounds.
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
    let pki = Pki::new(&common.dirs.work_dir.join("company"), TRUST);
    let mut figures: [Figures; SOURCES.len()] = Default::default();
    for round in 0..common.rounds {
        for which in clusters::alternating_order(round, SOURCES.len()) {
            // Deletes the previous cluster's data.
            processes.reset()?;
            let access = match SOURCES[which] {
                Source::Open => {
                    start(processes, None)?;
                    None
                }
                Source::BuiltIn => {
                    start(processes, Some(&sec))?;
                    Some(Access::read_file(&sec.join("admin.json"))?)
                }
                Source::External => Some(start_external(common, processes, &pki).await?),
            };
            measure(common, processes, access.as_ref(), &mut figures[which]).await?;
        }
        eprintln!("round {} of {} done", round + 1, common.rounds);
    }
    print(&figures);
    Ok(())
}

fn print(figures: &[Figures; SOURCES.len()]) {
    let row = |title: &str, value: &dyn Fn(&Figures) -> f64| {
        let [built_in, open, external] = figures.each_ref().map(value);
        let ratios = [built_in / open, external / built_in].map(|ratio| format!("{ratio:.2}"));
        let values = [open, built_in, external].map(rounded);
        [title.to_owned()].into_iter().chain(values).chain(ratios).collect::<Vec<String>>()
    };
    let mut rows: Vec<_> = (0..LOADS.len()).map(|n| row(LOADS[n].0, &|of| median(&of.per_s[n]))).collect();
    rows.push(row("median failover time, ms", &|of| median(&of.failover_ms)));
    rows.push(row("max failover time, ms", &|of| of.failover_ms.iter().copied().fold(0.0, f64::max)));
    table(
        &format!("Cost of TLS and tokens: three control nodes, {SHARDS} shards"),
        &["", "open", "built-in CA", "external CA", "built-in / open", "external / built-in"],
        &rows,
    );
}

/// Starts the control nodes, with the folder of `security init` if there is one.
fn start(processes: &mut Processes, security: Option<&Path>) -> Result<()> {
    processes.set_security(security.map(Path::to_owned));
    processes.set_control_args(clusters::control_args_for(SHARDS));
    (1..=CONTROL_NODES).try_for_each(|n| processes.start_control(n))
}

/// Starts the control nodes with certificates of `pki`, and creates the first token.
async fn start_external(common: &Common, processes: &mut Processes, pki: &Pki) -> Result<Access> {
    let files_of = |n: u16| common.dirs.work_dir.join(format!("tls/n{n}"));
    processes.set_security(None);
    for n in 1..=CONTROL_NODES {
        pki.issue(&Request::node("control", &format!("n{n}"), TRUST), &files_of(n));
        processes
            .set_control_args([clusters::control_args_for(SHARDS), pki::flags(TRUST, &files_of(n))].concat());
        processes.start_control(n)?;
    }
    let ready = format!("http://{}/readyz", processes.control_addr(1));
    let client = Client::new()?;
    until("a ready control node", async || client.text(&ready).await).await?;

    let mut command = Command::new(binary(&common.dirs.bin_dir, "ruvector-cluster")?);
    command.env_clear().args(["tokens", "create", "admin", "--role", "admin"]);
    command.args(["--url", &processes.coordinators().join(",")]).args(pki::flags(TRUST, &files_of(1)));
    let created = until("the first token", async || {
        let output = command.output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(output.stdout)
    });
    let file = common.dirs.work_dir.join("tls/admin.json");
    std::fs::write(&file, created.await?)?;
    Ok(Access::read_file(&file)?)
}

async fn measure(
    common: &Common,
    processes: &mut Processes,
    access: Option<&Access>,
    into: &mut Figures,
) -> Result<()> {
    let client = Client::with(access)?;
    let mut cluster = clusters::find_control_leader(&client, processes).await?;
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
