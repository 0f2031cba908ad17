//! Measures how long a change takes to reach many watchers, from the start of its write. The watch and scale benchmarks share this.
//!
//! One thread runs all watchers and the writer. It writes one change at a time, and waits until every watcher has it. Each change
//! carries a numbered marker, so a watcher that misses one fails the measurement.

mod connection;
mod frames;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::{StreamExt, TryStreamExt};
use reqwest::Method;
use ruvector_cluster_bench::machine;
use ruvector_cluster_local::processes::Processes;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::client::{Client, TIMEOUT};
use crate::clusters::{self, Cluster, System};
use crate::load::{self, Caller, Clients, HttpRequest, Requests, grpc};
use connection::Connection;

/// A control node serves no more streams on one connection.
pub(crate) const MAX_PER_CONNECTION: usize = 200;
/// The key that etcd's watchers watch.
const ETCD_KEY: &[u8] = b"nodes/d0";
/// The first changes are not measured, since the servers allocate their buffers then.
const WARM_UP_CHANGES: usize = 2;
/// The pause after each change, so that the next one finds the servers idle.
const PAUSE: Duration = Duration::from_millis(100);
/// How many connections are opened at once. More might overflow a listener's backlog.
const OPENING: usize = 64;

/// What to measure.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) watchers: Clients,
    /// The indexes of the nodes that the connections go to in turn. 0 is the leader, which gets the writes.
    pub(crate) nodes: &'static [usize],
    pub(crate) changes: usize,
    /// The size of the value that etcd gets. Our change is a new label of the data node `d0`.
    pub(crate) etcd_value_bytes: usize,
}

/// The result of one measurement.
pub(crate) struct Delivered {
    /// For each change, the latency of each watcher.
    pub(crate) latencies: Vec<Vec<Duration>>,
    /// The CPU time of all nodes per change. It includes their idle load during the pause after the change.
    pub(crate) server_cpu: Duration,
    /// The CPU time of the watchers' thread per change.
    pub(crate) client_cpu: Duration,
    /// The bytes that a watcher received per change, with all framing.
    pub(crate) event_bytes: f64,
}

/// What the watchers watch.
#[derive(Clone, Copy)]
enum Subject {
    /// All changes after a revision.
    Control { from: u64 },
    /// [`ETCD_KEY`], from now on.
    Etcd,
}

/// What the watchers have received of the current change.
#[derive(Default)]
struct Arrivals {
    times: Vec<Instant>,
    bytes: usize,
}

/// The state that the watchers share with the writer.
struct Progress {
    watchers: usize,
    arrivals: Mutex<Arrivals>,
    /// Notified when the change has reached all watchers.
    complete: Notify,
}

