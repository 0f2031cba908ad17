//! Derives openraft's config from a control node's settings. The settings that safety depends on are hard-coded here.

use openraft::SnapshotPolicy;

use crate::config::NodeConfig;
use crate::error::StartError;

pub(super) fn of(config: &NodeConfig) -> Result<openraft::Config, StartError> {
    let (timing, compaction) = (&config.timing, &config.compaction);
    let raft = openraft::Config {
        cluster_name: "ruvector-cluster".to_owned(),
        heartbeat_interval: timing.heartbeat_ms,
        election_timeout_min: timing.election_min_ms,
        election_timeout_max: timing.election_max_ms,
        install_snapshot_timeout: timing.snapshot_timeout_ms,
        max_payload_entries: 1_024,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(compaction.snapshot_every_entries),
        max_in_snapshot_log_to_keep: compaction.keep_entries,
        replication_lag_threshold: compaction.snapshot_every_entries * 2 + compaction.keep_entries,
        // A follower that restarts is back within tens of milliseconds; a dead one costs ten attempts a second.
        backoff: Some("20ms 40ms 80ms ..100ms".to_owned()),
        enable_pre_vote: Some(true),
        // A leader without a quorum would keep renewing its lease on the followers that it reaches, whose votes the other nodes
        // may need. So it alternates between silence and probing, each for one lease plus one election.
        quorum_loss_probe_interval: Some(timing.election_max_ms.saturating_mul(2)),
        // The module `heartbeats` has the timer.
        enable_tick: false,
        // A restarted leader would campaign without a pre-vote, and could depose its successor.
        enable_leader_restore: Some(mutants::is_on(mutants::Mutant::LeaderRestore)),
        allow_log_reversion: Some(false),
        ..openraft::Config::default()
    };
    raft.validate().map_err(|error| StartError::Config { key: "timing", why: error.to_string() })
}
