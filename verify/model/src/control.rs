//! The control cluster as data nodes see it: the committed state, and the current leader's soft state and pending proposals.
//!
//! The model assumes that Raft is correct: entries are applied in one order, proposals are fenced by term, and a leader responds
//! to a heartbeat only after confirming its leadership. So a deposed leader can act only through messages that it sent earlier,
//! and the model tracks only the current leader.

use std::collections::VecDeque;

use ruvector_cluster::unstable::leader_view::{LeaderView, Now};
use ruvector_cluster::unstable::metadata::check::check;
use ruvector_cluster::unstable::metadata::{
    Change, Command, Metadata, Outcome, RaiseCheckpoints, Replayed, Settings, ShardRow, SplitCommand,
    SplitStep,
};
use ruvector_cluster::unstable::{
    Decision, Heartbeat, Lane, LogEntry, Observed, apply_log_entry, decide, handle_heartbeat,
};
use ruvector_cluster_protocol::ids::{Incarnation, NodeId, Position, ShardId};
use ruvector_cluster_protocol::wire::{
    HeartbeatRequest, HeartbeatResponse, MinInSync, PEER_AHEAD, RebalancePolicy,
};

use crate::ghost::{Ghost, Rule};
use crate::node::SHARD;

/// Duration of a lease, as data nodes count it.
pub(crate) const LEASE_MS: u64 = 2_000;

/// The state of the control cluster.
#[derive(Clone, Debug)]
pub(crate) struct Control {
    pub(crate) metadata: Metadata,
    /// The index of the last log entry.
    index: u64,
    /// The current leader's soft state.
    pub(crate) leader_view: LeaderView,
    /// What the leader decided and has not committed yet, in order.
    pub(crate) proposals: VecDeque<Command>,
}

/// Returns the leader's clock readings. Its clock runs 5 % faster than the data nodes', the most that the lease rules allow.
pub(crate) fn leader_now(now_ms: u64) -> Now {
    Now { boot_ms: now_ms.saturating_mul(105) / 100, wall_ms: now_ms }
}

impl Control {
    /// Creates a newly bootstrapped cluster with one shard and its first leader.
    pub(crate) fn founded(copies: u32, min_in_sync: MinInSync, now_ms: u64) -> Self {
        let mut control = Self {
            metadata: Metadata::new(),
            index: 0,
            leader_view: LeaderView::default(),
            proposals: VecDeque::new(),
        };
        let settings = Settings {
            num_shards: 1,
            replication_factor: copies,
            failure_timeout_ms: LEASE_MS + LEASE_MS / 4,
            lease_ms: LEASE_MS,
            heartbeat_interval_ms: LEASE_MS / 5,
        };
        let policy = RebalancePolicy {
            down_grace_ms: 5_000,
            phase_timeout_ms: 5_000,
            mass_failure_hold_ms: 5_000,
            ..RebalancePolicy::default()
        };
        let mut ghost = Ghost::default();
        control.commit(
            now_ms,
            Command::Bootstrap { cluster_id: "model".to_owned(), settings, first_tokens: None },
            &mut ghost,
        );
        control.commit(now_ms, Command::SetPolicy { policy, if_match: None }, &mut ghost);
        if min_in_sync != MinInSync::Auto {
            control.set_min_in_sync(now_ms, min_in_sync);
        }
        control.begin_leading(now_ms);
        control
    }

    fn set_min_in_sync(&mut self, now_ms: u64, copies: MinInSync) {
        // The command is non-exhaustive, so only decoding can build it here.
        let command = serde_json::from_value(serde_json::json!({"set": {"min_in_sync": copies}}));
        self.index += 1;
        let is_set = command.is_ok_and(|command| {
            let entry = LogEntry::new("model", None, Command::Settings(command));
            apply_log_entry(&mut self.metadata, self.index, now_ms, &entry).outcome.result.is_ok()
        });
        assert!(is_set, "the scenario's min_in_sync is invalid");
    }

