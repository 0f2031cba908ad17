//! The tenants' clients. A request may fail, but a wrong response is recorded as a violation.
//!
//! Every tenant's point `n` has the vector `[n, 0, 0, 0]`, so a search that ignores its partition finds foreign points.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::{Context, Result, ensure};
use ruvector_cluster_witness::poll::until_ok;
use ruvector_cluster_witness::recorder::Recorder;
use ruvector_cluster_witness::vectors::VectorClient;
use ruvector_cluster_witness::{HistoryRecorder, SharedRng};
use serde_json::{Value, json};

use super::ledger::Ledger;
use crate::cluster::{Cluster, POLL_INTERVAL, RECOVERY_TIMEOUT};
use crate::dialect::{DIMENSIONS, Dialect};

const RULE: &str = "a tenant sees each of its points once, and no others";
/// The tenant that splits spread.
pub(super) const DOMINANT: &str = "acme";
/// Most are next to the dominant tenant in key order: `.` precedes the separator, and `0` follows it.
pub(super) const SMALL: [&str; 10] =
    ["acm", "a", "acme.", "acme0", "acme ", "acmé", "acme2", "Acme", "b", "租户"];
/// A half has well over the 1,000 keys that a split spreads, and a quarter has well under.
pub(super) const DOMINANT_POINTS: usize = 2_600;
const SMALL_POINTS: usize = 20;
const POINTS_PER_BATCH: usize = 100;
/// More than a small tenant usually has.
const HITS: usize = 40;

/// The number of requests by kind and outcome.
pub(super) type Counts = BTreeMap<(&'static str, &'static str), u64>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Request {
    /// Writes a point, and deletes another.
    Replace,
    Search,
    /// Stale and approximate, so it may miss points.
    StaleSearch,
    Scroll,
    Count,
    /// Stores the tenant's name in all its points, which scrolls check.
    Update,
}

/// The clients of one collection. Each request goes to a random data node.
pub(super) struct Clients<'a> {
    http: VectorClient,
    dialect: Dialect,
    addrs: Vec<String>,
    collection: &'a str,
    ledgers: BTreeMap<&'static str, RefCell<Ledger>>,
    counts: &'a RefCell<Counts>,
    recorder: Recorder,
    rng: SharedRng,
}

impl<'a> Clients<'a> {
    pub(super) fn new(
        cluster: &Cluster,
        collection: &'a str,
        rng: SharedRng,
        counts: &'a RefCell<Counts>,
    ) -> Result<Self> {
        let tenants = SMALL.into_iter().chain([DOMINANT]);
        Ok(Self {
            http: VectorClient::new(None)?,
            dialect: cluster.config.dialect,
            addrs: cluster.data_nodes()?.addrs(),
            collection,
            ledgers: tenants.map(|tenant| (tenant, RefCell::new(Ledger::new(tenant)))).collect(),
            counts,
            recorder: cluster.recorder.clone(),
            rng,
        })
    }

    pub(super) async fn fill(&self) -> Result<()> {
        let batches = std::iter::repeat_n((DOMINANT, POINTS_PER_BATCH), DOMINANT_POINTS / POINTS_PER_BATCH);
        for (tenant, count) in batches.chain(SMALL.map(|tenant| (tenant, SMALL_POINTS))) {
            // A retry has the same points, since the tenant's size decides which splits spread it.
            let numbers =
                self.ledgers[tenant].borrow_mut().begin_write(count).context("the tenant is closed")?;
            until_ok(RECOVERY_TIMEOUT, POLL_INTERVAL, async || self.write(tenant, numbers.clone()).await)
                .await?;
        }
        Ok(())
    }

    /// Sends random requests until there is a violation.
    pub(super) async fn run(&self) {
        while !self.recorder.has_violation() {
            let tenant =
                self.rng.pick(&SMALL).copied().filter(|_| self.rng.per_mille(600)).unwrap_or(DOMINANT);
            if let Some(request) = self.rng.pick(self.requests_of(tenant)) {
                self.send(tenant, *request).await.ok();
            }
            self.rng.wait_ms(0, 60).await;
        }
    }

    /// Repeats each kind of request for each tenant until it succeeds.
    pub(super) async fn serve_all(&self) -> Result<()> {
        for tenant in self.ledgers.keys() {
            for request in self.requests_of(tenant) {
                until_ok(RECOVERY_TIMEOUT, POLL_INTERVAL, async || self.send(tenant, *request).await).await?;
            }
        }
        Ok(())
    }

    /// Repeats the delete of a whole tenant until it succeeds.
    pub(super) async fn delete_tenant(&self, tenant: &str) -> Result<()> {
        let (numbers, body) = (self.ledgers[tenant].borrow_mut().close(), json!({ "partition": tenant }));
        until_ok(RECOVERY_TIMEOUT, POLL_INTERVAL, async || self.post("tenant delete", "delete", &body).await)
            .await?;
        self.ledgers[tenant].borrow_mut().acknowledge_delete(&numbers);
        Ok(())
    }

