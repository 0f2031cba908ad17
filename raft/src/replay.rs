//! Replays the entries that a start skipped because it loaded the stored state. The application uses that to recover what it
//! derives from the entries themselves, such as a history of changes. The node's own state machine is not involved.

use std::io;

use crate::machine::StateMachine;
use crate::machine_store::read_rows;
use crate::position::Position;
use crate::runtime::blocking;
use crate::types::Payload;
use crate::{Node, codec};

/// Bounds the memory for entries, and the work that continues after the node has stopped.
const CHUNK_BYTES: u64 = 256 << 10;

/// Restores the empty `machine` from the latest snapshot, applies the entries up to the state that the node started with, and
/// publishes the result. Does nothing if that state is not newer than the snapshot.
///
/// # Errors
/// If a file can't be read, or the entries were purged meanwhile.
pub async fn replay_skipped(node: &Node, mut machine: Box<dyn StateMachine>) -> io::Result<()> {
    let (snapshot, last) = (node.core.snapshots.latest(), node.core.loaded.index);
    // Entry 0 holds no command.
    let (mut applied, mut time_ms) = (snapshot.as_ref().map_or(0, |snapshot| snapshot.index), 0);
    if applied >= last {
        return Ok(());
    }
    if let Some(snapshot) = snapshot {
        time_ms = Position::decode(&snapshot.meta)?.time_ms;
        let rows = read_rows(&snapshot).await?;
        let restoring = blocking(move || machine.restore(applied, time_ms, rows).map(|()| machine));
        machine = restoring.await?.map_err(io::Error::other)?;
    }
    while applied < last {
        let records =
            node.core.wal.read(applied + 1..last + 1, CHUNK_BYTES).await.map_err(io::Error::other)?;
        if records.first().is_none_or(|(first, _)| *first != applied + 1) {
            return Err(io::Error::other("the log was purged"));
        }
        applied += records.len() as u64;
        let applying = blocking(move || {
            for (index, record) in records {
                if let Payload::Normal(command) = codec::decode_entry(record)?.payload {
                    time_ms = time_ms.max(command.stamp_ms);
                    machine.apply(index, time_ms, &command.body, false);
                }
            }
            io::Result::Ok((machine, time_ms))
        });
        (machine, time_ms) = applying.await??;
    }
    blocking(move || machine.publish(last, time_ms)).await
}
