//! Wire types for the time of each collection's last backup, and for its unfinished restores. A backup's time is that of its first
//! start, since it may lack later writes.

use serde::{Deserialize, Serialize};

use crate::hashing::PartitionHash;
use crate::wire::Time;

/// The request body of `POST /v1/collections/{id}/backups`.
///
/// A time that is later than `last_backup_at` replaces it, and is logged as the event `collection_backed_up`. Any other time
/// succeeds without effect. A collection accepts a burst of 20 new times, and then one each minute; further ones get 409. The
/// request also gets 409 while the collection has an unfinished restore, or the cluster's `command_version` is below 10.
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

/// The request body of `POST /v1/collections/{id}/restores`, which records that a restore of the collection's data begins.
///
/// The record stays until `DELETE` of the same path. A repetition changes nothing. The request gets 409 if the collection has 100
/// unfinished restores, or while the cluster's `command_version` is below 13.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
#[serde(deny_unknown_fields)]
pub struct RestoreRequest {
    /// The id of the backup: 1 to 64 characters of `A-Z a-z 0-9 . _ -`.
    pub backup: String,
    /// The hash of the only partition that is restored. Absent for the whole collection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition_hash: Option<PartitionHash>,
}

/// A restore of a collection's data that is running, or was interrupted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct UnfinishedRestore {
    /// The id of the backup.
    pub backup: String,
    /// The hash of the only partition that is restored. Absent for the whole collection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition_hash: Option<PartitionHash>,
}
