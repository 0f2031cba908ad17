//! Keeps a copy from discarding rows that may have been acknowledged.
//!
//! A copy can't know whether its last writes were acknowledged, and a failover routinely discards some that were not. But a primary
//! can lack an acknowledged write in only one way: its log was continued from a disk that had been rolled back. So the log records
//! each [`Fork`], a point at which it was continued from a disk that no running primary had vouched for. A copy whose log goes beyond
//! a fork of its primary's first saves those rows as [displaced](super::displaced).
//!
//! - A copy is *unchecked* from when it is opened until it has reached the position of a primary that has addressed it. A copy that
//!   was created or filled by this process is checked.
//! - An unchecked copy that acts as primary has a fork at its last position. It persists that before its first write.
//! - Each `adopt`, `align` and `open` carries the primary's forks. A copy takes them when its log becomes the primary's. So forks
//!   outlast restarts and handovers, and a primary that yields loses its own.
//!
//! A failover to a running replica makes no fork, and so displaces nothing.
//!
//! If the control nodes were rolled back too, two copies may have written on different branches. They usually first meet after
//! a restore. The copy that isn't primary then saves all rows of its branch.
//!
//! Caveat: if a primary crashes, and continues without a replica, that replica's writes in flight are displaced too. Nothing
//! distinguishes that from a rollback.

use std::io;
use std::path::PathBuf;

use ruvector_cluster_protocol::ids::{Epoch, Position};
use serde::{Deserialize, Serialize};

use super::Kept;
use super::copy::unpoison;
use crate::agent::EPOCH_JUMP;
use crate::files::{read_json, write_json};
use crate::replica::fork::{Fork, MAX_FORKS, both_forked, branch_point};
use crate::replica::store::StoreError;
use crate::replica::wire::Request;
use crate::store::ShardStore;
use crate::store::content::Record;

/// What the latest primary has said about its log.
#[derive(Clone, Debug)]
struct Primary {
    epoch: Epoch,
    last: Position,
    forks: Vec<Fork>,
    /// Where this copy's log has left the primary's, if it is on another branch.
    branch: Option<Fork>,
}

/// The forks of a copy's log. It does no I/O.
#[derive(Clone, Debug, Default)]
pub(super) struct Forks {
    /// Oldest first.
    own: Vec<Fork>,
    is_unsaved: bool,
    is_unchecked: bool,
    /// The id of the fork that this process makes.
    next_id: u32,
    primary: Option<Primary>,
}

/// The content of a copy's file `forks.json`.
#[derive(Serialize, Deserialize)]
struct Stored {
    forks: Vec<Fork>,
}

/// Whether the cluster was restored between the write at `position` and `epoch`.
fn precedes_restore(position: Position, epoch: Epoch) -> bool {
    epoch.0.saturating_sub(position.epoch.0) > EPOCH_JUMP
}

impl Forks {
    /// Returns the forks of a log that ends at `last`, and is continued in `epoch`.
    fn in_epoch(&self, last: Position, epoch: Epoch) -> Vec<Fork> {
        // A crash may have come between a change of the log and that of its forks.
        let mut forks: Vec<Fork> = self.own.iter().copied().filter(|fork| !fork.skips(last)).collect();
        let follows = self.primary.as_ref().is_some_and(|primary| primary.epoch >= epoch);
        if self.is_unchecked && !follows && last.epoch < epoch {
            forks.push(Fork { after: last, epoch, id: self.next_id });
        }
        forks
    }

    fn replace(&mut self, forks: &[Fork]) {
        let latest = &forks[forks.len().saturating_sub(MAX_FORKS)..];
        if self.own != latest {
            self.own = latest.to_vec();
            self.is_unsaved = true;
        }
    }

    /// Records that the log, which ends at `last`, is a part of the latest primary's.
    fn follow(&mut self, last: Position) {
        let Some(primary) = self.primary.clone() else { return };
        self.replace(&primary.forks);
        self.is_unchecked &= last < primary.last;
    }

    /// Prepares a log that ends at `last` for writes of one epoch, up to `upto`.
    fn append(&mut self, last: Position, upto: Position) {
        match &self.primary {
            Some(primary) if primary.epoch == upto.epoch => self.is_unchecked &= upto < primary.last,
            // Its primary has yet to notice that this node has restarted.
            _ if upto.epoch == last.epoch => {}
            _ => {
                self.replace(&self.in_epoch(last, upto.epoch));
                self.is_unchecked = false;
            }
        }
    }
}

impl<S: ShardStore> Kept<S> {
    fn forks_file(&self) -> PathBuf {
        self.dir.join("forks.json")
    }

    /// Returns the forks that this copy sends as the primary of `epoch`. Doesn't block.
    pub(crate) fn forks_in(&self, epoch: Epoch) -> Vec<Fork> {
        let Some(last) = self.inspect(|content| content.state.tail.last()) else { return Vec::new() };
        unpoison(self.forks.lock()).in_epoch(last, epoch)
    }

    /// Returns the forks for a copy that is about to be deleted. Doesn't block.
    pub(crate) fn current_forks(&self) -> Vec<Fork> {
        self.inspect(|content| content.state.adopted).map(|epoch| self.forks_in(epoch)).unwrap_or_default()
    }

