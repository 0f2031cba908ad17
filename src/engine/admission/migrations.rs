//! Admits the migrations that an operator requests: a single move, or a rebalancing. Also admits what-if plans.

use ruvector_cluster_protocol::wire::{Forecast, MigrateRequest, Plan, RebalanceRequest, WhatIfRequest};

use super::Refusal;
use crate::engine::leader_view::LeaderView;
use crate::engine::metadata::{
    Command, MAX_BATCH, Metadata, NewMigration, Rejection, RejectionCode, RequestKey, ShardRow,
};
use crate::engine::placement::{self, Extent, PlanOptions};

/// Returns whether the target is alive, and has yet to delete an earlier copy of the shard. It can't take a new copy until then.
pub(crate) fn target_is_deleting(state: &Metadata, request: &MigrateRequest) -> bool {
    state.retiring_row(request.shard, &request.to).is_some() && state.is_alive(&request.to)
}

/// Rejects a target that lacks free space or whose rack already has its share of copies. The state machine can't check these, and
/// does all other checks itself.
pub(crate) fn check_target(
    state: &Metadata,
    leader_view: &LeaderView,
    log_ms: u64,
    request: &MigrateRequest,
) -> Result<(), Rejection> {
    let is_movable = |row: &&ShardRow| {
        let is_idle = row.migration.is_none() && !row.founding && !row.lost;
        is_idle && request.if_epoch.is_none_or(|epoch| epoch == row.epoch)
    };
    let Some(row) = state.shard(request.shard).filter(is_movable) else { return Ok(()) };
    let Some(from) = request.from.as_ref().or(row.primary.as_ref()) else { return Ok(()) };
    let why = placement::objection(state, leader_view, state.policy(), log_ms, (row, from, &request.to));
    why.map_or(Ok(()), |detail| Err(Rejection { code: RejectionCode::Invalid, detail }))
}

/// Returns the command that queues the migration.
pub(crate) fn plan_migration(MigrateRequest { shard, to, from, if_epoch }: MigrateRequest) -> Command {
    let reason = "requested by an operator".to_owned();
    let migration = NewMigration { shard, kind: None, from, to: Some(to), if_epoch, reason };
    Command::Migrate { migrations: vec![migration], plan: None }
}

/// Returns the planner's options. A dry run gets the complete plan. A real run gets at most [`MAX_BATCH`] moves, and only one per
/// shard, since a shard has one migration at a time.
pub(crate) fn rebalance_options(state: &Metadata, request: &RebalanceRequest, log_ms: u64) -> PlanOptions {
    let policy = state.policy();
    let whole = PlanOptions {
        max_moves: request.max_moves,
        strategy: request.strategy.unwrap_or(policy.strategy),
        ..PlanOptions::for_operator(log_ms, policy)
    };
    if request.dry_run {
        return whole;
    }
    let limit = u32::try_from(MAX_BATCH).unwrap_or(u32::MAX);
    let max_moves = Some(request.max_moves.map_or(limit, |max| max.min(limit)));
    PlanOptions { extent: Extent::FirstOfEachShard, max_moves, ..whole }
}

/// Returns the command that queues the moves of a plan that was made from `state`. With a `key`, the plan is recorded with the
/// outcome, so that a retry gets the same plan.
pub(crate) fn plan_rebalance(state: &Metadata, plan: &Plan, key: Option<&RequestKey>) -> Command {
    let migrations = plan.moves.iter().map(|planned| NewMigration {
        shard: planned.shard,
        kind: Some(planned.kind),
        from: planned.from.clone(),
        to: planned.to.clone(),
        if_epoch: state.shard(planned.shard).map(|row| row.epoch),
        reason: planned.reason.clone(),
    });
    Command::Migrate { migrations: migrations.collect(), plan: key.map(|_| plan.clone()) }
}

/// Computes a what-if plan. `is_late` ends it early.
pub(crate) fn forecast(
    state: &Metadata,
    leader_view: &LeaderView,
    request: &WhatIfRequest,
    log_ms: u64,
    is_late: &dyn Fn() -> bool,
) -> Result<Forecast, Refusal> {
    if state.is_suspended() {
        let detail = "the map of a restored cluster is outdated: resume the cluster first".to_owned();
        return Err(Refusal::Rejected(Rejection { code: RejectionCode::Suspended, detail }));
    }
    placement::what_if(state, leader_view, request, log_ms, is_late).map_err(Refusal::Invalid)
}
