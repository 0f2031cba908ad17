//! Measures how long writes are unavailable after the leader is killed with SIGKILL, and during a leadership transfer.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use reqwest::Method;
use ruvector_cluster_bench::figures::{median, ms, percentile, print_ratio, table};
use ruvector_cluster_local::processes::{CONTROL_NODES, Processes};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::client::{Client, TIMEOUT, until};
use crate::clusters::{self, Cluster};

/// How many times the control nodes' leader is killed.
const KILLS: usize = 20;
/// How many times etcd's leader is killed with its default timeouts. Fewer samples suffice, because that failover is slow.
const ETCD_KILLS: usize = 7;
/// The control nodes' default timeouts, in milliseconds. etcd's own are 1,000 and 100.
const SAME_TIMEOUTS: [(&str, &str); 2] = [("--election-timeout", "150"), ("--heartbeat-interval", "30")];
const TRANSFERS: usize = 20;
/// The interval between write attempts at each surviving node.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(5);
/// The pause before each kill or transfer, so that leases and replication streams can settle.
const SETTLE: Duration = Duration::from_millis(1_500);

/// Runs the benchmark and prints the results.
///
/// # Errors
/// If a cluster fails to start, or does not accept writes again in time.
pub(crate) async fn run(others: &[PathBuf], processes: &mut Processes) -> Result<()> {
    let client = Client::new()?;
    let cluster = clusters::start_control_cluster(&client, processes).await?;
    let (killed, transferred) = measure_control(&client, processes, cluster).await?;
    let etcd = measure_etcd(&client, processes, &[], ETCD_KILLS).await?;
    let tuned = measure_etcd(&client, processes, &SAME_TIMEOUTS, KILLS).await?;
    let row = |what: &str, times: &[Duration]| {
        let seconds: Vec<f64> = times.iter().map(Duration::as_secs_f64).collect();
        let median_time = Duration::from_secs_f64(median(&seconds));
        vec![
            what.to_owned(),
            times.len().to_string(),
            ms(median_time),
            ms(percentile(times, 90)),
            ms(percentile(times, 100)),
        ]
    };
    let mut rows = vec![
        row("ruvector-cluster, leader killed", &killed),
        row("etcd with the same timeouts, leader killed", &tuned),
        row("etcd with its default timeouts, leader killed", &etcd),
        row("ruvector-cluster, leadership transferred", &transferred),
    ];
    let mut peers = vec![("etcd with the same timeouts".to_owned(), tuned), ("etcd".to_owned(), etcd)];
    for (build, program) in others.iter().enumerate() {
        let flags = clusters::control_args_for(clusters::SHARDS);
        let cluster = clusters::start_build(&client, processes, build, program, &flags).await?;
        let (killed, transferred) = measure_control(&client, processes, cluster).await?;
        let title = program.display().to_string();
        rows.push(row(&format!("{title}, leader killed"), &killed));
        rows.push(row(&format!("{title}, leadership transferred"), &transferred));
        peers.push((title, killed));
    }
    table("Time to the next acknowledged write", &["event", "runs", "median", "p90", "max"], &rows);
    let median_time =
        |times: &[Duration]| median(&times.iter().map(Duration::as_secs_f64).collect::<Vec<f64>>());
    println!();
    for (title, times) in peers {
        print_ratio(
            &format!("median failover time, {title} / ruvector-cluster"),
            median_time(&times) / median_time(&killed),
        );
    }
    Ok(())
}

async fn measure_control(
    client: &Client,
    processes: &mut Processes,
    mut cluster: Cluster,
) -> Result<(Vec<Duration>, Vec<Duration>)> {
    clusters::register(client, &cluster, 1).await?;
    let killed = kill_control_leaders(client, processes, &mut cluster, KILLS).await?;
    let mut transferred = Vec::new();
    for _ in 0..TRANSFERS {
        tokio::time::sleep(SETTLE).await;
        transferred.push(longest_gap_in_transfer(client, &cluster).await?);
        cluster.update_leader(client).await?;
    }
    cluster.kill(processes)?;
    Ok((killed, transferred))
}

/// Kills and restarts the leader `kills` times, and returns each failover time. The data node `d0` must be registered.
pub(crate) async fn kill_control_leaders(
    client: &Client,
    processes: &mut Processes,
    cluster: &mut Cluster,
    kills: usize,
) -> Result<Vec<Duration>> {
    let write = |url: &str, n: u64| {
        (Method::PATCH, format!("{url}/v1/nodes/d0"), json!({"labels": {"version": n.to_string()}}))
    };
    let mut killed = Vec::new();
    for _ in 0..kills {
        tokio::time::sleep(SETTLE).await;
        killed.push(kill(client, processes, cluster, write).await?);
        processes.restart(&cluster.names[0])?;
        cluster.update_leader(client).await?;
    }
    Ok(killed)
}

