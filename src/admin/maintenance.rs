//! `nodes maintenance`: begins or ends a planned outage of a data node.
//!
//! With `--wait`, the command returns once the leader says that the node is safe to stop.

mod blockers;

use std::time::Duration;

use http::Method;
use ruvector_cluster_protocol::control::Call;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::operator::NodeDetails;
use ruvector_cluster_protocol::wire::{Explanation, Intent, MaintenanceRequest};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::caveats;
use super::collections::catalog::all_shards;
use super::connected::{Connected, typed};
use super::failure::Failure;
use super::output::{View, maybe, time};
use super::target::Target;
use super::waiting::{self, Wait};
use crate::config::parse_duration_ms;

/// Primaries that have not moved for this long are diagnosed. Each diagnosis costs a full plan.
const EXPLAIN_AFTER: Duration = Duration::from_secs(3);

#[derive(clap::Args)]
pub(super) struct Maintenance {
    /// The data node
    id: NodeId,
    /// The expected length of the outage, such as 30m, or `end` to end maintenance
    #[arg(value_name = "DURATION", value_parser = span)]
    span: Span,
    #[command(flatten)]
    wait: Wait,
}

#[derive(Clone, Copy)]
enum Span {
    End,
    For { duration_ms: u64 },
}

fn span(text: &str) -> Result<Span, String> {
    if text == "end" {
        Ok(Span::End)
    } else {
        parse_duration_ms(text).map(|duration_ms| Span::For { duration_ms })
    }
}

impl Maintenance {
    pub(super) async fn run(self, target: &Target, cluster: &Connected) -> Result<(), Failure> {
        let (id, path) = (&self.id, format!("/v1/nodes/{}/maintenance", self.id));
        let Span::For { duration_ms } = self.span else {
            let json = cluster.write(Method::DELETE, &path, &json!({})).await?;
            let mut text = format!("{id} is not in maintenance.");
            if matches!(typed::<NodeDetails>(&json)?.node.intent, Intent::Draining | Intent::Drained) {
                text += &format!(" It still takes no copies, until `nodes undrain {id}`.");
            }
            return target.output.print(&json, &View::done(id, &text));
        };
        let mut json = cluster.write(Method::POST, &path, &MaintenanceRequest { duration_ms }).await?;
        blockers::note_all(target, cluster, &typed(&json)?).await;
        caveats::note_pause(target, cluster).await;
        let mut next = "Don't stop it yet: with --wait this command returns once stopping it is safe.";
        if self.wait.wait {
            json = self.until_safe(cluster, duration_ms).await?;
            next = match typed::<NodeDetails>(&json)?.node.primaries {
                0 => "It has no primaries, and the other copies are in sync: it is safe to stop it.",
                _ => "It is the primary only of shards whose copies all fail: it is safe to stop it.",
            };
        }
        let until = maybe(typed::<NodeDetails>(&json)?.maintenance_until.map(time));
        target.output.print(&json, &View::done(id, &format!("{id} is in maintenance until {until}. {next}")))
    }

    async fn until_safe(&self, cluster: &Connected, duration_ms: u64) -> Result<Value, Failure> {
        let (id, mut unchanged) = (&self.id, (u64::MAX, Instant::now()));
        let unfinished = "maintenance continues, and it is not yet safe to stop the node";
        caveats::require_resumed(cluster, unfinished).await?;
        let mut requested = Instant::now();
        waiting::until(self.wait.timeout, unfinished, async |shown| {
            let (json, NodeDetails { node, stop, .. }) = cluster.get(&format!("/v1/nodes/{id}")).await?;
            if node.intent != Intent::Maintenance {
                return Err(Failure::failed(format!(
                    "the maintenance of {id} ended while this command was waiting"
                )));
            }
            // The request must not expire in a long queue, or while another node is down or catches up.
            if requested.elapsed() >= Duration::from_millis(duration_ms / 2) {
                cluster
                    .write(
                        Method::POST,
                        &format!("/v1/nodes/{id}/maintenance"),
                        &MaintenanceRequest { duration_ms },
                    )
                    .await?;
                requested = Instant::now();
            }
            shown.show(&format!("Primaries left on {id}: {}", node.primaries), "");
            let Some(stop) = stop else { return Ok(None) };
            if stop.code != "holds_primaries" {
                shown.notice(if stop.safe { "" } else { &stop.detail });
                return Ok(stop.safe.then_some(json));
            }
            if node.primaries != unchanged.0 {
                unchanged = (node.primaries, Instant::now());
            } else if unchanged.1.elapsed() >= EXPLAIN_AFTER {
                unchanged.1 = Instant::now();
                if let Some(obstacle) = explain_first_primary(cluster, id).await? {
                    shown.notice(&obstacle);
                }
            }
            Ok(None)
        })
        .await
    }
}

/// Explains why the first shard whose primary is on `node` has not moved. Returns `None` if there is no such shard.
async fn explain_first_primary(cluster: &Connected, node: &NodeId) -> Result<Option<String>, Failure> {
    let (_, shards) = all_shards(cluster, &Call::get("/v1/shards").query("node", node)).await?;
    let Some(first) = shards.iter().find(|shard| shard.primary.as_ref() == Some(node)) else {
        return Ok(None);
    };
    let (_, explanation) = cluster.get::<Explanation>(&format!("/v1/shards/{}/explain", first.id)).await?;
    Ok(Some(explanation.summary))
}