    /// Records the `forks` that came with a primary's request, before the copy handles that. Returns the branch point, if the
    /// copy is on another branch. Doesn't block.
    pub(crate) fn observe_primary(&self, request: &Request, forks: Vec<Fork>) -> Option<Fork> {
        let last = match request {
            Request::Adopt { marks, .. } => marks.last().copied().unwrap_or_default(),
            Request::Align { alignment, .. } => alignment.last,
            Request::Open { base, .. } => *base,
            Request::Forward { .. } | Request::Chunk { .. } => return None,
        };
        let epoch = request.epoch();
        let own = self.copy().ok().map(|copy| {
            let content = unpoison(copy.content.read());
            (content.state.adopted, content.state.tail.last())
        });
        let mut state = unpoison(self.forks.lock());
        let latest = state.primary.as_ref().map(|primary| primary.epoch).max(own.map(|(adopted, _)| adopted));
        if Some(epoch) < latest {
            return None;
        }
        let own_last = own.map(|(_, last)| last);
        // At other times, a fork on one side alone has harmless reasons, such as a primary of 0.1.17.
        let may_branch =
            |own: &Position| precedes_restore(*own, epoch) || both_forked(*own, &state.own, &forks);
        let branch = own_last.filter(may_branch).and_then(|own| branch_point(own, &state.own, &forks));
        // A copy that is beyond a fork keeps its own, since the primary may yet yield to it.
        let prefix = own_last.filter(|own| *own <= last && !forks.iter().any(|fork| fork.skips(*own)));
        state.primary = Some(Primary { epoch, last, forks, branch });
        if let (Request::Adopt { .. }, Some(prefix), None) = (request, prefix, branch) {
            state.follow(prefix);
        }
        branch
    }

    /// Reads the forks of a copy that was found on disk.
    pub(super) fn load_forks(&self) {
        let own = match read_json::<Stored>(&self.forks_file()) {
            Ok(stored) => stored.forks,
            Err(error) => {
                if error.kind() != io::ErrorKind::NotFound {
                    tracing::warn!(file = %self.forks_file().display(), %error, "cannot read the file, ignoring it");
                }
                Vec::new()
            }
        };
        let mut state = unpoison(self.forks.lock());
        state.own = own;
        state.is_unchecked = true;
        state.next_id = getrandom::u32().unwrap_or_default();
    }

    /// Forgets the forks of a deleted copy.
    pub(super) fn clear_forks(&self) {
        let mut state = unpoison(self.forks.lock());
        *state = Forks { primary: state.primary.take(), ..Forks::default() };
    }

    /// Gives the split-off half of `whole` the same forks. The caller has locked the actions of both.
    pub(super) fn inherit_forks(&self, whole: &Self) -> io::Result<()> {
        let inherited = unpoison(whole.forks.lock()).clone();
        *unpoison(self.forks.lock()) = Forks { is_unsaved: !inherited.own.is_empty(), ..inherited };
        self.save_forks()
    }

    /// Logs the `record` of an alignment or a fill, which ends at `last`. First saves the rows that it displaces. Also takes the
    /// primary's forks.
    pub(super) fn yield_to_primary(&self, last: Position, record: Record) -> Result<(), StoreError> {
        let primary = unpoison(self.forks.lock()).primary.clone();
        if let Some(branch) = primary.as_ref().and_then(|primary| primary.branch) {
            self.displace_branch(branch)?;
            // Only its own forks tell this log from the primary's, so it keeps them until it has changed.
            self.log(vec![record])?;
            let _changing = unpoison(self.actions.lock());
            unpoison(self.forks.lock()).follow(last);
            return Ok(self.save_forks()?);
        }
        self.displace(&primary.map(|primary| primary.forks).unwrap_or_default())?;
        unpoison(self.forks.lock()).follow(last);
        self.log(vec![record])
    }

    /// Whether the latest primary leads in a cluster that was restored after the write at `last`.
    pub(super) fn is_restored_since(&self, last: Position) -> bool {
        unpoison(self.forks.lock())
            .primary
            .as_ref()
            .is_some_and(|primary| precedes_restore(last, primary.epoch))
    }

    /// Makes the forks durable that `records` depend on. The caller has locked the actions.
    pub(super) fn prepare_forks(&self, mut last: Position, records: &[Record]) -> io::Result<()> {
        let mut state = unpoison(self.forks.lock());
        for record in records {
            if let Record::Append(entries) = record
                && let Some(write) = entries.last().map(|entry| &entry.write)
            {
                state.append(last, write.position);
                last = write.position;
            }
            // Either a fill has ended, or an operator has accepted the content of a partial copy.
            state.is_unchecked &= !matches!(record, Record::EndFill);
        }
        drop(state);
        // A failover waits for an adoption, which changes no row.
        if records.iter().all(|record| matches!(record, Record::Adopt(_))) {
            Ok(())
        } else {
            self.save_forks()
        }
    }

    fn save_forks(&self) -> io::Result<()> {
        let mut state = unpoison(self.forks.lock());
        if !std::mem::take(&mut state.is_unsaved) {
            return Ok(());
        }
        let stored = Stored { forks: state.own.clone() };
        drop(state);
        write_json(&self.forks_file(), &stored).inspect_err(|_| unpoison(self.forks.lock()).is_unsaved = true)
    }
}
