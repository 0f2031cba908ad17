//! The cells of the fault table that split a shard. Their *source* is the primary, and their *target* is a replica.
//!
//! A split sends no reports. Stalled disks keep it in its stage instead, or a migration of its shard while it is queued.

use http::Method;
use ruvector_cluster::unstable::metadata::Metadata;
use ruvector_cluster_protocol::wire::{Phase, SplitPhase};
use ruvector_cluster_witness::ApiRequest;
use serde_json::json;

use super::parties::{Parties, neighbour, withheld};
use super::rig::{REACHED_WITHIN, Rig, SHARDS, Step, broken};
use super::witness::copies_on_disks;
use super::{Kind, Stage};
use crate::data::store::Stall;

/// The data nodes learn of a new phase within this time.
const DELIVERED_MS: u64 = 50;

/// Returns the path that starts and cancels the cell's split.
pub(super) fn path() -> String {
    format!("/v1/shards/{}/split", SHARDS.0)
}

impl Rig {
    /// Drives the split to the cell's stage, where it stays until it is released.
    pub(super) async fn begin_split(&mut self, state: &Metadata, parties: &Parties) -> Step {
        let stage = self.cell.stage;
        self.cluster.set_stalls(|| match stage {
            Stage::Committed => Some(Stall::BeforeCut),
            Stage::HalfCut => Some(Stall::WithinCut),
            _ => Some(Stall::Building),
        });
        if let Some(row) = state.shard(SHARDS.0).filter(|_| stage == Stage::Queued) {
            let from = row.replicas.iter().find(|node| Some(*node) != parties.to.as_ref());
            let to = from.and_then(|from| neighbour(state, row, from));
            self.cluster.world.net.withhold(Some(withheld(Stage::Preparing, None)));
            let id = self.migrate(SHARDS.0, Kind::MoveReplica, from.cloned(), to).await?;
            self.reach(id, Phase::Preparing).await?;
        }
        let reply = self.ask(ApiRequest::write(Method::POST, path(), Some(json!({})))).await?;
        let is_there = |rig: &Self, state: &Metadata| {
            let (phase, cuts) = (state.split_of(SHARDS.0).map(|split| split.phase), state.cuts_of(SHARDS.0));
            let disks = copies_on_disks(&rig.cluster);
            let halves =
                cuts.first().map(|cut| disks.values().filter(|held| held.contains(&cut.into)).count());
            match stage {
                Stage::Committed => halves == Some(0),
                Stage::HalfCut => halves == Some(state.replication_factor()),
                Stage::Dividing => phase == Some(SplitPhase::Dividing),
                _ => phase == Some(SplitPhase::Queued),
            }
        };
        if !self.wait(REACHED_WITHIN, is_there).await {
            return broken("the phase is reached", format!("{}: {}", reply.body, self.describe()));
        }
        self.sleep_ms(DELIVERED_MS).await;
        Ok(())
    }
}
