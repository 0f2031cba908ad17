//! Removes the names of partitions from what a node reports about its copies. The control nodes write such reports to their log.
//!
//! Caveat: an error is free text. Only keys in double quotes are recognized, which is how this project's errors show them.

use ruvector_cluster_protocol::hashing::{PartitionHash, Separator};
use ruvector_cluster_protocol::wire::CopyIntegrity;

/// Replaces the partition of each id by its hash, and removes any key from the finding.
pub(super) fn conceal_in_damage(copy: &mut CopyIntegrity, separator: Separator) {
    for id in copy.damaged_ids.iter_mut().chain(&mut copy.lost_ids).chain(&mut copy.differing_ids) {
        *id = match separator.partition_of(id) {
            Ok(name) => format!("<{}>{}", PartitionHash::of(name), &id[name.len()..]),
            // The id was truncated within the name.
            Err(_) => "...".to_owned(),
        };
    }
    conceal_in_error(&mut copy.detail);
}

/// Removes the first quoted text, which may be truncated. Also removes the cause that follows it, which may repeat the key.
pub(super) fn conceal_in_error(error: &mut String) {
    let Some((before, quoted)) = error.split_once('"') else { return };
    let mut rest = quoted.chars();
    while let Some(letter) = rest.next().filter(|letter| *letter != '"') {
        if letter == '\\' {
            rest.next();
        }
    }
    let after = rest.as_str().split([':', '"']).next().unwrap_or_default();
    *error = format!("{before}\"...\"{after}: see the node's log");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_of_damage_names_no_partition() {
        for (detail, expected) in [
            ("/data/journal: it is missing", "/data/journal: it is missing"),
            (r#"row "a\"cme/\\" is damaged: acme"#, r#"row "..." is damaged: see the node's log"#),
            (r#"row "acm"#, r#"row "...": see the node's log"#),
        ] {
            let (mut copy, ids) = (CopyIntegrity::default(), vec!["acmé/1/2".to_owned(), "acm".to_owned()]);
            (copy.damaged_ids, copy.lost_ids, copy.differing_ids) = (ids.clone(), ids.clone(), ids);
            copy.detail = detail.to_owned();
            conceal_in_damage(&mut copy, "/".parse().unwrap());
            assert_eq!(copy.detail, expected);
            for ids in [copy.damaged_ids, copy.lost_ids, copy.differing_ids] {
                assert_eq!(ids, [format!("<{}>/1/2", PartitionHash::of("acmé")), "...".to_owned()]);
            }
        }
    }
}
