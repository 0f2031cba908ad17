//! The table that says which condition of a data node rules out which use of it. TiKV's PD has such a table too.
//!
//! A cause that a bad row or config can give to all nodes never rules out a repair. A node with such a cause is only avoided.

/// What is wrong with a node or with its copy. Of two causes with the same effect, the earlier one is worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    /// The node's lease has expired.
    Down,
    /// The node has probably failed (`suspicion.rs`).
    Suspected,
    /// The node can't reach other data nodes (`suspicion.rs`).
    CutOff,
    /// Other data nodes can't reach the node (`reach.rs`).
    Unreachable,
    /// The node's disk hangs, or is far slower than the others (`stalls.rs`).
    Stalled,
    /// The node lacks disk space or file descriptors.
    Shortage,
    /// The node can't use the copy's collection, for example because of its config.
    Unusable,
    /// The node can't read or write the copy.
    Storage,
    /// The copy's rows are intact, but its index can't answer queries.
    Index,
    /// None of the node's copies serves for now, for example because its attached server doesn't poll.
    Paused,
    /// The copy doesn't serve yet. It is in doubt until the node has reported on its new role.
    Opening,
    /// Rows of the copy wait for a repair from another copy.
    Damaged,
    /// Copies fail on the node, and bad rows don't explain that.
    FailingCopies,
    /// The node's latest attempt to open a copy has failed. It may have given that copy up since.
    FailedOpen,
    /// Transfers of the shard to the node have failed repeatedly, for whatever reason.
    FailedTransfer,
    /// The link between the node and the shard's primary is broken, and either end may be at fault.
    BrokenLink,
    /// The leader has set the node aside because it was slow (`metadata/slow_nodes.rs`).
    SetAside,
    /// The primaries on other nodes keep waiting for the node (`slowness.rs`).
    Slow,
    /// The node has recently lost primary roles because it was suspected.
    Cooldown,
    /// The node has recently waited long for its disk. It is confirmed if that took seconds.
    SlowDisk,
    /// The copy's index is not ready.
    Cold,
    /// The node is draining, or in maintenance without waiting behind other nodes.
    Leaving,
}

/// What a decision wants of a node or of its copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// To keep its primary role. A refused primary hands it over at once. One that waits is replaced by a failover instead.
    KeepPrimary,
    /// To replace a primary that is refused, or has failed. A failover takes the best live copy, even a refused one.
    Promote,
    /// To count as a working copy: for health, for a planned change of primary, and when another copy is stopped or removed.
    Serve,
    /// To count as a copy of the rows. A node that is refused as a whole loses its copies after `down_grace_ms`.
    HoldRows,
    /// To be the source of a transfer. A drain doesn't wait.
    Send,
    /// To be the target of a migration.
    Receive,
    /// To split its copy.
    Split,
}

/// What a condition means for a need. Better effects sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Effect {
    /// Nothing.
    Allow,
    /// The node is used only if there is no better one.
    Avoid,
    /// Nothing new starts, but nothing is undone.
    Wait,
    /// What has started is undone, too.
    Refuse,
}

use Effect::{Allow, Avoid, Refuse, Wait};

/// The effects of each confirmed cause, in the order of [`Cause`] and [`Need`].
#[rustfmt::skip]
pub(super) const TABLE: &[(Cause, [Effect; 7])] = &[
    //                        KeepPrimary Promote Serve   HoldRows Send    Receive Split
    (Cause::Down,            [Wait,       Refuse, Refuse, Refuse,  Refuse, Refuse, Refuse]),
    (Cause::Suspected,       [Wait,       Refuse, Refuse, Wait,    Allow,  Wait,   Wait]),
    (Cause::CutOff,          [Wait,       Refuse, Refuse, Wait,    Allow,  Wait,   Wait]),
    (Cause::Unreachable,     [Refuse,     Refuse, Refuse, Refuse,  Refuse, Refuse, Refuse]),
    (Cause::Stalled,         [Refuse,     Refuse, Refuse, Refuse,  Wait,   Refuse, Refuse]),
    (Cause::Shortage,        [Allow,      Allow,  Allow,  Allow,   Allow,  Wait,   Wait]),
    (Cause::Unusable,        [Refuse,     Refuse, Refuse, Allow,   Allow,  Wait,   Wait]),
    (Cause::Storage,         [Refuse,     Refuse, Refuse, Refuse,  Allow,  Refuse, Wait]),
    (Cause::Index,           [Refuse,     Refuse, Refuse, Allow,   Allow,  Allow,  Allow]),
    (Cause::Paused,          [Allow,      Wait,   Refuse, Allow,   Allow,  Wait,   Wait]),
    (Cause::Opening,         [Allow,      Avoid,  Refuse, Allow,   Allow,  Allow,  Allow]),
    (Cause::Damaged,         [Allow,      Avoid,  Wait,   Wait,    Allow,  Allow,  Wait]),
    (Cause::FailingCopies,   [Allow,      Allow,  Allow,  Allow,   Allow,  Avoid,  Allow]),
    (Cause::FailedOpen,      [Allow,      Avoid,  Allow,  Allow,   Allow,  Avoid,  Allow]),
    (Cause::FailedTransfer,  [Allow,      Allow,  Allow,  Allow,   Allow,  Avoid,  Allow]),
    (Cause::BrokenLink,      [Allow,      Allow,  Allow,  Allow,   Allow,  Wait,   Allow]),
    (Cause::SetAside,        [Refuse,     Avoid,  Wait,   Allow,   Allow,  Avoid,  Allow]),
    (Cause::Slow,            [Allow,      Avoid,  Allow,  Allow,   Allow,  Avoid,  Allow]),
    (Cause::Cooldown,        [Allow,      Avoid,  Wait,   Allow,   Allow,  Allow,  Allow]),
    (Cause::SlowDisk,        [Allow,      Avoid,  Allow,  Allow,   Allow,  Allow,  Allow]),
    (Cause::Cold,            [Allow,      Avoid,  Allow,  Allow,   Allow,  Allow,  Allow]),
    (Cause::Leaving,         [Allow,      Avoid,  Allow,  Allow,   Allow,  Allow,  Allow]),
];

/// Returns the effect of a cause that is not confirmed yet, or has only just ended. Such a doubt undoes nothing. Nor does it
/// hold back a transfer from the node, since that may be a repair.
pub(super) fn in_doubt(confirmed: Effect, need: Need) -> Effect {
    if need == Need::Send { Allow } else { confirmed.min(Wait) }
}

#[cfg(test)]
impl Cause {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        TABLE.iter().map(|(cause, _)| *cause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_has_every_cause_in_order() {
        assert!(Cause::all().map(|cause| cause as usize).eq(0..=Cause::Leaving as usize));
    }

    #[test]
    fn manual_shows_the_table() {
        let manual = include_str!("../../../../docs/internals/conditions.md");
        let rows = manual.lines().skip_while(|line| !line.starts_with("| Condition | Keep")).skip(2);
        let shown = rows.take_while(|line| line.starts_with('|')).map(|line| line.replace([' ', '*'], ""));
        let expected = TABLE.iter().map(|(cause, effects)| {
            let cells =
                effects.map(|effect| if effect == Allow { String::new() } else { format!("{effect:?}") });
            format!("|{cause:?}|{}|", cells.join("|")).to_lowercase()
        });
        assert_eq!(shown.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
    }
}