async fn measure_etcd(
    client: &Client,
    processes: &mut Processes,
    settings: &[(&str, &str)],
    kills: usize,
) -> Result<Vec<Duration>> {
    let mut cluster = clusters::start_etcd(client, processes, settings).await?;
    let write = |url: &str, n: u64| {
        let body = json!({"key": clusters::base64("nodes/d0"), "value": clusters::base64(&n.to_string())});
        (Method::POST, format!("{url}/v3/kv/put"), body)
    };
    let mut killed = Vec::new();
    for _ in 0..kills {
        tokio::time::sleep(SETTLE).await;
        killed.push(kill(client, processes, &cluster, write).await?);
        processes.restart(&cluster.names[0])?;
        let put = || async { clusters::etcd_put(client, &cluster.urls[0], "nodes/d0", "again").await };
        until("the restarted etcd member to accept writes", async || put().await).await?;
        cluster = clusters::find_etcd_leader(client, cluster).await?;
    }
    cluster.kill(processes)?;
    Ok(killed)
}

/// Kills the leader, and returns the time until a survivor acknowledges a write. Attempts start at a fixed interval and run
/// concurrently, so the result does not depend on a client timeout.
async fn kill(
    client: &Client,
    processes: &mut Processes,
    cluster: &Cluster,
    write: impl Fn(&str, u64) -> (Method, String, Value),
) -> Result<Duration> {
    processes.kill(&cluster.names[0])?;
    let killed = Instant::now();
    let (send, mut receive) = mpsc::unbounded_channel::<Instant>();
    let mut attempts = Vec::new();
    let mut n = 0;
    let mut tick = tokio::time::interval(ATTEMPT_INTERVAL);
    let first = loop {
        tokio::select! {
            first = receive.recv() => break first.context("all write attempts ended without an acknowledgement")?,
            _ = tick.tick() => {}
        }
        if killed.elapsed() > TIMEOUT {
            bail!("no write was acknowledged within {TIMEOUT:?} of killing the leader");
        }
        for url in &cluster.urls[1..] {
            n += 1;
            let (method, url, body) = write(url, n);
            let (client, send) = (client.clone(), send.clone());
            attempts.push(tokio::spawn(async move {
                if client.call(method, &url, Some(&body)).await.is_ok() {
                    // The receiver is dropped after the first acknowledgement.
                    send.send(Instant::now()).ok();
                }
            }));
        }
    };
    for attempt in attempts {
        attempt.abort();
    }
    Ok(first - killed)
}

/// Transfers leadership while one client per control node writes continuously. Returns the longest gap between two
/// acknowledged writes, across all clients.
async fn longest_gap_in_transfer(client: &Client, cluster: &Cluster) -> Result<Duration> {
    let (send, mut receive) = mpsc::unbounded_channel::<Instant>();
    let writers: Vec<_> = cluster
        .urls
        .iter()
        .map(|url| tokio::spawn(write_continuously(client.clone(), url.clone(), send.clone())))
        .collect();
    let writers = Arc::new(writers);
    tokio::time::sleep(SETTLE / 3).await;
    let begun = Instant::now();
    client.call(Method::POST, &format!("{}/v1/leader/transfer", cluster.urls[0]), Some(&json!({}))).await?;
    tokio::time::sleep(SETTLE / 3).await;
    writers.iter().for_each(tokio::task::JoinHandle::abort);
    drop(send);
    let (mut last, mut longest) = (begun, Duration::ZERO);
    while let Some(at) = receive.recv().await {
        if at > begun {
            longest = longest.max(at - last);
            last = at;
        }
    }
    if last == begun {
        bail!(
            "none of the {CONTROL_NODES} control nodes acknowledged a write after the leadership transfer began"
        );
    }
    Ok(longest)
}

async fn write_continuously(client: Client, url: String, acknowledged: mpsc::UnboundedSender<Instant>) {
    for n in 0u64.. {
        let body = json!({"labels": {"version": n.to_string()}});
        if client.call(Method::PATCH, &format!("{url}/v1/nodes/d0"), Some(&body)).await.is_ok()
            && acknowledged.send(Instant::now()).is_err()
        {
            return;
        }
    }
}
