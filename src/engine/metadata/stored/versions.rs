//! The *command versions*, each of which is a set of commands and the rules for applying them.
//!
//! A node that rebuilds its state replays entries of any age, so `apply` keeps the rules of every version. It chooses among them by
//! comparing the state's version with a constant of this module. `since.rs` gives each command its version. A released value never
//! changes.

use ruvector_cluster_protocol::unstable::AttachedStorage;

/// The command version that every build supports.
pub const FIRST_VERSION: u32 = 1;

/// The lowest version under which this build proposes commands: that of release 0.1.17. A leader first raises a lower version
/// (`server/upgrade.rs`). So only `apply`, which replays old entries, knows the rules of earlier versions.
pub const MIN_COMMAND_VERSION: u32 = 12;

/// The highest version of a log entry that this build applies.
///
/// - Version 2: a liveness verdict alone no longer ends a primary's move during its hand-over. A draining or drained node can't
///   enter maintenance.
/// - Version 3: the state holds security and the offset between log time and wall-clock time. Events record the old and new zone
///   or rack of a node. A dead node counts as drained once it holds only retiring copies.
/// - Version 4: events have old and new values, and older events are retained per kind.
/// - Version 5: a restored cluster merges the histories of its data nodes. The state has checkpoints. A restarted primary may
///   yield. A lost shard retires no copy. Elections and membership changes of control nodes are events.
/// - Version 6: a primary that its copies fence may be replaced while its node is alive. The state has the setting
///   `without_quorum`.
/// - Version 7: the replication factor can change, and shards can split.
/// - Version 8: the state has the settings `min_in_sync` and `memory_watermark`. Graceful stops,
///   verifications and damage are events. Tables have their own rows.
/// - Version 9: the state has named collections. An initializing shard starts another epoch if its primary can't
///   create its copy.
/// - Version 10: the state has settings for nodes that restart, and for shards that grow with their collection. It has the time
///   of each collection's last backup.
/// - Version 11: the failure timeout can change. A removed node's store is remembered, and expired tokens make room for new ones.
///   A request for maintenance waits for a grant. A slow data node can be set aside. Data nodes register with a profile, and
///   may be attached servers. The copies that a new store brings along are kept.
/// - Version 12: a data node that is down, and in no in-sync set, gets its turn in maintenance at once. It waits again
///   if it returns while a neighbour has its turn.
/// - Version 13: `min_in_sync` can be `auto`, and shards have their own minimums. The state has the unfinished restores of each
///   collection's data. An operator can restore or discard displaced rows. The event of a setting's first change has its default.
///   Named collections can be attached. A collection can prefer some nodes as its primaries.
///   The state has the setting `balance_window`. A token can have the role `manager`.
///   One command changes the intents of a set of data nodes, and such a set gets its turn in maintenance whole.
///   An operator can give a label back to its node, whose own value the state records.
///   The trust id can be the domain of an external CA. The state then has the names of removed nodes, and denied keys.
pub const COMMAND_VERSION: u32 = 13;

/// From this command version on, a primary's move in `handing_over` ends only once the current primary has confirmed it, by a
/// report or a heartbeat. Ending it on a liveness verdict alone could keep the copy on an unresponsive node, and delete the other
/// complete copy.
///
/// Below this version, a shard can be left with one copy if the target stops responding while no other replica is in sync. The
/// source's copy remains if the target is declared down during the hand-over. Otherwise the target's copy remains.
pub(crate) const AWAITS_PRIMARY_REPORT: u32 = 2;
/// The first command version in which apply rejects maintenance for a draining or drained node. In earlier versions only the API
/// checks this.
pub(crate) const DRAIN_OUTLASTS_MAINTENANCE: u32 = 2;

/// The first command version in which a dead node counts as drained once it holds only retiring copies.
pub(crate) const DEAD_ARE_DRAINED: u32 = 3;
/// The first command version whose row has a format tag that older builds reject (`rows.rs`).
pub(crate) const GUARDED_SINCE: u32 = 3;
/// The first command version in which the state has wall-clock offsets.
pub(crate) const KNOWS_DAYTIME: u32 = 3;
/// The first command version in which the state holds security.
pub(crate) const KNOWS_SECURITY: u32 = 3;
/// The first command version with events for a node's change of zone or rack.
pub(crate) const RECORDS_LOCATIONS: u32 = 3;

/// The first command version in which events have field changes and addresses, and are retained per kind.
pub(crate) const KEEPS_HISTORY: u32 = 4;

/// The first command version with checkpoints, and with primaries that yield.
pub(crate) const KEEPS_CHECKPOINTS: u32 = 5;
/// The command version that has `RecoveryCommand`.
pub(crate) const KNOWS_RECOVERY: u32 = 5;
/// The first command version in which control nodes are recorded.
pub(crate) const RECORDS_MEMBERS: u32 = 5;

/// The first command version in which a live primary may be replaced, provided that its copies fence it.
pub(crate) const KNOWS_FENCING: u32 = 6;
/// The first command version with run-time settings.
pub(crate) const KNOWS_SETTINGS: u32 = 6;
/// The first command version in which an outage of all control nodes does not shorten a later maintenance window, or the lifetime
/// of a later idempotency key.
pub(crate) const SPARES_LATER_TIMEOUTS: u32 = 6;

