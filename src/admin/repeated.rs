//! Recognizes an admin command that has already taken effect, so that running it again succeeds.
//!
//! For example, the API rejects the removal of a node or token that doesn't exist. That rejection is right for a mistyped name,
//! but wrong for a script that runs a second time. This module tells the two cases apart by looking for an earlier removal in the
//! cluster's event log.
//!
//! Caveat: once the event log has dropped the event for the removal, the repeated command fails as it would for a mistyped name.

use http::Method;
use ruvector_cluster_protocol::control::Call;
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::{Event, MigrateRequest, Migration, Phase, Shard};
use serde_json::{Value, json};

use super::connected::Connected;
use super::failure::Failure;

/// Something that a command removes. An event records the removal.
#[derive(Clone, Copy)]
pub(super) enum Removal<'a> {
    ControlNode(&'a NodeId),
    DataNode(&'a NodeId),
    Key(&'a NodeId),
    Token(&'a str),
}

impl Removal<'_> {
    /// Returns whether `failure` is a `not_found`, and an event shows that the object was removed.
    pub(super) async fn explains(self, cluster: &Connected, failure: &Failure) -> Result<bool, Failure> {
        if failure.code.as_deref() != Some("not_found") {
            return Ok(false);
        }
        let (kind, id) = match self {
            Self::ControlNode(id) => ("member_removed", id),
            Self::DataNode(id) => ("node_deleted", id),
            Self::Key(id) => ("key_cleared", id),
            Self::Token(name) => return Named::Token(name).was_removed(cluster).await,
        };
        Ok(events(cluster, kind).await?.iter().any(|event| event.node.as_ref() == Some(id)))
    }

    /// Sends the removal request. Returns `{"already_done": true}` if the object was removed earlier.
    pub(super) async fn send(self, cluster: &Connected) -> Result<Value, Failure> {
        let (method, path) = match self {
            Self::ControlNode(id) => (Method::DELETE, format!("/v1/members/{id}")),
            Self::DataNode(id) => (Method::DELETE, format!("/v1/nodes/{id}")),
            Self::Key(id) => (Method::POST, format!("/v1/nodes/{id}/rekey")),
            Self::Token(name) => (Method::DELETE, format!("/v1/tokens/{name}")),
        };
        match cluster.write(method, &path, &json!({})).await {
            Err(failure) if self.explains(cluster, &failure).await? => Ok(json!({ "already_done": true })),
            result => result,
        }
    }
}

/// Something that events know by its name.
#[derive(Clone, Copy)]
pub(super) enum Named<'a> {
    Token(&'a str),
    Alias(&'a str),
    /// By its name or `@id`. It is removed when it is purged.
    Collection(&'a str),
}

impl Named<'_> {
    /// Returns whether an event shows that it was removed.
    pub(super) async fn was_removed(self, cluster: &Connected) -> Result<bool, Failure> {
        let (kind, name) = match self {
            Self::Token(name) => ("token_revoked", name),
            Self::Alias(name) => ("collection_alias_changed", name),
            Self::Collection(name) => ("collection_purged", name),
        };
        let names_it = |event: &Event| event.removed.iter().any(|removed| removed == name);
        Ok(events(cluster, kind).await?.iter().any(names_it))
    }
}

async fn events(cluster: &Connected, kind: &str) -> Result<Vec<Event>, Failure> {
    let (_, events) = cluster.list("events", &Call::get("/v1/events").query("kind", kind)).await?;
    Ok(events)
}

/// Starts a migration, or returns an identical active one. Returns `None` if the copy is already where `request` wants it.
pub(super) async fn start_migration(
    cluster: &Connected,
    request: &MigrateRequest,
) -> Result<Option<Value>, Failure> {
    let failure = match cluster.write(Method::POST, "/v1/migrations", request).await {
        Err(failure) if matches!(failure.code.as_deref(), Some("already_migrating" | "invalid")) => failure,
        result => return result.map(Some),
    };
    let MigrateRequest { shard, to, from, .. } = request;
    // Read the shard last, so that it reflects a migration that ends between the two reads.
    let call = Call::get("/v1/migrations").query("shard", shard);
    let (json, migrations) = cluster.list::<Migration>("migrations", &call).await?;
    let (_, shard) = cluster.get::<Shard>(&format!("/v1/shards/{shard}")).await?;
    let is_primary = shard.primary.as_ref() == Some(to);
    let source = from.as_ref().or(shard.primary.as_ref());
    let is_same = |it: &Migration| {
        it.to.as_ref() == Some(to) && (it.from.as_ref() == source || (from.is_none() && is_primary))
    };
    if let Some(running) = migrations.iter().position(|it| is_same(it) && !it.phase.is_ended()) {
        return Ok(Some(json["migrations"][running].clone()));
    }
    let holds = from.as_ref().map_or(is_primary, |from| {
        let has_left = !shard.primary.iter().chain(&shard.replicas).any(|node| node == from);
        (is_primary || (has_left && shard.in_sync.contains(to)))
            && migrations.iter().any(|it| is_same(it) && it.phase == Phase::Done)
    });
    if holds { Ok(None) } else { Err(failure) }
}

/// Returns whether `node` is the primary of `shard` because of a `force-primary`.
pub(super) async fn was_forced(cluster: &Connected, shard: &Shard, node: &NodeId) -> Result<bool, Failure> {
    let call = Call::get("/v1/events").query("kind", "primary_forced").query("shard", shard.id);
    let (_, events) = cluster.list::<Event>("events", &call).await?;
    Ok(shard.primary.as_ref() == Some(node)
        && events.last().is_some_and(|last| last.node.as_ref() == Some(node)))
}
