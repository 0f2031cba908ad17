//! Wire types for the time of each collection's last backup. A backup's time is that of its first start, since it may lack later
//! writes.

use serde::{Deserialize, Serialize};

use crate::wire::Time;

/// The request body of `POST /v1/collections/{id}/backups`.
///
/// A time that is later than `last_backup_at` replaces it, and is logged as the event `collection_backed_up`. Any other time
/// succeeds without effect. A collection accepts a burst of 20 new times, and then one each minute; further ones get 409. The
/// request also gets 409 while the cluster's `command_version` is below 10.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
#[serde(deny_unknown_fields)]
pub struct BackupReport {
    /// When the complete backup was first started. A time up to 5 minutes ahead of the leader's clock counts as now. A time
    /// further ahead gets 422.
    pub started_at: Time,
}

/// The response of `POST /v1/collections/{id}/backups`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct BackupResponse {
    /// When the collection's last complete backup started. That may be a later one than the request's.
    pub last_backup_at: Time,
}

/// A summary of the last backups of all active collections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct DataBackups {
    /// The earliest `last_backup_at` among them. Null if none has a backup.
    pub oldest_at: Option<Time>,
    /// The number of collections without a backup.
    pub missing: u64,
}
