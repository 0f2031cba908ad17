//! Decides when a damaged row counts as lost. This module does no I/O.

use ruvector_cluster_protocol::ids::Position;

use crate::storage::journaled::FileSearch;
use crate::store::content::Stage;

/// How far a copy's log and its cuts have come.
pub(super) type Level = (Position, usize);

/// Whether a write in flight may explain why a source has `found` instead of the `wanted` stamp. The key then gets a new value, or
/// the source is about to get the wanted one.
pub(super) fn is_in_doubt(wanted: Position, found: Position, source: Level, own: Option<Level>) -> bool {
    // A copy that has made another cut lacks the keys of the split-off shard, at the same position.
    let is_level = Some(source) == own;
    // The source notes its position before it reads.
    let was_written_meanwhile = found > source.0;
    found != wanted && (!is_level || was_written_meanwhile)
}

/// What a pass has learned about a row that it could not repair.
#[derive(Clone, Copy, Debug)]
pub(super) struct Evidence {
    /// This copy is in sync, so it knows which stamp the key has.
    pub(super) is_in_sync: bool,
    /// Every other in-sync copy has responded.
    pub(super) have_all_responded: bool,
    /// No replica is out of sync.
    pub(super) is_complete: bool,
    /// A copy that has responded has read errors, which may pass.
    pub(super) has_unreadable_source: bool,
    pub(super) own_files: FileSearch,
}

/// Returns the stage that the row has reached, or `None` if an in-sync copy may still have it.
pub(super) fn stage_of(evidence: Evidence) -> Option<Stage> {
    let Evidence { is_in_sync, have_all_responded, is_complete, has_unreadable_source, own_files } = evidence;
    let may_exist = !is_complete || has_unreadable_source || own_files == FileSearch::Open;
    (is_in_sync && have_all_responded).then_some(if may_exist { Stage::Waiting } else { Stage::Lost })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_is_lost_only_if_nothing_may_have_it() {
        let nowhere = Evidence {
            is_in_sync: true,
            have_all_responded: true,
            is_complete: true,
            has_unreadable_source: false,
            own_files: FileSearch::Exhausted,
        };
        for (evidence, stage) in [
            (nowhere, Some(Stage::Lost)),
            (Evidence { is_complete: false, ..nowhere }, Some(Stage::Waiting)),
            (Evidence { has_unreadable_source: true, ..nowhere }, Some(Stage::Waiting)),
            (Evidence { own_files: FileSearch::Open, ..nowhere }, Some(Stage::Waiting)),
            (Evidence { have_all_responded: false, ..nowhere }, None),
            (Evidence { is_in_sync: false, ..nowhere }, None),
        ] {
            assert_eq!(stage_of(evidence), stage, "{evidence:?}");
        }
    }

    #[test]
    fn another_stamp_is_evidence_only_from_a_source_at_the_same_level() {
        let at = |n| Position::from((1, n));
        for (found, source, expected) in [
            (3, (at(9), 0), false),
            (3, (at(4), 0), false),
            (2, (at(9), 0), false),
            (2, (at(2), 0), true),
            (0, (at(9), 1), true),
            (10, (at(9), 0), true),
        ] {
            assert_eq!(
                is_in_doubt(at(3), at(found), source, Some((at(9), 0))),
                expected,
                "{found} {source:?}"
            );
        }
    }
}