    /// Applies the command, and checks that applying it a second time would change nothing.
    pub(crate) fn commit(&mut self, now_ms: u64, command: Command, ghost: &mut Ghost) -> Outcome {
        let entry = LogEntry::upgrading("model", command);
        // Each registration starts a new incarnation.
        let is_repeatable =
            !matches!(entry.command, Command::Replayed(Replayed::Register(_)) | Command::RegisterNode { .. });
        self.index += 1;
        let before = self.metadata.clone();
        let outcome = apply_log_entry(&mut self.metadata, self.index, now_ms, &entry).outcome;
        if is_repeatable {
            let mut again = self.metadata.clone();
            apply_log_entry(&mut again, self.index + 1, now_ms, &entry);
            if !is_same(&self.metadata, &again) {
                ghost.violate(
                    Rule::RepeatsChangeNothing,
                    format!("applying {:?} a second time has an effect", entry.command),
                );
            }
        }
        for (was, now) in before.shards().zip(self.metadata.shards()) {
            // The copy that a primary yields to enters the in-sync set with its promotion, and is then checked as a member.
            if !is_yield(&entry.command) {
                check_promotion(was, now, ghost);
            }
            check_failover((&before, &self.metadata), was.id, &entry.command, ghost);
        }
        self.check_state(ghost);
        outcome
    }

    fn check_state(&self, ghost: &mut Ghost) {
        if let Some(violation) = check(&self.metadata).first() {
            ghost.violate(Rule::StateHolds, violation.to_string());
        }
    }

    /// Commits all phases of a split, without waiting for any data node. Returns the new shard, unless a step was rejected.
    pub(crate) fn split(&mut self, now_ms: u64, shard: ShardId, ghost: &mut Ghost) -> Option<ShardId> {
        self.commit_split(
            now_ms,
            SplitCommand::Queue {
                shard,
                if_epoch: None,
                reason: "requested".to_owned(),
                is_automatic: false,
            },
            ghost,
        );
        let into = self.metadata.split_of(shard)?.into;
        for step in [SplitStep::Start, SplitStep::Cut] {
            self.commit_split(now_ms, SplitCommand::Step { shard, into, step }, ghost);
        }
        self.metadata.shard(into).map(|row| row.id)
    }

    fn commit_split(&mut self, now_ms: u64, command: SplitCommand, ghost: &mut Ghost) {
        self.index += 1;
        let entry = LogEntry::new("model", None, Command::Split(command));
        apply_log_entry(&mut self.metadata, self.index, now_ms, &entry);
        let mut again = self.metadata.clone();
        apply_log_entry(&mut again, self.index + 1, now_ms, &entry);
        if !is_same(&self.metadata, &again) {
            ghost.violate(
                Rule::RepeatsChangeNothing,
                format!("applying {entry:?} a second time has an effect"),
            );
        }
        self.check_state(ghost);
    }

    /// Commits a checkpoint of the shard.
    pub(crate) fn raise_checkpoint(&mut self, now_ms: u64, position: Position) {
        let mut raise = RaiseCheckpoints::default();
        raise.shards.push((SHARD, position.epoch, position.n));
        self.raise(now_ms, raise);
    }

    /// Commits that the primaries of this incarnation are fenced by copies.
    pub(crate) fn declare_fenced(&mut self, now_ms: u64, node: NodeId, run: Incarnation) {
        let mut raise = RaiseCheckpoints::default();
        raise.fenced.push((node, run));
        self.raise(now_ms, raise);
    }

    fn raise(&mut self, now_ms: u64, raise: RaiseCheckpoints) {
        self.index += 1;
        let entry = LogEntry::new("model", None, Command::RaiseCheckpoints(raise));
        apply_log_entry(&mut self.metadata, self.index, now_ms, &entry);
    }

