//! Floods the control nodes, and checks that the cluster's own work and an operator's requests still get through.
//!
//! Without TLS, each client route gets each kind of flood in turn. With TLS, callers without a token and readers flood whole groups
//! of routes, including those that they may not use. The routes come from the OpenAPI document, so a new one is covered at once.
//!
//! All three control nodes are flooded together. Otherwise the data nodes would just move to another one.

mod generator;
mod routes;
mod trial;

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use reqwest::Method;
use ruvector_cluster_bench::figures::{median, mib};
use ruvector_cluster_security::{Access, Credentials, Https, NodeKind, Token};
use ruvector_cluster_witness::control;
use serde_json::{Value, json};

use super::Run;
use crate::finding::{Finding, Verdict};
use crate::testbed::Tls;
use generator::{Flood, Kind};
use routes::{Group, Route};
use trial::{MAX_RESIDENT_BYTES, Subject};

/// The number of failovers without a flood whose median is the usual time.
const QUIET_ROUNDS: usize = 9;

/// The options of this scenario.
#[derive(Debug, Args)]
#[group(id = "flood")]
pub(super) struct Options {
    /// The kinds of flood, separated by commas. The default is all of them.
    #[arg(long, value_delimiter = ',')]
    floods: Vec<Kind>,
    /// Floods only the routes whose method and path contain one of these texts, such as `GET /v1/map` or `shards`.
    #[arg(long, value_delimiter = ',')]
    routes: Vec<String>,
    /// The failure timeout of the flooded cluster. Each flood lasts at least this long, and heartbeats come five times as often.
    #[arg(long, default_value_t = 1_500, value_parser = clap::value_parser!(u64).range(500..))]
    failure_timeout_ms: u64,
}

impl Options {
    fn kinds(&self) -> &[Kind] {
        if self.floods.is_empty() { <Kind as clap::ValueEnum>::value_variants() } else { &self.floods }
    }

    fn select(&self, mut routes: Vec<Route>) -> Result<Vec<Route>> {
        let matches = |route: &Route, text: &String| route.to_string().contains(text);
        for text in &self.routes {
            ensure!(routes.iter().any(|route| matches(route, text)), "no route contains {text:?}");
        }
        if !self.routes.is_empty() {
            routes.retain(|route| self.routes.iter().any(|text| matches(route, text)));
        }
        Ok(routes)
    }
}

pub(super) async fn measure(run: &mut Run<'_>) -> Result<Vec<Finding>> {
    let options = &run.options.flood;
    let failure_timeout = Duration::from_millis(options.failure_timeout_ms);
    let mut subject = Subject::start(run.processes, run.progress, run.tls, failure_timeout).await?;
    let document = subject.testbed.cluster.get("/v1/openapi.json").await?;
    let routes = options.select(routes::of_document(&document)?)?;
    let mut floods = match run.tls {
        Tls::Off => open_floods(&routes, options.kinds()),
        Tls::On => secure_floods(&subject, &routes, options.kinds()).await?,
    };
    // Only routes that can wait have watches.
    floods.retain(|flood| !flood.requests.is_empty());

    let mut quiet_ms = Vec::new();
    for _ in 0..QUIET_ROUNDS {
        quiet_ms.push(subject.quiet_failover_ms().await?);
    }
    let usual_ms = median(&quiet_ms);
    run.progress
        .print(format!("failovers without a flood: {quiet_ms:.0?} ms; {} floods follow", floods.len()));

    let mut findings = vec![Finding::new("flood: usual failover", format!("{usual_ms:.0} ms"))];
    let count = floods.len();
    let mut missed = 0;
    for flood in floods {
        let name = flood.name.clone();
        let outcome = subject.withstand(flood, 2.0 * usual_ms).await?;
        let misses = outcome.misses.join(", ");
        let verdict = if misses.is_empty() { "ok".to_owned() } else { format!("MISSED ({misses})") };
        run.progress.print(format!("{name}: {verdict}; {}", outcome.figures));
        if !misses.is_empty() {
            missed += 1;
            findings.push(Finding::new(format!("flood: {name}"), misses));
        }
    }
    let verdict = if count == 0 { Verdict::Unchecked } else { Verdict::from(missed == 0) };
    findings.push(
        Finding::new("flood: floods with a miss", format!("{missed} of {count}")).require("0", verdict),
    );
    let peak = subject.peak_resident_bytes()?;
    findings.push(
        Finding::new("flood: peak memory of a control node", mib(peak as f64))
            .require(format!("at most {}", mib(MAX_RESIDENT_BYTES as f64)), peak <= MAX_RESIDENT_BYTES),
    );
    Ok(findings)
}

/// Plans a flood of each kind for each client route. An open cluster can't tell a data node from a caller who poses as one.
fn open_floods(routes: &[Route], kinds: &[Kind]) -> Vec<Flood> {
    let mut floods = Vec::new();
    for route in routes.iter().filter(|route| route.group != Group::DataNodes) {
        for &kind in kinds {
            let name = format!("{kind} at {route}");
            floods.push(Flood {
                name,
                kind,
                requests: route.requests(kind),
                tls: None,
                token: None,
                is_forbidden: false,
            });
        }
    }
    floods
}

/// Plans a flood of each kind for each group of routes, without a token and with a reader's.
async fn secure_floods(subject: &Subject<'_>, routes: &[Route], kinds: &[Kind]) -> Result<Vec<Flood>> {
    let reader = Token::generate()?;
    let request = json!({ "name": "flood", "role": "reader", "sha256": reader.digest() });
    control::write::<Value>(subject.testbed.cluster.control(), Method::POST, "/v1/tokens", &request).await?;
    // This connects, but sends no request, and so never the admin's token.
    let admin =
        Access::read_file(&Path::new(&subject.testbed.processes.folder("security")).join("admin.json"))?;
    let tls = Https::new(&Credentials::of_client(&admin)?, NodeKind::Control);

    let mut floods = Vec::new();
    for (caller, token) in [("no token", None), ("a reader's token", Some(reader))] {
        for group in [Group::DataNodes, Group::Operators, Group::Readers] {
            for &kind in kinds {
                let members = routes.iter().filter(|route| route.group == group);
                floods.push(Flood {
                    name: format!("{kind} with {caller} at {group}"),
                    kind,
                    requests: members.flat_map(|route| route.requests(kind)).collect(),
                    tls: Some(tls.clone()),
                    token: token.clone(),
                    is_forbidden: group != Group::Readers,
                });
            }
        }
    }
    Ok(floods)
}
