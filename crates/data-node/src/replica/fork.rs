//! Defines a *fork*: a point at which a log was continued from a disk that may have been rolled back. A copy's store records the
//! forks (`storage/journaled/forks.rs`), and a primary's messages carry them.

use ruvector_cluster_protocol::ids::{Epoch, Position};
use serde::{Deserialize, Serialize};

/// How many of its latest forks a log retains. A copy is filled or deleted long before its shard has that many more.
pub(crate) const MAX_FORKS: usize = 32;

/// Says that a log has no write between the position `after` and the start of `epoch`, according to one restarted disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fork {
    pub(crate) after: Position,
    pub(crate) epoch: Epoch,
    /// A random number. Control nodes that were rolled back can assign the same epoch twice, even at the same position.
    pub(crate) id: u32,
}

impl Fork {
    /// Whether the log lacks a write at `position`.
    pub(crate) fn skips(&self, position: Position) -> bool {
        self.after < position && position.epoch < self.epoch
    }
}

/// Returns where a log that ends at `last` has left another log, if their positions may not show that.
///
/// Positions identify writes as long as each epoch has one primary. Control nodes that were rolled back assign epochs again, but
/// the primary that continues under them has restarted, and so has made a fork. A log that has a write from the epoch of a fork on
/// has that fork too. So if only one of the two logs has it, they are different branches.
pub(crate) fn branch_point(last: Position, ours: &[Fork], theirs: &[Fork]) -> Option<Fork> {
    // A full list may have dropped the forks before its first.
    let full_lists = [ours, theirs].into_iter().filter(|forks| forks.len() >= MAX_FORKS);
    let known_from = full_lists.map(|forks| forks[0].epoch).max().unwrap_or_default();
    let only_ours = ours.iter().filter(|fork| !theirs.contains(fork));
    let only_theirs = theirs.iter().filter(|fork| !ours.contains(fork));
    let unshared: Vec<&Fork> = only_ours.chain(only_theirs).filter(|fork| fork.epoch >= known_from).collect();
    let first = unshared.iter().min_by_key(|fork| fork.epoch).filter(|fork| fork.epoch <= last.epoch)?;
    let after = unshared.iter().map(|fork| fork.after).min()?;
    Some(Fork { after, ..**first })
}

/// Whether each of two logs was continued from a disk without the other, and ours, which ends at `last`, has a write since.
pub(crate) fn both_forked(last: Position, ours: &[Fork], theirs: &[Fork]) -> bool {
    ours.iter().any(|fork| fork.epoch <= last.epoch && !theirs.contains(fork))
        && theirs.iter().any(|fork| !ours.contains(fork))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(epoch: u64, n: u64) -> Position {
        Position { epoch: Epoch(epoch), n }
    }

    fn fork(after: Position, epoch: u64, id: u32) -> Fork {
        Fork { after, epoch: Epoch(epoch), id }
    }

    #[test]
    fn outdated_copy_is_on_the_same_branch() {
        let forks = [fork(at(1, 10), 2, 7), fork(at(2, 20), 3, 8)];
        assert_eq!(branch_point(at(3, 30), &forks, &forks), None);
        assert_eq!(branch_point(at(2, 25), &forks[..1], &forks), None);
        assert_eq!(branch_point(at(1, 10), &forks[..1], &[]), None, "it has no write after its fork");
    }

    #[test]
    fn epoch_that_was_assigned_twice_has_two_branches() {
        let ours = fork(at(1, 10), 2, 7);
        assert_eq!(branch_point(at(2, 11), &[ours], &[fork(at(1, 10), 2, 8)]), Some(ours));
        assert_eq!(branch_point(at(2, 11), &[ours], &[]), Some(ours));
        assert_eq!(branch_point(at(2, 11), &[], &[ours]), Some(ours));
        assert!(both_forked(at(2, 11), &[ours], &[fork(at(1, 10), 2, 8)]));
        assert!(!both_forked(at(2, 11), &[ours], &[]) && !both_forked(at(2, 11), &[], &[ours]));
    }

    #[test]
    fn branch_begins_at_the_lowest_position_and_the_lowest_epoch() {
        let branch = branch_point(at(2, 90), &[fork(at(1, 60), 2, 7)], &[fork(at(1, 10), 3, 8)]);
        assert_eq!(branch, Some(fork(at(1, 10), 2, 7)));
    }

    #[test]
    fn forks_that_a_full_list_has_dropped_are_ignored() {
        let forks: Vec<Fork> = (1..=40).map(|n| fork(at(n, n), n + 1, 7)).collect();
        assert_eq!(branch_point(at(33, 33), &forks[..MAX_FORKS], &forks[8..]), None);
        assert_eq!(branch_point(at(41, 41), &forks[8..], &forks[7..]), None);
    }
}
