//! The states of an open copy, and their transitions. This module does no I/O.
//!
//! The four parts are independent: a full disk, for example, can fail both the journal and the database.

/// Whether the copy is in use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Life {
    #[default]
    Serving,
    /// The database rejects all writes, or can't be opened again. The copy is reported as lost.
    Lost,
    /// The copy was deleted or replaced by a cut, so the journal in its directory is no longer its own.
    Replaced,
}

/// The state of the journal's file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum JournalState {
    #[default]
    Appendable,
    /// It is unknown what is on disk. Nothing is appended until the journal is replaced.
    InDoubt,
}

/// The state of the open database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum DatabaseState {
    #[default]
    Working,
    /// It hit a system error. Databases don't recover from that by themselves, so it has to be reopened.
    Failed,
}

/// The state of the database's files. Unless they are intact, the readable rows have to move to a new database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FileState {
    #[default]
    Intact,
    /// They have wrong bytes.
    Damaged,
    /// The disk has failed to read a part, so they may have rows that the database could not return.
    Unreadable,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Condition {
    pub(super) life: Life,
    pub(super) journal: JournalState,
    pub(super) database: DatabaseState,
    pub(super) files: FileState,
}

/// What changes a [`Condition`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    JournalFailed,
    JournalReplaced,
    DatabaseFailed,
    DatabaseReopened,
    DamageFound,
    ReadErrorFound,
    DatabaseReplaced,
    Lost,
    Replaced,
}

impl Condition {
    /// The table of all transitions. `life` and `files` only get worse, until a new database takes over.
    pub(super) fn after(self, event: Event) -> Self {
        match event {
            Event::JournalFailed => Self { journal: JournalState::InDoubt, ..self },
            Event::JournalReplaced => Self { journal: JournalState::Appendable, ..self },
            Event::DatabaseFailed => Self { database: DatabaseState::Failed, ..self },
            Event::DatabaseReopened => Self { database: DatabaseState::Working, ..self },
            Event::DamageFound => Self { files: self.files.max(FileState::Damaged), ..self },
            Event::ReadErrorFound => Self { files: FileState::Unreadable, ..self },
            Event::DatabaseReplaced => Self { files: FileState::Intact, ..self },
            Event::Lost => Self { life: self.life.max(Life::Lost), ..self },
            Event::Replaced => Self { life: Life::Replaced, ..self },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_event_does_not_undo_a_worse_one() {
        let after = |events: &[Event]| events.iter().copied().fold(Condition::default(), Condition::after);
        assert_eq!(after(&[Event::Replaced, Event::Lost]).life, Life::Replaced);
        let unreadable = [Event::ReadErrorFound, Event::DamageFound, Event::DatabaseReopened];
        assert_eq!(after(&unreadable).files, FileState::Unreadable);
        assert_eq!(after(&[Event::JournalFailed, Event::DatabaseReplaced]).journal, JournalState::InDoubt);
    }
}
