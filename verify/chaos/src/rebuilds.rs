//! Rebuilds a collection again and again while faults are injected: creates its successor, switches an alias, and drops and
//! purges the old one. Meanwhile, clients write and search through the alias at random data nodes.
//!
//! The checked rules:
//! - A request that starts after a switch has settled is not served by an earlier collection. Later ones have higher ids.
//! - A search returns the points of one collection, and all of them.
//! - An acknowledged write is in the collection that its response names, also after a drop and an undrop.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Result;
use reqwest::Method;
use ruvector_cluster_security::{Https, NodeKind};
use ruvector_cluster_witness::client::{NodeClient, Response};
use ruvector_cluster_witness::recorder::Recorder;
use ruvector_cluster_witness::workload::{Pace, Workload};
use ruvector_cluster_witness::{ApiClient, ApiRequest, ApiResponse, HistoryRecorder, SharedRng};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::api::{self, HttpTransport};
use crate::cluster::Cluster;
use crate::dialect::{DIMENSIONS, Dialect, Post};

const ALIAS: &str = "current";
/// The number of points that are written to each collection before the switch. Their metadata has its id.
const MARKERS: usize = 12;
/// A step is retried through all faults. It may overlap several periods, and their outages.
const TIMEOUT: Duration = Duration::from_secs(180);
const RETRY: Duration = Duration::from_millis(100);

#[derive(Default)]
struct Progress {
    /// The number of collections that were requested.
    created: u32,
    /// The alias's collection, as of the last switch that has settled.
    settled: Option<u64>,
    /// The acknowledged points of each collection that is not checked yet.
    written: BTreeMap<u64, Vec<String>>,
    served: u64,
}

/// The shared state of the rebuilds and their clients. Each task has a clone.
#[derive(Clone)]
pub(crate) struct Rebuilds {
    control: ApiClient<HttpTransport>,
    control_addrs: Arc<Mutex<Vec<String>>>,
    nodes: Arc<Vec<NodeClient>>,
    dialect: Dialect,
    progress: Arc<Mutex<Progress>>,
    recorder: Recorder,
    rng: SharedRng,
}

impl Rebuilds {
    /// Creates the first collection and the alias. `addrs` are those of the data nodes.
    pub(crate) async fn prepare(cluster: &Cluster, addrs: &[String], rng: SharedRng) -> Result<Self> {
        let tls = || crate::secure::credentials().map(|admin| Https::new(admin, NodeKind::Data));
        let rebuilds = Self {
            control: api::api()?,
            control_addrs: cluster.addrs.clone(),
            nodes: Arc::new(addrs.iter().map(|addr| NodeClient::new(addr).over(tls())).collect()),
            dialect: cluster.config.dialect,
            progress: Arc::default(),
            recorder: cluster.recorder.clone(),
            rng,
        };
        rebuilds.rebuild().await.map_err(anyhow::Error::msg)?;
        Ok(rebuilds)
    }

    /// Adds the rebuilds and two clients to `workload`.
    pub(crate) fn start(&self, workload: &mut Workload) {
        let rebuilds = self.clone();
        workload.spawn(Pace::RandomPause(self.rng.fork(), 200, 1_500), async move |mut turns| {
            while turns.next().await.is_some() && !rebuilds.recorder.has_violation() {
                if let Err(why) = rebuilds.rebuild().await {
                    rebuilds.recorder.violation("a collection can be rebuilt", why);
                }
            }
            Ok(())
        });
        for client in [self.clone(), self.clone()] {
            workload.spawn(Pace::RandomPause(self.rng.fork(), 0, 60), async move |mut turns| {
                while turns.next().await.is_some() {
                    // A request may fail during a fault.
                    client.use_alias().await.ok();
                }
                Ok(())
            });
        }
    }