/// The first command version in which the replication factor can change.
pub(crate) const CHANGES_REPLICATION: u32 = 7;
/// The first command version with splits.
pub(crate) const KNOWS_SPLITS: u32 = 7;

/// The first command version with `IntegrityChange`.
pub(crate) const KNOWS_INTEGRITY: u32 = 8;
/// The first command version with `min_in_sync` and `memory_watermark`.
pub(crate) const KNOWS_LIMITS: u32 = 8;
/// The first command version in which every control node accepts a state's id in a request.
pub(crate) const KNOWS_STATE_IDS: u32 = 8;
/// The first command version that distinguishes a graceful stop from an expired lease.
pub(crate) const RECORDS_STOPS: u32 = 8;

/// The first command version with collections.
pub(crate) const KNOWS_COLLECTIONS: u32 = 9;
/// The command version from which that report restarts the initialization.
pub(crate) const RESTARTS_INITIALIZATION: u32 = 9;

/// The first command version that refuses a `min_in_sync` for which a collection lacks the nodes.
pub(crate) const CHECKS_WRITABLE: u32 = 10;
/// The first command version in which data nodes declare their kind.
pub(crate) const KNOWS_KINDS: u32 = 10;
/// The first command version with partitioned collections.
pub(crate) const KNOWS_PARTITIONS: u32 = 10;
/// The first command version that records restarts.
pub(crate) const KNOWS_RESTARTS: u32 = 10;
/// The first command version with `split_auto`.
pub(crate) const KNOWS_SPLIT_AUTO: u32 = 10;
/// The first command version in which rules match a node's zone and rack.
pub(crate) const MATCHES_LOCATIONS: u32 = 10;
/// The first command version in which edits outlast registrations.
pub(crate) const OWNS_LABELS: u32 = 10;
/// The first command version that records the time of each collection's last backup.
pub(crate) const RECORDS_BACKUPS: u32 = 10;
/// The first command version that releases an empty `default`, and ignores an unused one when the factor rises.
pub(crate) const RELEASES_DEFAULT: u32 = 10;
/// The first command version in which a resume leaves out the collections that were purged after the backup.
pub(crate) const RESTORES_PURGES: u32 = 10;

/// The first command version in which the failure timeout can change.
pub(crate) const CHANGES_TIMEOUT: u32 = 11;
/// The first command version with `IntegrityChange::Compact`.
pub(crate) const COMPACTS_ON_REQUEST: u32 = 11;
/// The first command version that knows attached servers.
pub(crate) const KNOWS_ATTACHED: u32 = AttachedStorage::COMMAND_VERSION;
/// The first command version that knows copies that were brought along.
pub(crate) const KNOWS_BROUGHT: u32 = 11;
/// The first command version with `RegisterNode`.
pub(crate) const KNOWS_PROFILES: u32 = 11;
/// The first command version in which a request for maintenance waits for a grant.
pub(crate) const QUEUES_MAINTENANCE: u32 = 11;
/// The first command version in which a new shard may leave a live node.
pub(crate) const REASSIGNS_FROM_LIVE: u32 = 11;
/// The first command version in which the state has removed stores and drain notices.
pub(crate) const REMEMBERS_REMOVALS: u32 = 11;
/// The first command version in which a new token replaces an expired one.
pub(crate) const REPLACES_EXPIRED_TOKENS: u32 = 11;
/// The first command version in which slow nodes are set aside.
pub(crate) const SETS_ASIDE: u32 = 11;

/// The first command version in which any server may take over a shard whose primary is down or has given it up, and in which
/// a promotion in shared storage lasts until its target has opened the shard.
pub(crate) const FOLLOWS_SERVICE: u32 = 12;
/// The first command version in which a down node needs no turn for the copies that have left their in-sync sets.
pub(crate) const GRANTS_DOWN_NODES: u32 = 12;

/// The first command version with the setting `balance_window`.
pub(crate) const KNOWS_BALANCE_WINDOW: u32 = 13;
/// The first command version with `SetIntents`.
pub(crate) const KNOWS_NODE_SETS: u32 = 13;
/// The first command version with `IntegrityChange::Resolve`.
pub(crate) const KNOWS_DISPLACED: u32 = 13;
/// The first command version in which the trust id can be a domain.
pub(crate) const KNOWS_EXTERNAL_CA: u32 = 13;
/// The first command version with tokens of the role `manager`.
pub(crate) const KNOWS_MANAGERS: u32 = 13;
/// The first command version with the rule `prefer_primary`.
pub(crate) const KNOWS_PREFERENCES: u32 = 13;
/// The first command version with `auto`, with minimums of shards, and with complete copies.
pub(crate) const KNOWS_SHARD_MINIMUMS: u32 = 13;
/// The first command version in which an event has the default of a restart setting as its old value.
pub(crate) const RECORDS_DEFAULTS: u32 = 13;
/// The first command version that records the unfinished restores of each collection's data.
pub(crate) const RECORDS_RESTORES: u32 = 13;
/// The first command version with `EditLabels`, and in which the state has the nodes' own values of the operator's labels.
pub(crate) const RELEASES_LABELS: u32 = 13;
/// The first command version in which a named collection can be attached, and in which attached servers share a cluster with other
/// nodes.
pub(crate) const KNOWS_POOLS: u32 = AttachedStorage::COLLECTIONS_VERSION;
