//! `debug bundle`: saves everything that a bug report needs in one JSON file.

use std::path::PathBuf;
use std::time::Duration;

use futures::{StreamExt, stream};
use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::wire::operator::ClusterStatus;
use ruvector_cluster_protocol::wire::operator::NodeDetails;
use ruvector_cluster_security::{Https, NodeKind, send};
use serde_json::{Value, json};

use super::collections::catalog::{Catalog, all_shards};
use super::connected::{Connected, filtered, typed};
use super::failure::Failure;
use super::new_file::NewFile;
use super::output::{View, counted};
use super::target::Target;
use super::terminal::Progress;
use crate::engine::text::{bytes, some};

/// The number of nodes queried concurrently, and the timeout and size limit of each response.
const CONCURRENCY: usize = 32;
const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_RESPONSE_BYTES: usize = 32 << 20;

#[derive(clap::Subcommand)]
pub(super) enum Verb {
    /// Save the status, events, and each node's version, settings, metrics and last 500 log lines; works without a leader
    #[command(after_help = "The file also has the nodes, collections, shards, migrations and the policy.")]
    Bundle {
        /// The JSON file to write; it contains addresses, names and labels, but no tokens or keys
        file: PathBuf,
    },
}

impl Verb {
    pub(super) async fn run(self, target: &Target) -> Result<(), Failure> {
        let Self::Bundle { file: path } = self;
        let (mut file, cluster) = (NewFile::create(&path)?, target.connect_to_survivor().await?);
        // Reject a caller without the admin role once here, instead of at each node.
        cluster.get::<Value>("/v1/debug").await?;
        let (json, status) = cluster.get::<ClusterStatus>("/v1/status").await?;
        let mut bundle = json!({ "made_by": env!("CARGO_PKG_VERSION"), "status": json, "nodes": [] });
        let mut incomplete = Vec::new();
        let mut missing = |name: &str, why: &Failure| {
            incomplete.push(name.to_owned());
            json!({ "error": why.to_string() })
        };
        if status.cluster_id.is_some() {
            let stale = [("consistency", (!status.from_leader).then(|| "stale".to_owned()))];
            for name in ["nodes", "migrations", "events"] {
                let listed =
                    cluster.first_of(name, &filtered(&format!("/v1/{name}"), &stale), usize::MAX).await;
                bundle[name] = listed.map_or_else(|why| missing(name, &why), Value::from);
            }
            let shards = all_shards(&cluster, &filtered("/v1/shards", &stale)).await;
            bundle["shards"] =
                shards.map_or_else(|why| missing("shards", &why), |(mut json, _)| json["shards"].take());
            match Catalog::fetch_with(&cluster, stale[0].1.as_deref().unwrap_or("linearizable")).await {
                Ok(catalog) if catalog.has_named() => bundle["collections"] = json!(catalog.0),
                Ok(_) => {}
                Err(why) => bundle["collections"] = missing("collections", &why),
            }
            let policy = cluster.control.send(&filtered("/v1/rebalance/policy", &stale)).await;
            bundle["policy"] =
                policy.map_or_else(|why| missing("policy", &why.into()), |response| response.body);
        }
        let control = status
            .control_nodes
            .into_iter()
            .map(|node| (NodeKind::Control, node.member.id.into(), node.member.client_url));
        let data = typed::<Vec<NodeDetails>>(&bundle["nodes"]).unwrap_or_default();
        let data = data.into_iter().map(|details| details.node);
        let all =
            control.chain(data.map(|node| (NodeKind::Data, node.id.into(), format!("http://{}", node.addr))));
        incomplete.extend(add_processes(&mut bundle, &cluster, all.collect()).await?);
        let content = format!("{bundle:#}\n");
        file.write(content.as_bytes())?;
        file.persist()?;
        let mut text = format!(
            "Saved {} ({}). Review it before you share it.",
            path.display(),
            bytes(content.len() as u64)
        );
        if !incomplete.is_empty() {
            text = format!("{text}\nIt is incomplete for {}; the errors are in the file.", some(&incomplete));
        }
        target.output.print(
            &json!({ "file": path.to_string_lossy(), "incomplete": incomplete }),
            &View::done(path.display(), &text),
        )
    }
}

/// Adds each node's debug report and metrics. Returns the names of the nodes for which a request failed.
async fn add_processes(
    bundle: &mut Value,
    cluster: &Connected,
    all: Vec<(NodeKind, String, String)>,
) -> Result<Vec<String>, Failure> {
    let http = reqwest::Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none());
    let http = http.build().map_err(Failure::failed)?;
    let query = async |(kind, id, url): (NodeKind, String, String)| {
        let tls = cluster.credentials.as_ref().map(|credentials| Https::new(credentials, kind));
        let get = async |path: &str| {
            let response =
                tokio::time::timeout(TIMEOUT, fetch(tls.as_ref(), http.get(format!("{url}{path}")))).await;
            response.unwrap_or_else(|_| Err("the request timed out".to_owned()))
        };
        let (debug, metrics) = tokio::join!(get("/v1/debug"), get("/metrics"));
        (kind, id, [("debug", debug), ("metrics", metrics)])
    };
    let (mut progress, mut incomplete, count) = (Progress::default(), Vec::new(), all.len());
    let mut responses = stream::iter(all).map(&query).buffer_unordered(CONCURRENCY).enumerate();
    while let Some((done, (kind, id, parts))) = responses.next().await {
        progress.show(&format!("Querying {}", counted(count, "node")), &format!(": {} done", done + 1));
        incomplete.extend(parts.iter().any(|(_, part)| part.is_err()).then(|| id.clone()));
        let group = if kind == NodeKind::Control { "control_nodes" } else { "data_nodes" };
        for (name, part) in parts {
            bundle[group][&id][name] = part.unwrap_or_else(|why| json!({ "error": why }));
        }
    }
    incomplete.sort();
    Ok(incomplete)
}

/// Fetches a response as JSON, or else as an array of its lines.
async fn fetch(tls: Option<&Https>, request: reqwest::RequestBuilder) -> Result<Value, String> {
    let mut response = send(tls, request).await.map_err(|error| with_causes(&error))?;
    if !response.status().is_success() {
        return Err(response.status().to_string());
    }
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(|error| with_causes(&error))? {
        body.extend_from_slice(&chunk);
        if body.len() > MAX_RESPONSE_BYTES {
            return Err("the response is too large".to_owned());
        }
    }
    Ok(serde_json::from_slice(&body).unwrap_or_else(|_| String::from_utf8_lossy(&body).lines().collect()))
}
