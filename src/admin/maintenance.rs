//! `nodes maintenance`: begins or ends a planned outage of a data node.
//!
//! With `--wait`, the command returns once the leader says that the node is safe to stop. If the cluster is too old to say, the
//! command decides by itself (`health/safe_to_stop.rs`).

mod blockers;

use std::time::Duration;

use http::Method;
use ruvector_cluster_protocol::control::Call;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::operator::NodeDetails;
use ruvector_cluster_protocol::wire::{
    ClusterView, Explanation, Intent, MaintenanceRequest, RuntimeSettings, ShardDetails,
};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::caveats;
use super::collections::catalog::{Catalog, all_shards};
use super::connected::{Connected, typed};
use super::failure::Failure;
use super::output::{View, list, maybe, time};
use super::target::Target;
use super::waiting::{self, Wait};
use crate::config::parse_duration_ms;
use crate::engine::health::safe_to_stop::{self, Redundancy, Shortfall};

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
        let shards = async || all_shards(cluster, &Call::get("/v1/shards").query("node", id)).await;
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
            if let Some(stop) = stop.as_ref().filter(|stop| stop.code != "holds_primaries") {
                shown.notice(if stop.safe { "" } else { &stop.detail });
                return Ok(stop.safe.then_some(json));
            }
            let is_new = node.primaries != unchanged.0;
            if !is_new && unchanged.1.elapsed() < EXPLAIN_AFTER {
                return Ok(None);
            }
            unchanged = (node.primaries, Instant::now());
            let (_, shards) = shards().await?;
            let obstacle = match safe_to_stop::first_primary(id, &shards) {
                Some(_) if is_new => return Ok(None),
                Some(shard) => {
                    Some(cluster.get::<Explanation>(&format!("/v1/shards/{shard}/explain")).await?.1.summary)
                }
                None if stop.is_some() => return Ok(None),
                None => missing_copies(cluster, &shards).await?,
            };
            shown.notice(obstacle.as_deref().unwrap_or_default());
            Ok(obstacle.is_none().then_some(json))
        })
        .await
    }
}

/// Describes the first of `shards` that would have too few copies. Reads the settings each time, since the
/// operator may change them to end the wait.
async fn missing_copies(cluster: &Connected, shards: &[ShardDetails]) -> Result<Option<String>, Failure> {
    let (_, ClusterView { replication_factor, .. }) = cluster.get("/v1/cluster").await?;
    let min_in_sync = match cluster.control.send::<RuntimeSettings>(&Call::get("/v1/settings")).await {
        // The oldest control nodes have no settings.
        Err(error) if error.status() == Some(404) => 1,
        response => response?.body.min_in_sync.unwrap_or(1),
    };
    let (_, nodes) = cluster.list::<NodeDetails>("nodes", &Call::get("/v1/nodes")).await?;
    let has_named = shards.iter().any(|shard| shard.collection.is_some());
    let catalog = if has_named { Catalog::fetch(cluster).await? } else { Catalog::default() };
    let redundancy_of = |shard: &ShardDetails| match catalog.of_shard(shard) {
        Some(own) => Redundancy { replication_factor: own.replication_factor, min_in_sync: own.min_in_sync },
        None => Redundancy { replication_factor, min_in_sync },
    };
    let shortfall = safe_to_stop::first_shortfall(shards, &nodes, redundancy_of);
    let Some(Shortfall { shard, remaining, unavailable }) = shortfall else { return Ok(None) };
    let Redundancy { replication_factor, min_in_sync } = redundancy_of(shard);
    let of = shard.collection.map(|_| format!(" of {}", catalog.name_of(shard))).unwrap_or_default();
    let mut text = format!(
        "Shard {}{of} would be left with {remaining} of {replication_factor} copies. Down, out of sync or \
         in maintenance: {}",
        shard.shard.id,
        list(unavailable)
    );
    if min_in_sync > 1 && remaining < min_in_sync as usize {
        text += &format!(". It would refuse writes, because min_in_sync is {min_in_sync}");
    }
    Ok(Some(text))
}
