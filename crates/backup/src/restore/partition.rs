//! Finds the segments of a backup that can have rows of one partition, from the manifests alone. This module does no I/O.
//!
//! A piece's lineage says whether the piece can have the partition. Within a piece, the partition is one range of keys.

use ruvector_cluster_protocol::hashing::{Lineage, Partition};

use crate::segment::Part;

/// Whether a segment that consists of `parts` can have rows of `partition`. What the manifests don't describe can have any row.
pub(super) fn may_hold(parts: &[Part], lineages: &[Lineage], partition: &Partition) -> bool {
    let (hash, end) = (partition.hash(), partition.end());
    // A part has the keys above `after`, up to and including `next`.
    let overlaps = |Part { after, next, .. }: &Part| {
        after.as_deref().is_none_or(|after| after < end.as_str())
            && next.as_deref().is_none_or(|next| next >= partition.prefix())
    };
    let is_candidate =
        |part: &Part| lineages.get(part.piece).is_none_or(|lineage| lineage.may_hold(hash) && overlaps(part));
    parts.is_empty() || parts.iter().any(is_candidate)
}

/// Whether a segment that consists of `parts` has only rows of `partition`.
pub(super) fn is_within(parts: &[Part], partition: &Partition) -> bool {
    let is_own = |cursor: &Option<String>| cursor.as_deref().is_some_and(|key| partition.contains(key));
    !parts.is_empty() && parts.iter().all(|part| is_own(&part.after) && is_own(&part.next))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_partitions_range_of_its_pieces_is_read() {
        // The hash of `acme` chooses the first of 4 shards, and is even.
        let acme = Partition::new("acme", "/".parse().unwrap()).unwrap();
        let lineages: Vec<Lineage> = serde_json::from_value(json!([
            {"num_shards": 4, "bucket": 0, "sides": [{"split_off": false}]},
            {"num_shards": 4, "bucket": 0, "sides": [{"split_off": true}]},
            {"num_shards": 4, "bucket": 0, "sides": [{"split_off": true, "spread": "bb189bfb846fec0c"}]},
            {"num_shards": 4, "bucket": 1, "sides": []},
        ]))
        .unwrap();
        for (piece, after, next, expected) in [
            (0, None, None, true),
            (1, None, None, false),
            (2, None, None, true),
            (3, None, None, false),
            (4, Some("z"), None, true),
            (0, None, Some("acme.com/1"), false),
            (0, None, Some("acme/"), true),
            (0, Some("a/1"), Some("b/1"), true),
            (0, Some("acme/🦀"), None, true),
            (0, Some("acme0/"), None, false),
        ] {
            let part = Part { piece, after: after.map(str::to_owned), next: next.map(str::to_owned) };
            let shared = [Part { piece: 3, after: None, next: None }, part];
            assert_eq!(may_hold(&shared, &lineages, &acme), expected, "{shared:?}");
        }
        assert!(may_hold(&[], &lineages, &acme));
    }

    #[test]
    fn segment_is_within_a_partition_only_if_all_its_cursors_are() {
        let acme = Partition::new("acme", "/".parse().unwrap()).unwrap();
        let part = |after: Option<&str>, next: Option<&str>| Part {
            piece: 0,
            after: after.map(str::to_owned),
            next: next.map(str::to_owned),
        };
        let inner = part(Some("acme/"), Some("acme/9"));
        assert!(is_within(std::slice::from_ref(&inner), &acme));
        for (after, next) in [
            (None, Some("acme/9")),
            (Some("acme/1"), None),
            (Some("acme.com/1"), Some("acme/9")),
            (Some("acme/1"), Some("acme0/")),
        ] {
            assert!(!is_within(&[inner.clone(), part(after, next)], &acme), "{after:?} {next:?}");
        }
        assert!(!is_within(&[], &acme));
    }
}