impl Progress {
    fn arrivals(&self) -> MutexGuard<'_, Arrivals> {
        self.arrivals.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the text that identifies the `n`-th change in any encoding of its event.
fn marker(n: usize) -> String {
    format!("Watched{n:06}")
}

/// Opens the watchers, writes the changes, and closes the watchers again.
///
/// # Errors
/// If a write or a watch fails, or a change does not reach all watchers in time.
pub(crate) async fn measure(
    client: &Client,
    processes: &Processes,
    cluster: &Cluster,
    plan: Plan,
) -> Result<Delivered> {
    let subject = match cluster.system {
        System::Control => Subject::Control { from: clusters::revision(client, cluster).await? },
        System::Etcd => Subject::Etcd,
    };
    let addrs: Vec<String> = cluster.urls.iter().map(|url| load::addr_of(url)).collect::<Result<_>>()?;
    let pids: Vec<u32> = cluster.names.iter().map(|name| processes.pid(name)).collect::<Result<_>>()?;
    load::on_own_thread(async move || deliver(&addrs, &pids, subject, &plan).await).await
}

async fn deliver(addrs: &[String], pids: &[u32], subject: Subject, plan: &Plan) -> Result<Delivered> {
    let progress = Arc::new(Progress {
        watchers: plan.watchers.count,
        arrivals: Mutex::default(),
        complete: Notify::new(),
    });
    let mut watching = JoinSet::new();
    let opened =
        timeout(TIMEOUT, open(addrs, subject, plan)).await.context("timed out opening the watchers")?;
    for connection in opened? {
        watching.spawn(record_arrivals(connection, progress.clone()));
    }
    let mut writer = Caller::open(&addrs[0], changes(subject, plan.etcd_value_bytes)).await?;
    let mut deliver_change = async |n: usize| {
        let began = Instant::now();
        let delivering = async {
            writer.call(n).await?;
            progress.complete.notified().await;
            anyhow::Ok(())
        };
        tokio::select! {
            delivered = timeout(TIMEOUT, delivering) => delivered.with_context(|| {
                format!("change {n} reached only {} of {} watchers", progress.arrivals().times.len(), progress.watchers)
            })??,
            Some(ended) = watching.join_next() => bail!("a watch failed: {:#}", ended?),
        }
        let Arrivals { times, bytes } = std::mem::take(&mut *progress.arrivals());
        tokio::time::sleep(PAUSE).await;
        anyhow::Ok((times.into_iter().map(|at| at - began).collect::<Vec<Duration>>(), bytes))
    };
    for n in 0..WARM_UP_CHANGES {
        deliver_change(n).await?;
    }
    let server_cpu = || pids.iter().map(|pid| machine::cpu_time(*pid)).sum::<Result<Duration>>();
    let (server_before, client_before) = (server_cpu()?, machine::cpu_time_of_thread());
    let (mut latencies, mut all_bytes) = (Vec::new(), 0);
    for n in 0..plan.changes {
        let (of_change, bytes) = deliver_change(WARM_UP_CHANGES + n).await?;
        latencies.push(of_change);
        all_bytes += bytes;
    }
    let per_change = |total: Duration| total.div_f64(plan.changes as f64);
    Ok(Delivered {
        latencies,
        server_cpu: per_change(server_cpu()?.saturating_sub(server_before)),
        client_cpu: per_change(machine::cpu_time_of_thread().saturating_sub(client_before)),
        event_bytes: all_bytes as f64 / (plan.changes * plan.watchers.count) as f64,
    })
}

async fn open(addrs: &[String], subject: Subject, plan: &Plan) -> Result<Vec<Connection>> {
    let connections = plan.watchers.on_each_connection().zip(plan.nodes.iter().cycle());
    let opening = connections.map(|(watchers, node)| Connection::open(&addrs[*node], subject, watchers));
    futures::stream::iter(opening).buffer_unordered(OPENING).try_collect().await
}

/// Records when changes arrive on a connection. Returns only if the connection fails.
async fn record_arrivals(mut connection: Connection, progress: Arc<Progress>) -> anyhow::Error {
    loop {
        let received = match connection.receive().await {
            Ok(received) => received,
            Err(error) => return error,
        };
        let mut arrivals = progress.arrivals();
        arrivals.bytes += received.bytes;
        arrivals.times.extend(std::iter::repeat_n(Instant::now(), received.changes));
        if received.changes > 0 && arrivals.times.len() == progress.watchers {
            progress.complete.notify_one();
        }
    }
}

/// Returns the writes of the changes.
fn changes(subject: Subject, etcd_value_bytes: usize) -> Requests {
    match subject {
        Subject::Control { .. } => Requests::http(|n| HttpRequest {
            method: Method::PATCH,
            path: "/v1/nodes/d0".to_owned(),
            body: format!(r#"{{"labels":{{"version":"{}"}}}}"#, marker(n)),
        }),
        Subject::Etcd => Requests::grpc(grpc::PUT, move |n| {
            grpc::put(ETCD_KEY, format!("{:.<etcd_value_bytes$}", marker(n)).as_bytes())
        }),
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use axum::Router;
    use axum::body::Body;
    use axum::http::StatusCode;
    use axum::routing::{get, patch};
    use tokio::sync::broadcast;

    use super::*;

    const DELAY: Duration = Duration::from_millis(20);

    /// Serves a watch with `status`, which streams the body of each write after [`DELAY`].
    async fn deliver_with(status: StatusCode, watchers: Clients) -> Result<Delivered> {
        let (changes, _) = broadcast::channel::<String>(16);
        let publisher = changes.clone();
        let write = move |body: String| async move {
            tokio::time::sleep(DELAY).await;
            publisher.send(body).unwrap();
        };
        let watch = move || async move {
            let events = futures::stream::unfold(changes.subscribe(), async |mut changes| {
                Some((Ok::<_, Infallible>(changes.recv().await.ok()?), changes))
            });
            (status, if status.is_success() { Body::from_stream(events) } else { Body::empty() })
        };
        let router = Router::new().route("/v1/watch", get(watch)).route("/v1/nodes/d0", patch(write));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let addr = listener.local_addr()?.to_string();
        tokio::spawn(async { axum::serve(listener, router).await });
        let plan = Plan { watchers, nodes: &[0], changes: 2, etcd_value_bytes: 0 };
        deliver(&[addr], &[], Subject::Control { from: 0 }, &plan).await
    }

    #[tokio::test]
    async fn every_watcher_is_timed_from_the_start_of_the_write() {
        for per_connection in [1, 3] {
            let delivered = deliver_with(StatusCode::OK, Clients { count: 8, per_connection }).await.unwrap();
            assert_eq!(delivered.latencies.iter().map(Vec::len).collect::<Vec<usize>>(), [8, 8]);
            assert!(delivered.latencies.concat().iter().all(|latency| *latency >= DELAY));
        }
    }

    #[tokio::test]
    async fn refused_watch_is_an_error() {
        for (per_connection, expected) in [(1, "429"), (2, "ended a watch")] {
            let refused =
                deliver_with(StatusCode::TOO_MANY_REQUESTS, Clients { count: 2, per_connection }).await;
            let error = format!("{:#}", refused.err().unwrap());
            assert!(error.contains(expected), "{error}");
        }
    }
}