    /// Starts a new leadership. The new leader has applied all committed entries, and assumes that every lease was granted just
    /// now.
    pub(crate) fn begin_leading(&mut self, now_ms: u64) {
        self.proposals.clear();
        let mut leader_view = LeaderView::default();
        if let Some(founded) = self.metadata.founded() {
            let nodes = self.metadata.nodes().map(|row| (&row.id, row.incarnation));
            let (lease_ms, beat_ms) = (founded.settings.lease_ms, founded.settings.heartbeat_interval_ms);
            leader_view.liveness.begin_leading(leader_now(now_ms).boot_ms, lease_ms, beat_ms, nodes);
        }
        self.leader_view = leader_view;
    }

    /// Returns the leader's response to a heartbeat, unless it is refused.
    pub(crate) fn heartbeat(
        &mut self,
        now_ms: u64,
        node: &NodeId,
        request: HeartbeatRequest,
    ) -> Option<HeartbeatResponse> {
        let now = leader_now(now_ms);
        let heartbeat = Heartbeat::new(&self.metadata, node, request, now);
        // The model commits checkpoints and fenced nodes itself, so the pending ones are no part of its state.
        let pending = &mut Observed::default();
        let outcome =
            handle_heartbeat(&self.metadata, &mut self.leader_view, pending, heartbeat, now.boot_ms);
        outcome.ok().map(|outcome| outcome.response)
    }

    /// Returns the leader's next decision and its resulting soft state, or `None` if deciding would have no effect.
    pub(crate) fn decision(&self, now_ms: u64, lanes: &[Lane<'_>]) -> Option<(LeaderView, Decision)> {
        if !self.proposals.is_empty() {
            return None;
        }
        let now = leader_now(now_ms);
        let mut leader_view = self.leader_view.clone();
        leader_view.observe_state(&self.metadata, now.boot_ms);
        leader_view.liveness.stop_granting(now.boot_ms);
        let decision = decide(&self.metadata, &leader_view, now, lanes);
        let has_effect = !decision.commands.is_empty() || leader_view.liveness != self.leader_view.liveness;
        has_effect.then_some((leader_view, decision))
    }
}

fn is_yield(command: &Command) -> bool {
    let Command::Reports { reports, .. } = command else { return false };
    reports.iter().any(|report| report.error.as_deref() == Some(PEER_AHEAD))
}

/// Checks that a new primary of an initialized shard was in sync or complete. The model has no `force-primary`.
fn check_promotion(was: &ShardRow, now: &ShardRow, ghost: &mut Ghost) {
    let is_named = now.primary != was.primary && was.primary.is_some() && !was.founding;
    if is_named && now.primary.as_ref().is_some_and(|primary| !was.has_every_write(primary)) {
        ghost.violate(Rule::PromotedInSync, format!("{:?} leads, of {:?} in sync", now.primary, was.in_sync));
    }
}

/// Checks that a failover replaces only a primary whose node is down or fenced by copies, or whose copy is lost.
fn check_failover(
    (before, after): (&Metadata, &Metadata),
    id: ShardId,
    command: &Command,
    ghost: &mut Ghost,
) {
    let Some(changes) = command.changes() else { return };
    let fails_over =
        changes.iter().any(|change| matches!(change, Change::Failover { shard, .. } if *shard == id));
    let (Some(was), Some(now)) = (before.shard(id), after.shard(id)) else { return };
    // A complete copy doesn't fence the primary.
    let is_in_sync = now.primary.as_ref().is_some_and(|new| was.in_sync.contains(new));
    let is_fenced = |primary: &NodeId| is_in_sync && before.is_fenced_by_copies(primary);
    let may_hold_lease = |primary: &NodeId| after.is_alive(primary) && !is_fenced(primary) && !was.lost;
    if fails_over && was.primary.as_ref().is_some_and(may_hold_lease) && was.primary != now.primary {
        let how = format!("{:?} is alive and not fenced by copies, but {command:?} replaced it", was.primary);
        ghost.violate(Rule::FailedOverWhenDownOrFenced, how);
    }
}

/// Whether two states have the same rows, ignoring events.
fn is_same(one: &Metadata, other: &Metadata) -> bool {
    one.nodes().eq(other.nodes())
        && one.shards().eq(other.shards())
        && one.migrations().eq(other.migrations())
        && one.retiring().eq(other.retiring())
}
