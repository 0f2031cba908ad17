//! `nodes`: lists, updates and removes data nodes.

use std::collections::BTreeMap;
use std::slice;

use futures::future::OptionFuture;
use futures::{StreamExt, TryStreamExt, stream};
use http::Method;
use ruvector_cluster_protocol::control::Call;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::operator::NodeDetails;
use ruvector_cluster_protocol::wire::{Intent, NodeSetStatus, NodeStatus};
use ruvector_cluster_security::Credentials;
use serde_json::{Value, json};

use super::caveats;
use super::collections::catalog::{Catalog, shard_id};
use super::connected::{Connected, filtered, typed};
use super::drain::{self, Drain};
use super::failure::Failure;
use super::maintenance::Maintenance;
use super::node_edit::Fields;
use super::node_set::{self, NodeSet, Requests};
use super::output::{View, list, maybe, time, word, yes_or_no};
use super::repeated::Removal;
use super::target::Target;
use super::terminal::{Consent, note};
use crate::engine::metadata::ShardRef;
use crate::engine::text::{bytes, counted, percent, some};

/// The number of concurrent requests of `nodes remove --dead`. They share the log's syncs.
const REMOVALS_IN_FLIGHT: usize = 8;

#[derive(clap::Subcommand)]
pub(super) enum Verb {
    /// List the data nodes; MEMORY and DISK are the shares in use
    List {
        /// Only nodes in this rack
        #[arg(long)]
        rack: Option<String>,
        /// Only nodes in this zone
        #[arg(long)]
        zone: Option<String>,
    },
    /// Show one data node
    Show {
        /// The data node
        id: NodeId,
    },
    /// Update a data node's capacity, rack, zone or labels; at a restart, its own options replace all but the labels
    Set {
        /// The data node
        id: NodeId,
        #[command(flatten)]
        fields: Fields,
    },
    /// Move all shard copies off data nodes permanently; with --wait, returns when it is safe to stop them
    Drain(Drain),
    /// Undo a drain: cancel its unfinished transfers, and let the nodes take copies again
    Undrain(NodeSet),
    /// Take data nodes out of service temporarily: their primary roles move, but their copies are not rebuilt elsewhere
    #[command(override_usage = "ruvector-cluster nodes maintenance [OPTIONS] [ID]... <DURATION|end>")]
    Maintenance(Maintenance),
    /// Remove data nodes that are drained, or down with in-sync copies of their shards elsewhere; stop them first
    Remove {
        /// The data nodes
        #[arg(required_unless_present = "dead", value_name = "ID")]
        ids: Vec<NodeId>,
        /// Remove all nodes that are down and hold no copies, unless they are starting or in maintenance
        #[arg(long, conflicts_with = "ids")]
        dead: bool,
    },
    /// Give up the copies that a data node brought along when it joined, so that the cluster may delete or overwrite them
    Discard {
        /// The data node
        id: NodeId,
        /// Only its copy of this shard
        #[arg(long, value_name = "ID")]
        shard: Option<ShardRef>,
        /// Confirm that the rows of these copies will be lost
        #[arg(long, required = true)]
        accept_data_loss: bool,
        #[command(flatten)]
        consent: Consent,
    },
    /// Revoke a data node's lost or leaked key; the node then needs a join token to get a new one
    Rekey {
        /// The data node
        id: NodeId,
    },
}

impl Verb {
    pub(super) async fn run(self, target: &Target) -> Result<(), Failure> {
        let cluster = target.connect_for_data().await?;
        let done = |json, id: &NodeId, outcome: &str| {
            target.output.print(&json, &View::done(id, &format!("{id} {outcome}.")))
        };
        let may_release = matches!(self, Self::Drain(_) | Self::Remove { .. })
            && !caveats::is_default_unused(&cluster).await;
        let result = match self {
            Self::List { rack, zone } => {
                let (json, nodes) =
                    cluster.list("nodes", &filtered("/v1/nodes", &[("rack", rack), ("zone", zone)])).await?;
                target.output.print(
                    &json,
                    &View {
                        below: mixed_versions(&nodes),
                        ..view(&nodes, &catalog_for(&cluster, &nodes).await)
                    },
                )
            }
            Self::Show { id } => {
                let (json, node) = cluster.get::<NodeDetails>(&format!("/v1/nodes/{id}")).await?;
                let catalog = catalog_for(&cluster, slice::from_ref(&node)).await;
                let below = remarks(&node, &catalog);
                target.output.print(&json, &View { below, ..view(&[node], &catalog).upright() })
            }
            Self::Set { id, fields } => {
                let json = fields.send(&cluster, &id).await?;
                let nodes = [typed(&json)?];
                target.output.print(&json, &view(&nodes, &catalog_for(&cluster, &nodes).await).upright())
            }
            Self::Drain(drain) => drain.run(target, &cluster).await,
            Self::Undrain(nodes) => undrain(target, &cluster, &nodes).await,
            Self::Maintenance(maintenance) => maintenance.run(target, &cluster).await,
            Self::Remove { dead: true, .. } => remove_dead(target, &cluster).await,
            Self::Remove { ids, .. } => {
                let text = if cluster.credentials.as_ref().is_some_and(Credentials::uses_external_ca) {
                    "is removed. Its certificates are refused until you run `security readmit`"
                } else {
                    "is removed. If it is still running, it will register again, as drained"
                };
                for id in &ids {
                    let json = Removal::DataNode(id).send(&cluster).await?;
                    done(json, id, text)?;
                }
                Ok(())
            }
            Self::Discard { id, shard, accept_data_loss, consent } => {
                let what = shard
                    .as_ref()
                    .map_or("all copies".to_owned(), |shard| format!("the copy of shard {shard}"));
                let shard = OptionFuture::from(shard.as_ref().map(|shard| shard_id(&cluster, shard)))
                    .await
                    .transpose()?;
                consent.confirm(&format!(
                    "The cluster may then delete or overwrite {what} that {id} brought along."
                ))?;
                let request = json!({"shard": shard, "accept_data_loss": accept_data_loss});
                let json = cluster.write(Method::POST, &format!("/v1/nodes/{id}/discard"), &request).await?;
                done(json, &id, &format!("has given up {what} that it brought along"))
            }
            Self::Rekey { id } => rekey(target, &cluster, &id).await,
        };
        if may_release && result.is_ok() {
            caveats::note_release(&cluster).await;
        }
        result
    }
}

