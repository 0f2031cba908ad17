//! Stores which control node and which cluster a data directory belongs to.
//!
//! The node's Raft id is generated when the directory is created. So a node with a wiped disk gets a new id, and can't use its
//! old id to vote a second time in the same term.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::disk::Disk;
use crate::error::Damage;
use crate::open::error::OpenError;
use crate::vote::{SlotError, Slots, slot_names};

/// The version of the directory layout that this build reads and writes.
pub(crate) const FORMAT: u32 = 1;
/// Raft ids have 53 bits, so that any JSON parser represents them exactly.
pub(crate) const MAX_RAFT_ID: u64 = (1 << 53) - 1;
/// The base name of the identity's slot files.
pub(crate) const NAME: &str = "identity";

/// The node and the cluster that a directory is bound to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The version of the directory layout.
    pub format: u32,
    /// The control node's name.
    pub node_id: String,
    /// Random, from 1 to 2^53 - 1.
    pub raft_id: u64,
    /// The cluster id, once the directory is bound to a cluster.
    pub cluster_id: Option<String>,
    /// Whether the node has been a member of that cluster. Older versions omit this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_member: bool,
}

/// The saved [`Identity`]. Clones share it.
#[derive(Clone)]
pub struct IdentityFile {
    slots: Slots,
    current: Arc<Mutex<Identity>>,
}

/// Generates a Raft id from the system's random source.
///
/// # Errors
/// If the random source is unavailable.
pub(crate) fn draw_raft_id() -> std::io::Result<u64> {
    let random = getrandom::u64().map_err(|e| std::io::Error::other(e.to_string()))?;
    Ok((random & MAX_RAFT_ID).max(1))
}

impl IdentityFile {
    /// Loads the identity, or saves a new one from `generate`. `others` names any other file in the directory. Those are created
    /// after the identity, so with one present, a missing identity means corruption.
    pub(crate) async fn open(
        disk: &dyn Disk,
        others: Option<&str>,
        generate: impl FnOnce() -> Result<Identity, OpenError>,
    ) -> Result<Self, OpenError> {
        let slots = Slots::open(disk, NAME).await?;
        let identity = match slots.load().await {
            Some(bytes) => decode(&bytes, &disk.describe(&slot_names(NAME)[0]))?,
            None if let Some(other) = others => {
                let why = format!(
                    "it is empty, but the directory contains {other}, which is only ever created after this file"
                );
                return Err(Damage::new(disk.describe(&slot_names(NAME)[0]), 0, why).into());
            }
            None => {
                let identity = generate()?;
                slots.save(encode(&identity)).await?;
                identity
            }
        };
        Ok(Self { slots, current: Arc::new(Mutex::new(identity)) })
    }

    /// Returns the current identity.
    pub fn get(&self) -> Identity {
        self.current.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Durably binds the directory to a cluster. Idempotent for the same cluster.
    ///
    /// # Errors
    /// [`BindError::Bound`] if it is bound to another cluster, or a disk error.
    pub async fn bind(&self, cluster_id: &str) -> Result<(), BindError> {
        let mut identity = self.get();
        match identity.cluster_id {
            Some(bound) if bound == cluster_id => return Ok(()),
            Some(bound) => return Err(BindError::Bound { bound, asked: cluster_id.to_owned() }),
            None => {}
        }
        identity.cluster_id = Some(cluster_id.to_owned());
        Ok(self.save(identity).await?)
    }

    /// Durably records that the bound directory belongs to a member. Waits while the disk is full.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn remember_member(&self) -> Result<(), SlotError> {
        let identity = self.get();
        if identity.was_member {
            return Ok(());
        }
        self.save(Identity { was_member: true, ..identity }).await
    }

    async fn save(&self, identity: Identity) -> Result<(), SlotError> {
        self.slots.save(encode(&identity)).await?;
        *self.current.lock().unwrap_or_else(PoisonError::into_inner) = identity;
        Ok(())
    }
}

fn encode(identity: &Identity) -> Bytes {
    Bytes::from(serde_json::to_vec(identity).expect("strings and numbers are always JSON"))
}

fn decode(bytes: &Bytes, file: &str) -> Result<Identity, OpenError> {
    #[derive(Deserialize)]
    struct Format {
        format: u32,
    }
    let unreadable = |e: serde_json::Error| Damage::new(file, 24, format!("unreadable identity: {e}"));
    let Format { format } = serde_json::from_slice(bytes).map_err(unreadable)?;
    if format > FORMAT {
        return Err(OpenError::Newer { file: file.to_owned(), found: format, supported: FORMAT });
    }
    Ok(serde_json::from_slice(bytes).map_err(unreadable)?)
}

/// Why a directory was not bound to a cluster.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// The directory belongs to another cluster.
    #[error(
        "this data directory belongs to cluster {bound}, not {asked}; use an empty directory for another cluster"
    )]
    Bound {
        /// The cluster it belongs to.
        bound: String,
        /// The requested cluster.
        asked: String,
    },
    /// The disk failed.
    #[error(transparent)]
    Slot(#[from] SlotError),
}
