//! Finds the rows in local storage that have an older format, so that a control node replaces them once.
//!
//! The state machine reports these keys together with the rows of the first entry that it applies. Storage writes the rows of an
//! entry all or nothing, or else rebuilds them from the snapshot and the log. So a node that is killed finds either the old rows,
//! and starts the rewrite again, or the new ones.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::Revision;

use super::combined;
use crate::engine::metadata::rows::RowId;

/// Returns the keys of the rows in an older format, and the keys that replace them. Some of the latter may have no row.
pub(crate) fn outdated_keys(rows: &[(Vec<u8>, impl AsRef<[u8]>)]) -> BTreeSet<Vec<u8>> {
    let mut keys = BTreeSet::new();
    for (key, value) in rows {
        if let Some(home) = local_home(key) {
            keys.insert(key.clone());
            keys.insert(home.bytes());
        } else if let Some(separated) = combined::separated_keys(key, value.as_ref()) {
            keys.insert(key.clone());
            keys.extend(separated);
        }
    }
    keys
}

/// Maps a key of an older build or a snapshot to the row that now stores its content. Returns `None` if the key is the same in
/// both formats.
pub(in crate::engine::metadata) fn local_home(key: &[u8]) -> Option<RowId> {
    let leading = |rest: &[u8]| rest.first_chunk::<8>().map(|bytes| Revision(u64::from_be_bytes(*bytes)));
    match key {
        [b'e', b'/', revision @ ..] => leading(revision).map(RowId::events_of),
        [b'k', b'/', index @ ..] => leading(index).map(RowId::Request),
        _ => None,
    }
}
