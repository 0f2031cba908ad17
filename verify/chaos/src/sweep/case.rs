//! Derives each case from the seed and the case's number alone, so that a case can be repeated without its predecessors.

use std::fmt;

use ruvector_cluster_witness::SharedRng;

use super::damage::Damage;
use super::files::{FileKind, LOG_PROGRESS, Plane, ROWS_SEAL};
use crate::cluster::SHARDS;

/// The state of the node when its file is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum State {
    Running,
    Killed,
    Stopped,
}

pub(super) struct Case {
    pub(super) kind: &'static FileKind,
    pub(super) damage: Damage,
    pub(super) state: State,
    /// Whether the node is the leader, or the primary of `shard`.
    pub(super) leads: bool,
    pub(super) shard: u32,
    pub(super) rng: SharedRng,
}

impl Case {
    /// The cases take the kinds in turn. Twelve passes give each kind every damage in every state.
    pub(super) fn new(seed: u64, number: usize, kinds: &[&'static FileKind]) -> Self {
        let repeats = kinds.iter().flat_map(|kind| std::iter::repeat_n(kind, kind.weight - 1));
        let pass: Vec<&FileKind> = kinds.iter().chain(repeats).copied().collect();
        let (kind, base) = (pass[number % pass.len()], SharedRng::new(seed).bits());
        let first_turn = SharedRng::new(!base ^ (number % pass.len()) as u64).between(0, 11) as usize;
        let (turn, rng) = (first_turn + number / pass.len(), SharedRng::new(base ^ number as u64));
        let state = match [State::Running, State::Killed, State::Stopped][turn % 3] {
            // A graceful stop removes that file.
            State::Stopped if *kind == LOG_PROGRESS => State::Killed,
            // Only a graceful stop writes that file.
            _ if *kind == ROWS_SEAL => State::Stopped,
            state => state,
        };
        let (leads, shard) = (rng.per_mille(500), rng.between(0, u64::from(SHARDS) - 1) as u32);
        Self { kind, damage: Damage::ALL[turn % 4], state, leads, shard, rng }
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = match (self.kind.plane, self.leads) {
            (Plane::Control, true) => "leader",
            (Plane::Control, false) => "follower",
            (Plane::Data, true) => "primary",
            (Plane::Data, false) => "replica",
        };
        write!(f, "{} of a {} {role}", self.kind.name, format!("{:?}", self.state).to_lowercase())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::sweep::files::KINDS;

    #[test]
    fn twelve_passes_give_each_kind_every_damage_in_every_state() {
        let kinds: Vec<_> = KINDS.iter().filter(|kind| kind.is_in_use()).collect();
        let pass: usize = kinds.iter().map(|kind| kind.weight).sum();
        let cases = (0..12 * pass).map(|number| Case::new(7, number, &kinds));
        let distinct: BTreeSet<_> = cases.map(|case| (case.kind.name, case.damage, case.state)).collect();
        assert_eq!(
            distinct.len(),
            kinds.len() * 12 - 4 - 8,
            "all but the states in which a file doesn't exist"
        );
    }
}
