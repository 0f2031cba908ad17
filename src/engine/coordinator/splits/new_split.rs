//! Builds the command that queues a split. Manual, hot and large shards all get their `spread` here.

use ruvector_cluster_protocol::ids::{Epoch, ShardId};

use crate::engine::leader_view::LeaderView;
use crate::engine::metadata::{Metadata, ShardRow, SplitCommand};

/// A split that an operator or the settings want.
pub(crate) struct NewSplit {
    pub(crate) shard: ShardId,
    pub(crate) if_epoch: Option<Epoch>,
    pub(crate) reason: String,
    pub(crate) is_automatic: bool,
}

impl NewSplit {
    /// Returns the command, or `None` while the primary has not reported whether a partition is dominant.
    pub(crate) fn plan(&self, state: &Metadata, view: &LeaderView) -> Option<SplitCommand> {
        let Self { shard, if_epoch, is_automatic, .. } = *self;
        // For a shard without data, `apply` has the accurate rejection.
        let needs_report =
            |row: &&ShardRow| state.separator_of(shard).is_some() && row.was_opened() && !row.lost;
        let Some(row) = state.shard(shard).filter(needs_report) else { return Some(self.plain()) };
        let (spread, cut_count) =
            (view.dominant_partition(state, row)?.partition, state.cuts_of(shard).len());
        let effect = match spread {
            Some(hash) => format!("spreads the partition {hash}, which has more than half of the bytes"),
            None => "keeps each partition whole".to_owned(),
        };
        let reason = format!("{}; the split {effect}", self.reason);
        Some(SplitCommand::QueuePartitioned { shard, if_epoch, reason, is_automatic, cut_count, spread })
    }

    /// Returns the command for a shard without partitions. For any shard, it also finds a split that is in progress.
    pub(crate) fn plain(&self) -> SplitCommand {
        let Self { shard, if_epoch, is_automatic, .. } = *self;
        SplitCommand::Queue { shard, if_epoch, reason: self.reason.clone(), is_automatic }
    }
}
