//! Compares a key range of several copies, which were read at different positions while writes continued.

use std::collections::BTreeSet;

use crate::replica::Key;
use crate::storage::journaled::Versions;
use crate::store::content::Version;

/// The rows in which the local copy has no majority on its side.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Differences {
    /// A majority has the local stamp with these other checksums.
    pub(super) outvoted: Vec<Version>,
    /// There is no majority, or it has another stamp. A repair never changes a stamp.
    pub(super) undecided: Vec<Key>,
}

/// Whether two listings cover the same keys, and one log is a prefix of the other.
pub(super) fn are_comparable(own: &Versions, other: &Versions) -> bool {
    (own.at.epoch, own.cuts, &own.upto) == (other.at.epoch, other.cuts, &other.upto)
}

/// Compares `own` with the comparable listings of some of the shard's in-sync `copies`.
pub(super) fn compare(own: &Versions, others: &[Versions], copies: usize) -> Differences {
    let mut differences = Differences::default();
    let unequal = others.iter().filter(|other| other.rows != own.rows);
    let keys: BTreeSet<&Key> =
        unequal.flat_map(|other| other.rows.iter().chain(&own.rows)).map(|row| &row.key).collect();
    for key in keys {
        let against: Vec<_> =
            others.iter().filter(|other| conflicts(own, other, key)).map(|other| find(other, key)).collect();
        if against.is_empty() || 2 * (others.len() + 1 - against.len()) > copies {
            continue;
        }
        let has_majority =
            |row: &&Version| 2 * against.iter().filter(|other| **other == Some(*row)).count() > copies;
        match against.iter().copied().flatten().find(has_majority).zip(find(own, key)) {
            Some((theirs, ours)) if theirs.position == ours.position => {
                differences.outvoted.push(theirs.clone())
            }
            Some(_) | None => differences.undecided.push(key.clone()),
        }
    }
    differences
}

fn find<'a>(versions: &'a Versions, key: &Key) -> Option<&'a Version> {
    versions.rows.get(versions.rows.binary_search_by(|row| row.key.cmp(key)).ok()?)
}

/// Whether two copies differ in `key`, and the writes between their positions can't explain that.
fn conflicts(a: &Versions, b: &Versions, key: &Key) -> bool {
    let (behind, ahead) = if a.at <= b.at { (a, b) } else { (b, a) };
    match (find(behind, key), find(ahead, key)) {
        (None, None) => false,
        (Some(old), Some(new)) if old.position == new.position => {
            old.checksum.zip(new.checksum).is_some_and(|(old, new)| old != new)
        }
        (_, Some(new)) => new.position <= behind.at,
        // A delete leaves no stamp.
        (Some(_), None) => behind.at == ahead.at,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lists a copy at position `at` whose only row has this stamp and checksum.
    fn copy(at: u64, row: Option<(u64, u32)>) -> Versions {
        let version =
            |(n, checksum)| Version { key: "k".into(), position: (1, n).into(), checksum: Some(checksum) };
        Versions { at: (1, at).into(), rows: row.map(version).into_iter().collect(), ..Versions::default() }
    }

    #[test]
    fn writes_in_flight_are_no_conflict() {
        for (a, b, expected) in [
            (copy(5, Some((3, 1))), copy(6, Some((6, 2))), false),
            (copy(5, Some((3, 1))), copy(6, None), false),
            (copy(5, None), copy(6, Some((6, 1))), false),
            (copy(5, None), copy(6, Some((5, 1))), true),
            (copy(5, Some((3, 1))), copy(5, None), true),
            (copy(5, Some((3, 1))), copy(6, Some((4, 2))), true),
            (copy(5, Some((3, 1))), copy(6, Some((3, 2))), true),
        ] {
            assert_eq!(
                [conflicts(&a, &b, &"k".into()), conflicts(&b, &a, &"k".into())],
                [expected; 2],
                "{a:?} {b:?}"
            );
        }
    }

    #[test]
    fn only_a_majority_of_all_copies_decides() {
        let (good, bad) = (|| copy(5, Some((3, 1))), || copy(5, Some((3, 2))));
        assert_eq!(compare(&bad(), &[good(), good()], 3).outvoted, good().rows);
        assert_eq!(compare(&good(), &[good(), bad()], 3), Differences::default());
        let undecided = Differences { outvoted: Vec::new(), undecided: vec!["k".into()] };
        assert_eq!(compare(&good(), &[bad()], 2), undecided);
        assert_eq!(compare(&good(), &[bad(), bad()], 5), undecided);
        assert_eq!(compare(&copy(5, None), &[good(), good()], 3), undecided);
    }
}
