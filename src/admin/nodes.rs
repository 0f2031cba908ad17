//! `nodes`: lists, updates and removes data nodes.

use http::Method;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::Intent;
use ruvector_cluster_protocol::wire::operator::NodeDetails;
use serde_json::json;

use super::caveats;
use super::connected::{filtered, typed};
use super::drain::{self, Drain};
use super::failure::Failure;
use super::maintenance::Maintenance;
use super::node_edit::Fields;
use super::output::{View, list, maybe, time, word};
use super::repeated::Removal;
use super::target::Target;
use crate::text::{bytes, percent, some};

#[derive(clap::Subcommand)]
pub(super) enum Verb {
    /// List the data nodes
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
    /// Undo a drain, so that the nodes can be assigned copies again
    Undrain {
        /// The data nodes
        #[arg(required = true, value_name = "ID")]
        ids: Vec<NodeId>,
    },
    /// Take a data node out of service temporarily: its primary roles move, but its copies are not rebuilt elsewhere
    Maintenance(Maintenance),
    /// Remove data nodes that are drained, or down with in-sync copies of their shards elsewhere; stop them first
    Remove {
        /// The data nodes
        #[arg(required = true, value_name = "ID")]
        ids: Vec<NodeId>,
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
                target.output.print(&json, &view(&nodes))
            }
            Self::Show { id } => {
                let (json, node) = cluster.get::<NodeDetails>(&format!("/v1/nodes/{id}")).await?;
                let progress = drain::progress(&node).map(|(step, figures)| step + &figures);
                let shards =
                    format!("Shards: {}", maybe(node.node.shards.first().map(|_| some(&node.node.shards))));
                let below = [shards].into_iter().chain(progress).chain(drain::obstacles(&node)).collect();
                target.output.print(&json, &View { below, ..view(&[node]).upright() })
            }
            Self::Set { id, fields } => {
                let json = fields.send(&cluster, &id).await?;
                target.output.print(&json, &view(&[typed(&json)?]).upright())
            }
            Self::Drain(drain) => drain.run(target, &cluster).await,
            Self::Undrain { ids } => {
                for id in &ids {
                    let (_, before) = cluster.get::<NodeDetails>(&format!("/v1/nodes/{id}")).await?;
                    let json =
                        cluster.write(Method::DELETE, &format!("/v1/nodes/{id}/drain"), &json!({})).await?;
                    let outcome = match before.node.intent {
                        Intent::Draining | Intent::Drained => "is no longer drained".to_owned(),
                        Intent::Schedulable => "is not drained, so nothing was changed".to_owned(),
                        Intent::Maintenance => format!(
                            "is not drained, and stays in maintenance until `nodes maintenance {id} end`"
                        ),
                    };
                    done(json, id, &outcome)?;
                }
                Ok(())
            }
            Self::Maintenance(maintenance) => maintenance.run(target, &cluster).await,
            Self::Remove { ids } => {
                for id in &ids {
                    let json = Removal::DataNode(id).send(&cluster).await?;
                    done(json, id, "is removed. If it is still running, it will register again")?;
                }
                Ok(())
            }
            Self::Rekey { id } => {
                let json = Removal::Key(&id).send(&cluster).await?;
                let text = format!(
                    "The key of {id} is revoked. The node gets a new one as soon as its access file has a valid join token.\n\
                     If the key has leaked, run `ruvector-cluster security rotate` too."
                );
                target.output.print(&json, &View::text(&text))
            }
        };
        if may_release && result.is_ok() {
            caveats::note_release(&cluster).await;
        }
        result
    }
}

pub(super) fn view(nodes: &[NodeDetails]) -> View {
    let row = |NodeDetails { node, usage, maintenance_until, starting, .. }: &NodeDetails| {
        let disk = usage.disk_total_bytes.zip(usage.disk_free_bytes);
        let disk = disk.map(|(total, free)| {
            format!("{}% of {}", percent(total.saturating_sub(free), total), bytes(total))
        });
        vec![
            node.id.to_string(),
            starting.map_or(word(&node.status), |start| {
                let stalled = if start.stalled { ", stalled" } else { "" };
                format!("starting {}/{}{stalled}", start.copies_opened, start.copies_total)
            }),
            maintenance_until
                .map_or(word(&node.intent), |until| format!("maintenance until {}", time(until))),
            maybe(node.zone.as_ref()),
            maybe(node.rack.as_ref()),
            node.shards.len().to_string(),
            node.primaries.to_string(),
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
        ]
    };
    View {
        columns: &["NODE", "STATUS", "INTENT", "ZONE", "RACK", "COPIES", "PRIMARIES", "DISK", "VECTORS"],
        wide_columns: &["SIZE", "ADDRESS", "CAPACITY", "READS/S", "WRITES/S", "HEARD", "LABELS"],
        rows: nodes.iter().map(row).collect(),
        ..View::default()
    }
}
