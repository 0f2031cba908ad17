//! `debug bundle`: saves everything that a bug report needs in one JSON file.

use std::path::PathBuf;
use std::time::Duration;

use futures::{StreamExt, stream};
use ruvector_cluster_protocol::causes::with_causes;
use ruvector_cluster_protocol::wire::Node;
use ruvector_cluster_protocol::wire::operator::ClusterStatus;
use ruvector_cluster_security::{Https, NodeKind, send};
use serde_json::{Value, json};

use super::connected::{Connected, filtered, typed};
use super::failure::Failure;
use super::new_file::NewFile;
use super::output::View;
use super::target::Target;
use super::terminal::Progress;
use crate::text::{bytes, some};

/// The number of nodes queried concurrently, and the timeout and size limit of each response.
const AT_ONCE: usize = 32;
const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_ANSWER_BYTES: usize = 32 << 20;

#[derive(clap::Subcommand)]
pub(super) enum Verb {
    /// Save the status, events, and each node's version, settings, metrics and last log lines; works without a leader
    Bundle {
        /// A JSON file. It has addresses, names and labels, and no tokens or keys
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
        let mut lacking = Vec::new();
        let mut missing = |name: &str, why: &Failure| {
            lacking.push(name.to_owned());
            json!({ "error": why.to_string() })
        };
        if status.cluster_id.is_some() {
            let stale = [("consistency", (!status.from_leader).then(|| "stale".to_owned()))];
            for name in ["nodes", "shards", "migrations", "events"] {
                let listed =
                    cluster.first_of(name, &filtered(&format!("/v1/{name}"), &stale), usize::MAX).await;
                bundle[name] = listed.map_or_else(|why| missing(name, &why), Value::from);
            }
            let policy = cluster.control.send(&filtered("/v1/rebalance/policy", &stale)).await;
            bundle["policy"] = policy.map_or_else(|why| missing("policy", &why.into()), |answer| answer.body);
        }
        let control = status
            .control_nodes
            .into_iter()
            .map(|node| (NodeKind::Control, node.member.id.into(), node.member.client_url));
        let data = typed::<Vec<Node>>(&bundle["nodes"]).unwrap_or_default().into_iter();
        let all =
            control.chain(data.map(|node| (NodeKind::Data, node.id.into(), format!("http://{}", node.addr))));
        lacking.extend(add_processes(&mut bundle, &cluster, all.collect()).await?);
        let content = format!("{bundle:#}\n");
        file.write(content.as_bytes())?;
        file.keep()?;
        let mut text = format!(
            "Saved {} ({}). Read it before you pass it on.",
            path.display(),
            bytes(content.len() as u64)
        );
        if !lacking.is_empty() {
            text = format!("{text}\nIt lacks parts of {}, and says why.", some(&lacking));
        }
        target.output.print(
            &json!({ "file": path.to_string_lossy(), "incomplete": lacking }),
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
    let ask = async |(kind, id, url): (NodeKind, String, String)| {
        let tls = cluster.credentials.as_ref().map(|credentials| Https::new(credentials, kind));
        let get = async |path: &str| {
            let answer =
                tokio::time::timeout(TIMEOUT, fetch(tls.as_ref(), http.get(format!("{url}{path}")))).await;
            answer.unwrap_or_else(|_| Err("no answer in time".to_owned()))
        };
        let (debug, metrics) = tokio::join!(get("/v1/debug"), get("/metrics"));
        (kind, id, [("debug", debug), ("metrics", metrics)])
    };
    let (mut progress, mut lacking, count) = (Progress::default(), Vec::new(), all.len());
    let mut answers = stream::iter(all).map(&ask).buffer_unordered(AT_ONCE).enumerate();
    while let Some((done, (kind, id, parts))) = answers.next().await {
        progress.show(&format!("Asking {count} nodes"), &format!(": {} done", done + 1));
        lacking.extend(parts.iter().any(|(_, part)| part.is_err()).then(|| id.clone()));
        let group = if kind == NodeKind::Control { "control_nodes" } else { "data_nodes" };
        for (name, part) in parts {
            bundle[group][&id][name] = part.unwrap_or_else(|why| json!({ "error": why }));
        }
    }
    lacking.sort();
    Ok(lacking)
}

/// Fetches a response as JSON, or else as an array of its lines.
async fn fetch(tls: Option<&Https>, request: reqwest::RequestBuilder) -> Result<Value, String> {
    let mut answer = send(tls, request).await.map_err(|error| with_causes(&error))?;
    if !answer.status().is_success() {
        return Err(answer.status().to_string());
    }
    let mut body = Vec::new();
    while let Some(piece) = answer.chunk().await.map_err(|error| with_causes(&error))? {
        body.extend_from_slice(&piece);
        if body.len() > MAX_ANSWER_BYTES {
            return Err("the answer is too long".to_owned());
        }
    }
    Ok(serde_json::from_slice(&body).unwrap_or_else(|_| String::from_utf8_lossy(&body).lines().collect()))
}