async fn undrain(target: &Target, cluster: &Connected, nodes: &NodeSet) -> Result<(), Failure> {
    let ids = match nodes.requests(cluster).await? {
        Requests::Each(ids) => ids,
        Requests::Whole(select) => {
            let json =
                cluster.write(Method::POST, "/v1/node-set/undrain", &json!({ "select": select })).await?;
            let status: NodeSetStatus = typed(&json)?;
            return target.output.print(&json, &node_set::done(&status.nodes, "none is drained now."));
        }
    };
    for id in &ids {
        let (_, before) = cluster.get::<NodeDetails>(&format!("/v1/nodes/{id}")).await?;
        let json = cluster.write(Method::DELETE, &format!("/v1/nodes/{id}/drain"), &json!({})).await?;
        let outcome = match before.node.intent {
            Intent::Draining | Intent::Drained => "is no longer drained".to_owned(),
            Intent::Schedulable => "is not drained, so nothing was changed".to_owned(),
            Intent::Maintenance => {
                format!("is not drained, and stays in maintenance until `nodes maintenance {id} end`")
            }
        };
        target.output.print(&json, &View::done(id, &format!("{id} {outcome}.")))?;
    }
    Ok(())
}

/// Fetches the collections only if a node is a server of a named one.
async fn catalog_for(cluster: &Connected, nodes: &[NodeDetails]) -> Catalog {
    if nodes.iter().any(|node| node.collection.is_some()) {
        Catalog::for_names(cluster).await
    } else {
        Catalog::default()
    }
}

/// Returns the lines below the table of `nodes show`.
fn remarks(node: &NodeDetails, catalog: &Catalog) -> Vec<String> {
    let progress = drain::progress(node).map(|(step, figures)| step + &figures);
    let names = some(node.node.shards.iter().map(|shard| catalog.shard_name(*shard)));
    let shards = format!("Shards: {}", maybe((!names.is_empty()).then_some(names)));
    let stop =
        node.stop.as_ref().map(|stop| format!("Safe to stop: {} ({}).", yes_or_no(stop.safe), stop.detail));
    let slow = node.slow.as_ref().map(|slow| format!("{}.", slow.detail));
    let drain = progress.into_iter().chain(drain::obstacles(node, catalog));
    [shards].into_iter().chain(slow).chain(drain).chain(stop).collect()
}

async fn rekey(target: &Target, cluster: &Connected, id: &NodeId) -> Result<(), Failure> {
    let json = Removal::Key(id).send(cluster).await?;
    let text = format!(
        "The key of {id} is revoked. The node gets a new one as soon as its access file has a valid join token.\n\
         If the key has leaked, run `ruvector-cluster security rotate` too."
    );
    target.output.print(&json, &View::text(&text))
}

async fn remove_dead(target: &Target, cluster: &Connected) -> Result<(), Failure> {
    let (_, mut nodes) = cluster.list::<NodeDetails>("nodes", &Call::get("/v1/nodes")).await?;
    nodes.retain(|details| details.node.status == NodeStatus::Down);
    let (kept, nodes): (Vec<_>, Vec<_>) =
        nodes.into_iter().partition(|NodeDetails { node, starting, holds_data, .. }| {
            let holds_data = holds_data.unwrap_or(!node.shards.is_empty());
            starting.is_some() || node.intent == Intent::Maintenance || holds_data
        });
    let removals = stream::iter(nodes).map(|details| remove_if_unchanged(cluster, details));
    let removed: Vec<Option<NodeId>> = removals.buffered(REMOVALS_IN_FLIGHT).try_collect().await?;
    let removed: Vec<NodeId> = removed.into_iter().flatten().collect();
    if !kept.is_empty() {
        let kept = some(kept.iter().map(|details| &details.node.id));
        note(&format!("Kept the down nodes that hold copies, are starting, or are in maintenance: {kept}."));
    }
    let text = match removed.len() {
        0 => "No data node was removed.".to_owned(),
        count => format!("Removed {}: {}.", counted(count, "data node"), some(&removed)),
    };
    let rows = removed.iter().map(|id| vec![id.to_string()]).collect();
    target.output.print(&json!({ "removed": removed }), &View { rows, ..View::text(&text) })
}

