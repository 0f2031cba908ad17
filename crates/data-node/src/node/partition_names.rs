//! Removes the names of partitions from what a node reports about its copies. The control nodes write such reports to their log.
//!
//! Caveat: an error is free text. Only keys in double quotes are recognized, which is how this project's errors show them.

use ruvector_cluster_protocol::hashing::{PartitionHash, Separator, hash_of_key};
use ruvector_cluster_protocol::wire::CopyIntegrity;

/// The text of an error that shows a key.
struct Quotation<'a> {
    before: &'a str,
    /// Still escaped, and with its closing quote unless it is truncated.
    key: &'a str,
    /// Ends before the cause.
    after: &'a str,
}

impl<'a> Quotation<'a> {
    /// Takes the first quoted text for the key.
    fn first_in(error: &'a str) -> Option<Self> {
        let (before, quoted) = error.split_once('"')?;
        let mut rest = quoted.chars();
        while let Some(letter) = rest.next().filter(|letter| *letter != '"') {
            if letter == '\\' {
                rest.next();
            }
        }
        let key = &quoted[..quoted.len() - rest.as_str().len()];
        let after = rest.as_str().split([':', '"']).next().unwrap_or_default();
        Some(Self { before, key, after })
    }
}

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

/// Replaces the first quoted text, which may be truncated, by a hash. Health can then still tell whether two copies fail on the
/// same row. Also removes the cause that follows, which may repeat the key.
pub(super) fn conceal_in_error(error: &mut String) {
    let Some(Quotation { before, key, after }) = Quotation::first_in(error) else { return };
    let hash = hash_of_key(key);
    *error = format!("{before}\"<{hash:016x}>\"{after}: see the node's log");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::damage::Damage;

    #[test]
    fn key_is_found_in_the_error_of_a_damaged_row() {
        let mut error = Damage::Row { key: "acme/1".into(), why: "acme".to_owned() }.to_string();
        conceal_in_error(&mut error);
        let hash = hash_of_key("acme/1\"");
        assert_eq!(error, format!("the row of \"<{hash:016x}>\" is damaged: see the node's log"));
    }

    #[test]
    fn report_of_damage_names_no_partition() {
        let hashed = |quoted: &str, after: &str| {
            format!("row \"<{:016x}>\"{after}: see the node's log", hash_of_key(quoted))
        };
        for (detail, expected) in [
            ("/data/journal: it is missing", "/data/journal: it is missing".to_owned()),
            (r#"row "a\"cme/\\" is damaged: acme"#, hashed(r#"a\"cme/\\""#, " is damaged")),
            (r#"row "acm"#, hashed("acm", "")),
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
