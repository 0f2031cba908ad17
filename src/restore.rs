//! `ruvector-cluster snapshot restore`: turns a backup into the data directory of a new cluster's first control node.

pub(crate) mod owner;
pub(crate) mod steps;

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use ruvector_cluster_protocol::clock::{Clock, SystemClock};
use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_raft::{Beginning, RestoreDirectoryError, restore_directory};
use ruvector_cluster_security::{Expected, NodeKind, SecurityError};
use ruvector_cluster_storage::{Disk, OpenOptions, RealDisk, Rows, SledRows};

use crate::backup::{self, Backup, BackupError};
use crate::config::Config;
use crate::engine::metadata::{Metadata, RowsError};
use crate::security::enforcement::{self, Marker};

pub use steps::next_steps;

/// The result of a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The new cluster's id.
    pub cluster_id: String,
    /// One above the backup's generation. It rises further if data nodes know of another restore.
    pub generation: u64,
    /// The initial revision, which is above every revision of the old cluster.
    pub revision: Revision,
    /// The control node's random Raft id, which is created with the directory.
    pub raft_id: u64,
}

/// Why a restore failed.
#[derive(thiserror::Error)]
pub enum RestoreError {
    /// The backup file is unusable.
    #[error("the backup cannot be used")]
    Backup(#[from] BackupError),
    /// The restored node could not start with its certificate of an external CA.
    #[error(transparent)]
    Certificates(#[from] SecurityError),
    /// The new state could not be built, which is a bug.
    #[error("cannot build the new cluster's state from the backup")]
    State(#[from] RowsError),
    /// The backup predates its cluster's bootstrap. This is a bug, since no backup is made before then.
    #[error("the backup is of a cluster that was not bootstrapped")]
    NotFounded,
    /// The new cluster's random id can't be generated.
    #[error("cannot generate a random cluster id: {0}")]
    Random(String),
    /// The data directory could not be restored.
    #[error("the data directory cannot be restored")]
    Directory(#[from] RestoreDirectoryError),
}

ruvector_cluster_protocol::debug_with_causes!(RestoreError);

/// Restores a backup for the control node that `config` describes. Its data directory must be empty or missing.
///
/// # Errors
/// `RestoreError`. After an interrupted restore, the directory is unusable until it is emptied.
pub async fn restore(from: &Path, config: &Config) -> Result<Restored, RestoreError> {
    let target = Target {
        disk: Arc::new(RealDisk::new(config.data_dir.clone())),
        rows: Arc::new(SledRows::new(config.data_dir.join("rows"))),
        options: OpenOptions::new(config.node_id.as_str()),
    };
    let backup = backup::read(from)?;
    check_certificates(config, &backup.state)?;
    let random = getrandom::u32().map_err(|error| RestoreError::Random(error.to_string()))?;
    let cluster_id = backup.state.restored_id(SystemClock.wall_ms().saturating_mul(1_000), random);
    restore_into(target, backup, config, cluster_id.ok_or(RestoreError::NotFounded)?).await
}

/// Checks that the node's certificate of an external CA, if it has one, can secure a cluster with this state.
fn check_certificates(config: &Config, state: &Metadata) -> Result<(), SecurityError> {
    let Some(options) = &config.security else { return Ok(()) };
    let Some(files) = &options.certificates else { return Ok(()) };
    files.read(Expected::Node(NodeKind::Control, config.node_id.as_str()), SystemClock.wall_ms())?;
    if options.dir.is_none() && !state.can_use_external_ca() {
        return Err(SecurityError::new(format!(
            "the backup has command version {}, which is too old for --trust: restore it with the security options that its \
             cluster had, run `ruvector-cluster cluster upgrade`, and then move to the external CA",
            state.command_version()
        )));
    }
    let committed = state.security();
    if let Some(domain) = committed.trust()
        && domain.is_domain()
        && *domain != files.trust
        && committed.is_enforced()
    {
        return Err(SecurityError::new(format!(
            "--trust is {}, but the backup has {domain}: restore it with that domain and its certificates",
            files.trust
        )));
    }
    // The backup's other control nodes are no members of the new cluster.
    enforcement::check_ids(state, &[])
}

/// Makes a restored directory refuse to start without security, as that of a secure cluster does.
///
/// # Errors
/// If the directory can't be written.
pub async fn require_security(config: &Config) -> std::io::Result<()> {
    Marker::create(Arc::new(RealDisk::new(config.data_dir.clone()))).await
}

/// The storage that a backup is restored to.
pub struct Target {
    /// The disk for the node's files.
    pub disk: Arc<dyn Disk>,
    /// The row store.
    pub rows: Arc<dyn Rows>,
    /// The options for opening them.
    pub options: OpenOptions,
}

/// Like [`restore`], but from a loaded backup, and with an id from
/// [`Metadata::restored_id`](crate::engine::metadata::Metadata::restored_id).
///
/// # Errors
/// The same as for `restore`.
pub async fn restore_into(
    target: Target,
    from: Backup,
    config: &Config,
    cluster_id: String,
) -> Result<Restored, RestoreError> {
    let state = from.state.restored_as(&cluster_id)?.ok_or(RestoreError::NotFounded)?;
    let beginning = Beginning {
        cluster_id: cluster_id.clone(),
        name: config.node_id.as_str().to_owned(),
        client_url: config.client_url(config.listen),
        peer_url: config.peer_url(),
        index: state.revision().0,
        time_ms: state.log_time_ms(),
    };
    let content = state.to_rows().map(|(key, value)| (key, Bytes::from(value)));
    let Target { disk, rows, options } = target;
    let raft_id = restore_directory(disk, rows, options, beginning, Box::new(content)).await?;
    let generation = state.founded().map_or(0, |founded| founded.generation);
    Ok(Restored { cluster_id, generation, revision: state.revision(), raft_id })
}
