//! The replicated state: data nodes, collections, shards, migrations and the rebalance policy. Only `apply` changes it.
//!
//! The state consists of records called *rows*, such as one for each node, shard and migration. The state is also stored on disk
//! row by row.
//!
//! The module is pure: it uses no clock, randomness, floats or I/O, and never iterates over a hash map. It depends only on std,
//! serde and the API's wire types. So two control nodes that applied the same entries hold equal states, and their stored rows
//! are byte-identical.

mod apply;
pub(crate) mod attached;
mod balance_window;
mod bounds;
pub(crate) mod brought;
pub mod check;
mod checkpoints;
pub(crate) mod collections;
mod command;
mod cow;
mod effects;
mod entry;
mod events;
mod holdings;
pub(crate) mod integrity;
pub(crate) mod labels;
mod location;
pub(crate) mod maintenance;
pub(crate) mod members;
mod messages;
mod migration;
pub(crate) mod min_in_sync;
mod node;
mod node_index;
mod node_record;
pub(crate) mod node_sets;
mod outcome;
pub(crate) mod profile;
mod promotion;
mod read;
mod recovery;
mod register;
pub(crate) mod removals;
pub(crate) mod restarts;
mod restore;
mod rows;
mod runtime_settings;
mod security;
pub(crate) mod set_scope;
mod settings;
mod shard;
mod shard_ref;
pub(crate) mod slow_nodes;
mod splits;
mod state;
mod state_id;
mod stops;
mod stored;
mod tables;
pub(crate) mod timeout;
pub mod view;
mod wall_clock;

pub use apply::MAX_BATCH;
pub(crate) use apply::{
    CREATE_FAILED, Reader, apply_for, apply_log_entry, apply_unchecked, check_collection, check_domain_name,
};
pub(crate) use attached::Pool;
pub use balance_window::{BalanceWindow, WindowChange};
pub use checkpoints::RaiseCheckpoints;
pub use command::{Change, Choice, Command, HeardNode, NewMigration, RequestKey, Resume, Step, Wish};
pub use effects::{Effects, Modified};
pub(crate) use entry::LogEntry;
pub use events::EventRow;
pub(crate) use events::{ACTOR_FROM, StoredEvent};
pub(crate) use location::ChangedPlace;
pub use members::RecordMembers;
pub(crate) use messages::{AsideObstacle, UnresolvedRows, Unsupported};
pub use migration::MigrationRow;
pub use node::{NodeRow, Verdict};
pub use outcome::{Answer, Outcome, Rejection, RejectionCode};
pub use recovery::RecoveryCommand;
pub use register::Register;
pub use restarts::RestartSettings;
pub use restore::RESTORE_STEP;
pub(crate) use rows::RowId;
pub use rows::RowsError;
pub use runtime_settings::SettingsCommand;
pub use security::{DeniedRow, FirstTokens, SecurityChange, SecurityState, TokenRow};
pub use settings::Settings;
pub use shard::{RetiringRow, ShardRow};
pub(crate) use shard_ref::ShardRef;
pub(crate) use splits::IDS_PER_GENERATION;
pub use splits::{ActiveSplit, SplitCommand, SplitPolicyChange, SplitStep};
pub(crate) use state::counts_of;
pub use state::{Founded, Metadata, Restored};
pub(crate) use stored::outdated::outdated_keys;
pub use stored::replayed::Replayed;
pub(crate) use stored::versions;
pub use stored::versions::{COMMAND_VERSION, FIRST_VERSION, MIN_COMMAND_VERSION};
pub use wall_clock::DayOffset;

/// What `crate::unstable` exports.
pub(crate) mod for_tools {
    pub use crate::engine::metadata::apply::apply_log_entry;
    pub use crate::engine::metadata::effects::{Effects, Modified};
    pub use crate::engine::metadata::entry::LogEntry;
    pub use crate::engine::metadata::rows::RowId;
    pub use crate::engine::metadata::view::assignments::full_assignments;

    use ruvector_cluster_protocol::ids::{NodeId, ShardId};

    use crate::engine::metadata::profile::{Feature, NodeProfile, RegisterNode};

    /// Returns the registration of a data node that obeys the minimums of shards.
    pub fn register_with_minimums(register: super::Register) -> super::Command {
        let profile = NodeProfile::new(&[Feature::ShardMinimums], None, false);
        super::Command::RegisterNode(RegisterNode { register, profile })
    }

    /// Whether attached servers hold the shard.
    pub fn is_attached(state: &super::Metadata, shard: ShardId) -> bool {
        state.storage_of_shard(shard).is_some()
    }

    /// Whether the node and the shard belong to the same pool.
    pub fn is_in_pool_of(state: &super::Metadata, node: &NodeId, shard: ShardId) -> bool {
        state.pool_of_node(node) == state.pool_of_shard(shard)
    }

    /// Returns the replication factor of the shard's collection, unless that is `default`.
    pub fn named_replication_factor(state: &super::Metadata, shard: ShardId) -> Option<usize> {
        state.named_collection_of(shard).map(|_| state.replication_factor_of(shard))
    }
}

#[cfg(test)]
pub(crate) mod tests;