    fn requests_of(&self, tenant: &str) -> &'static [Request] {
        use Request::{Count, Replace, Scroll, Search, StaleSearch, Update};
        match self.dialect {
            Dialect::Sidecar => &[Replace, Search, StaleSearch, Scroll],
            // Updates of so many points would be most of the load.
            Dialect::VectorNode if tenant == DOMINANT => &[Replace, Search, StaleSearch, Count, Scroll],
            Dialect::VectorNode => &[Replace, Search, StaleSearch, Count, Update, Scroll],
        }
    }

    async fn send(&self, tenant: &str, request: Request) -> Result<()> {
        match request {
            Request::Replace => {
                let Some(numbers) = self.ledgers[tenant].borrow_mut().begin_write(1) else { return Ok(()) };
                self.write(tenant, numbers).await?;
                self.delete_any(tenant).await
            }
            Request::Search | Request::StaleSearch => self.search(tenant, request).await,
            Request::Scroll => self.scroll(tenant).await,
            Request::Count => self.count(tenant).await,
            Request::Update => {
                let body = json!({"partition": tenant, "all": true, "set": {"owner": tenant}});
                self.post("update", "update", &body).await.map(drop)
            }
        }
    }

    async fn write(&self, tenant: &str, numbers: Range<usize>) -> Result<()> {
        let point = |number| json!({"id": format!("{tenant}/{number}"), "vector": vector(number)});
        let (route, body) = self.dialect.write(&Vec::from_iter(numbers.clone().map(point)));
        let response = self.post("write", route, &body).await;
        response.inspect_err(|_| self.ledgers[tenant].borrow_mut().fail_write(numbers.clone()))?;
        self.ledgers[tenant].borrow_mut().acknowledge_write(numbers);
        Ok(())
    }

    async fn delete_any(&self, tenant: &str) -> Result<()> {
        let present = self.ledgers[tenant].borrow().present();
        let Some(&number) = self.rng.pick(&present) else { return Ok(()) };
        self.ledgers[tenant].borrow_mut().begin_delete(number);
        let (route, body) = self.dialect.delete(&format!("{tenant}/{number}"));
        self.post("delete", route, &body).await?;
        self.ledgers[tenant].borrow_mut().acknowledge_delete(&[number]);
        Ok(())
    }

    async fn search(&self, tenant: &str, request: Request) -> Result<()> {
        let since = self.ledgers[tenant].borrow().now();
        // Half of the dominant tenant's searches are where the small ones have their points.
        let end = if self.rng.per_mille(500) { SMALL_POINTS } else { self.ledgers[tenant].borrow().end() };
        let center = self.rng.between(0, end as u64) as usize;
        let (route, mut body) = self.dialect.search(&vector(center), HITS);
        body["partition"] = json!(tenant);
        if request == Request::StaleSearch {
            let response = self.post("stale search", &format!("{route}?consistency=stale"), &body).await?;
            let ids = ids_of(response["results"].as_array().context("no results")?);
            self.check("stale search", tenant, |ledger| ledger.check_own(&ids).map(drop));
            return Ok(());
        }
        if self.dialect == Dialect::VectorNode {
            body["exact"] = json!(true);
        }
        let response = self.post("search", route, &body).await?;
        let ids = ids_of(response["results"].as_array().context("no results")?);
        self.check("search", tenant, |ledger| {
            let found = ledger.check_own(&ids)?;
            // A full result covers only the points that are nearer than its last hit.
            let radius =
                found.iter().map(|number| number.abs_diff(center)).max().filter(|_| found.len() >= HITS);
            let covered =
                radius.map_or(0..usize::MAX, |radius| (center + 1).saturating_sub(radius)..center + radius);
            ledger.check_current(since, &found, covered)
        });
        Ok(())
    }

    /// Reads all points, in several pages.
    async fn scroll(&self, tenant: &str) -> Result<()> {
        let since = self.ledgers[tenant].borrow().now();
        let size = if tenant == DOMINANT { DOMINANT_POINTS } else { SMALL_POINTS };
        let (mut body, mut points) = (json!({"partition": tenant, "limit": size * 2 / 5}), Vec::new());
        loop {
            let mut page = self.post("scroll page", "scroll", &body).await?;
            points.extend(self.dialect.take_points(&mut page));
            body["cursor"] = page["next_cursor"].take();
            let is_last = body["cursor"].is_null();
            self.check("scroll", tenant, |ledger| {
                for point in &points {
                    let owner = &point["metadata"]["owner"];
                    ensure!(owner.is_null() || owner == tenant, "{point} has another tenant's update");
                }
                let found = ledger.check_own(&ids_of(&points))?;
                if is_last { ledger.check_current(since, &found, 0..usize::MAX) } else { Ok(()) }
            });
            if is_last || self.recorder.has_violation() {
                return Ok(());
            }
        }
    }

    async fn count(&self, tenant: &str) -> Result<()> {
        let since = self.ledgers[tenant].borrow().now();
        let response = self.post("count", "count", &json!({ "partition": tenant })).await?;
        let count = response["count"].as_u64().context("no count")?;
        self.check("count", tenant, |ledger| ledger.check_count(since, count as usize));
        Ok(())
    }

    fn check(&self, kind: &str, tenant: &str, check: impl FnOnce(&Ledger) -> Result<()>) {
        if let Err(error) = check(&self.ledgers[tenant].borrow()) {
            self.recorder.violation(RULE, format!("a {kind} of {tenant:?} in {}: {error}", self.collection));
        }
    }

    async fn post(&self, kind: &'static str, route: &str, body: &Value) -> Result<Value> {
        let addr = self.rng.pick(&self.addrs).context("there is no data node")?;
        let path = format!("/v1/collections/{}/{route}", self.collection);
        let response = self.http.query::<Value>(addr, &path, Some(body)).await;
        let outcome = if response.is_ok() { "served" } else { "failed" };
        *self.counts.borrow_mut().entry((kind, outcome)).or_default() += 1;
        response.inspect_err(|error| drop(self.recorder.trace().log(&format!("{kind}: {error:#}"))))
    }
}

fn vector(number: usize) -> [f32; DIMENSIONS] {
    [number as f32, 0.0, 0.0, 0.0]
}

fn ids_of(points: &[Value]) -> Vec<&str> {
    points.iter().map(|point| point["id"].as_str().unwrap_or("a point without an id")).collect()
}