/// Returns `None` if the node has changed since it was listed, as it does when it returns.
async fn remove_if_unchanged(cluster: &Connected, details: NodeDetails) -> Result<Option<NodeId>, Failure> {
    let node = details.node;
    let call = Call::write(Method::DELETE, format!("/v1/nodes/{}", node.id), &json!({}))?;
    match cluster.control.send::<Value>(&call.if_match(node.revision)).await.map_err(Failure::from) {
        Ok(_) => Ok(Some(node.id)),
        Err(failure) if failure.is("precondition_failed") || failure.is("not_found") => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// Returns a line for each version of the running nodes, if they differ.
fn mixed_versions(nodes: &[NodeDetails]) -> Vec<String> {
    let mut by_version: BTreeMap<&str, Vec<&NodeId>> = BTreeMap::new();
    for details in nodes.iter().filter(|details| details.node.status != NodeStatus::Down) {
        by_version.entry(details.version.as_deref().unwrap_or("unknown")).or_default().push(&details.node.id);
    }
    if by_version.len() < 2 {
        return Vec::new();
    }
    by_version.into_iter().map(|(version, ids)| format!("Version {version}: {}", some(ids))).collect()
}

/// Formats the use of a memory or disk, like `40% of 10.0 GiB`.
pub(super) fn fullness(used_bytes: u64, total_bytes: u64) -> String {
    format!("{}% of {}", percent(used_bytes, total_bytes), bytes(total_bytes))
}

/// The table has a column for the collection of attached servers, unless it has none or they all serve `default`.
pub(super) fn view(nodes: &[NodeDetails], catalog: &Catalog) -> View {
    static COLUMNS: [&str; 11] = [
        "NODE",
        "STATUS",
        "INTENT",
        "ZONE",
        "RACK",
        "COPIES",
        "PRIMARIES",
        "MEMORY",
        "DISK",
        "VECTORS",
        "COLLECTION",
    ];
    let served =
        |details: &NodeDetails| details.attached.as_ref().map(|_| catalog.name_of(details.collection));
    let has_servers = nodes.iter().any(|details| details.attached.is_some());
    let has_column = has_servers
        && !nodes.iter().all(|details| details.attached.is_some() && details.collection.is_none());
    let row = |details: &NodeDetails| {
        let mut cells = cells(details);
        if has_column {
            cells.insert(COLUMNS.len() - 1, maybe(served(details)));
        }
        cells
    };
    View {
        columns: if has_column { &COLUMNS } else { &COLUMNS[..COLUMNS.len() - 1] },
        wide_columns: &["SIZE", "ADDRESS", "CAPACITY", "READS/S", "WRITES/S", "HEARD", "LABELS", "VERSION"],
        rows: nodes.iter().map(row).collect(),
        ..View::default()
    }
}

fn cells(details: &NodeDetails) -> Vec<String> {
    let NodeDetails { node, usage, maintenance_until, starting, slow, version, .. } = details;
    let intent = match maintenance_until {
        _ if details.waits_for_turn => "waits for maintenance".to_owned(),
        Some(until) => format!("maintenance until {}", time(*until)),
        None => word(&node.intent),
    };
    let slow = slow.as_ref().map_or("", |slow| if slow.set_aside { ", set aside" } else { ", slow" });
    let disk = usage.disk_total_bytes.zip(usage.disk_free_bytes);
    let disk = disk.map(|(total, free)| fullness(total.saturating_sub(free), total));
    let memory = usage.memory_used_bytes.zip(usage.memory_total_bytes);
    vec![
        node.id.to_string(),
        starting.map_or(word(&node.status) + slow, |start| {
            let stalled = if start.stalled { ", stalled" } else { "" };
            format!("starting {}/{}{stalled}", start.copies_opened, start.copies_total)
        }),
        intent,
        maybe(node.zone.as_ref()),
        maybe(node.rack.as_ref()),
        node.shards.len().to_string(),
        node.primaries.to_string(),
        maybe(memory.map(|(used, total)| fullness(used, total))),
        maybe(disk),
        maybe(usage.vectors),
        maybe(node.size_bytes.map(bytes))
            + &node.capacity_bytes.map_or(String::new(), |limit| format!(" of {}", bytes(limit))),
        node.addr.clone(),
        word(&node.capacity),
        maybe(usage.reads_per_s),
        maybe(usage.writes_per_s),
        maybe(node.last_heartbeat.map(time)),
        list(node.labels.iter().map(|(key, value)| format!("{key}={value}"))),
        maybe(version.as_ref()),
    ]
}
