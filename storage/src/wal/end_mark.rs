//! Records how many frames the write-ahead log had at its last clean close. A *frame* is a batch of records that is written and
//! synced together.
//!
//! A log that was truncated at a frame boundary looks complete. The frame count is stored outside the log, so the missing frames
//! are detected when the log is next opened. A process that is killed doesn't update the count, so an intact log may have more
//! frames than the count says.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use super::WalError;
use crate::disk::Disk;
use crate::error::Damage;
use crate::vote::{SlotError, Slots, slot_names};

/// The base name of the mark's slot files.
const NAME: &str = "log-end";
const FORMAT: u8 = 1;
const BYTES: usize = 9;

pub(super) struct EndMark {
    slots: Slots,
    file: String,
}

impl EndMark {
    /// Opens the mark on `disk`. Returns it with its frame count, which is `None` if the log was never closed cleanly.
    pub(super) async fn open(disk: &dyn Disk) -> Result<(Self, Option<u64>), WalError> {
        let file = disk.describe(&slot_names(NAME)[0]);
        let slots = Slots::open(disk, NAME).await.map_err(|e| failed(&file, e))?;
        let marked = slots.load().await.map(|bytes| decode(&bytes, &file)).transpose()?;
        Ok((Self { slots, file }, marked))
    }

    /// Durably saves the frame count. All those frames must already be durable. On a full disk the previous count remains, which
    /// is still a lower bound.
    pub(super) async fn save(&self, frames: u64) -> Result<(), WalError> {
        let mut bytes = BytesMut::with_capacity(BYTES);
        bytes.put_u8(FORMAT);
        bytes.put_u64_le(frames);
        match self.slots.save_once(bytes.freeze()).await {
            Err(SlotError::Full { file }) => {
                tracing::warn!(
                    file,
                    "the disk is full; cannot record the end of the log, so the next start may not detect a truncated log"
                );
                Ok(())
            }
            saved => saved.map_err(|e| failed(&self.file, e)),
        }
    }
}

fn failed(file: &str, error: SlotError) -> WalError {
    match error {
        SlotError::Damaged(damage) => WalError::Damaged(damage),
        SlotError::Newer { file, found } => WalError::Newer { file, offset: 7, found, supported: FORMAT },
        other => {
            let source = Arc::new(std::io::Error::other(other));
            WalError::Failed { what: format!("cannot record the end of the log in {file}"), source }
        }
    }
}

fn decode(bytes: &Bytes, file: &str) -> Result<u64, WalError> {
    match (bytes.first(), <[u8; 8]>::try_from(bytes.get(1..).unwrap_or_default())) {
        (Some(&FORMAT), Ok(frames)) => Ok(u64::from_le_bytes(frames)),
        (Some(newer), _) if *newer > FORMAT => {
            Err(WalError::Newer { file: file.to_owned(), offset: 24, found: *newer, supported: FORMAT })
        }
        _ => Err(Damage::new(file, 24, "invalid frame count").into()),
    }
}