    pub(crate) fn describe(&self) -> String {
        let progress = self.progress();
        format!(
            "{} collections; {} requests were served through their alias",
            progress.created, progress.served
        )
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn use_alias(&self) -> Result<(), String> {
        let (settled, point) = (self.progress().settled, format!("p{:x}", self.rng.bits()));
        let is_write = self.rng.per_mille(500);
        let response = if is_write {
            self.post(ALIAS, self.dialect.write(&[json!({"id": point, "vector": vec![1; DIMENSIONS]})]))
                .await?
        } else {
            self.post(ALIAS, self.dialect.search_markers(2 * MARKERS)).await?
        };
        let id = response.number("x-collection-id");
        let body: Value = response.ok()?;
        self.progress().served += 1;
        let Some(id) = id.filter(|id| Some(*id) >= settled) else {
            let detail = format!("{id:?} served a request that started after {settled:?} had the alias");
            self.recorder.violation("names are fenced", detail);
            return Ok(());
        };
        let hits = body["results"].as_array().map_or(&[][..], Vec::as_slice);
        if is_write {
            self.progress().written.entry(id).or_default().push(point);
        } else if hits.len() != MARKERS || hits.iter().any(|hit| hit["metadata"]["collection"] != id) {
            self.recorder
                .violation("a result has the points of one collection", format!("@{id} returned {body}"));
        }
        Ok(())
    }

    async fn rebuild(&self) -> Result<(), String> {
        let (name, old) = {
            let mut progress = self.progress();
            progress.created += 1;
            (format!("c{}", progress.created), progress.settled)
        };
        let config = json!({"dimensions": DIMENSIONS, "index": "flat"});
        let create = json!({"name": name, "num_shards": self.rng.between(1, 3), "config": config});
        let created = self
            .change(Method::POST, "/v1/collections", create, &name, |one| one["state"] == "active")
            .await?;
        let id = created["id"].as_u64().ok_or("a collection has no id")?;
        let marker = |n| json!({"id": format!("m{n}"), "vector": vec![n + 1; DIMENSIONS], "metadata": {"collection": id}});
        let markers = (0..MARKERS).map(marker).collect::<Vec<_>>();
        self.post_until_ok(id, self.dialect.write(&markers)).await?;

        let switch =
            json!({"changes": [{"alias": ALIAS, "from": old.map(|old| format!("@{old}")), "to": name}]});
        let Some(old) = old else {
            self.change(Method::POST, "/v1/aliases", switch, &name, |one| one["aliases"] == json!([ALIAS]))
                .await?;
            self.progress().settled = Some(id);
            return Ok(());
        };
        self.change(Method::POST, "/v1/aliases", switch, &format!("@{old}"), |one| {
            one["aliases"] == json!([])
        })
        .await?;
        self.progress().settled = Some(id);
        self.retire(old).await
    }

    /// Checks the writes of a collection that has lost the alias, and purges it.
    async fn retire(&self, id: u64) -> Result<(), String> {
        let (name, path) = (format!("@{id}"), format!("/v1/collections/@{id}"));
        if self.rng.per_mille(500) {
            self.change(Method::DELETE, &path, json!({}), &name, |one| one["state"] == "dropped").await?;
            self.change(Method::POST, &format!("{path}/undrop"), json!({}), &name, |one| {
                one["state"] == "active"
            })
            .await?;
        }
        let written = self.progress().written.remove(&id).unwrap_or_default();
        for ids in written.chunks(500) {
            let found = self.post_until_ok(id, self.dialect.look_up(ids)).await?;
            let missing = self.dialect.missing(ids, &found);
            if missing != json!([]) {
                self.recorder.violation("an acknowledged write is kept", format!("{name} lacks {missing}"));
            }
        }
        let purge = format!("{path}?grace_ms=0");
        self.change(Method::DELETE, &purge, json!({}), &name, |one| one["code"] == "not_found")
            .await
            .map(drop)
    }

    /// Makes a change, and waits until the collection `name` shows it and has settled.
    async fn change(
        &self,
        method: Method,
        path: &str,
        body: Value,
        name: &str,
        is_done: fn(&Value) -> bool,
    ) -> Result<Value, String> {
        let mut request = ApiRequest::write(method, path, Some(body));
        let read = ApiRequest::get(format!("/v1/collections/{name}?wait_ms=500"));
        let (started, mut last) = (Instant::now(), String::new());
        while started.elapsed() < TIMEOUT {
            // The key keeps a delayed duplicate from undoing a later change. A refusal would be repeated under it.
            request.key.get_or_insert_with(|| format!("{:x}", self.rng.bits()));
            match self.call(&request).await {
                Ok(response) if response.status < 300 => break,
                Ok(response) if response.status == 422 => {
                    (request.key, last) = (None, response.body.to_string())
                }
                other => last = format!("{other:?}"),
            }
            tokio::time::sleep(RETRY).await;
        }
        while started.elapsed() < TIMEOUT {
            match self.call(&read).await.map(|response| response.body) {
                Ok(one)
                    if is_done(&one) && one.get("waiting_for").is_none_or(|nodes| *nodes == json!([])) =>
                {
                    return Ok(one);
                }
                other => last = format!("{other:?}"),
            }
            tokio::time::sleep(RETRY).await;
        }
        Err(format!("{} {path} did not settle: {last}", request.method))
    }

    async fn call(&self, request: &ApiRequest) -> Result<ApiResponse, String> {
        let addr = self.rng.pick(&self.control_addrs.lock().unwrap_or_else(PoisonError::into_inner)).cloned();
        self.control.send(&addr.unwrap_or_default(), request).await.map_err(|why| format!("{why:?}"))
    }

    async fn post(&self, collection: &str, (route, body): Post) -> Result<Response, String> {
        let node = self.rng.pick(&self.nodes).ok_or("there is no data node")?;
        node.send("POST", &format!("/v1/collections/{collection}/{route}"), &[], Some(&body)).await
    }

    async fn post_until_ok(&self, id: u64, post: Post) -> Result<Value, String> {
        let (started, name) = (Instant::now(), format!("@{id}"));
        loop {
            match self.post(&name, post.clone()).await.and_then(Response::ok) {
                Err(_) if started.elapsed() < TIMEOUT => tokio::time::sleep(RETRY).await,
                result => return result,
            }
        }
    }
}
