//! What a data node has reported about named collections.

use std::sync::Arc;

use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::wire::{CollectionRecord, CollectionsReport, ConfigNotice, StoredCollection};

use crate::engine::metadata::collections::MAX_COLLECTIONS;
use crate::engine::metadata::{Metadata, check_collection, view};

/// The most entries that are retained of each list. A node may also have purged and orphaned collections.
pub(crate) const MAX_LISTED: usize = 4 * MAX_COLLECTIONS;
const MAX_DETAIL_BYTES: usize = 256;

/// Limits a detail to one short line.
fn bounded(detail: &str) -> String {
    detail[..detail.floor_char_boundary(MAX_DETAIL_BYTES)].replace(char::is_control, " ")
}

pub(super) fn bounded_errors(report: &CollectionsReport) -> Vec<(CollectionId, String)> {
    report.errors.iter().take(MAX_LISTED).map(|error| (error.id, bounded(&error.detail))).collect()
}

/// A bounded [`CollectionsReport`], without its errors.
#[derive(Clone, Debug)]
pub(crate) struct ReportedCollections {
    pub(crate) stored: Vec<StoredCollection>,
    pub(crate) notices: Vec<ConfigNotice>,
    /// Empty unless the cluster is suspended. `None` if they were omitted: only full heartbeats have them.
    records: Option<Arc<[CollectionRecord]>>,
    /// The purges that the node remembers. They are retained like `records`.
    purged: Option<Arc<[StoredCollection]>>,
}

impl ReportedCollections {
    pub(super) fn new(report: &CollectionsReport, state: &Metadata) -> Self {
        let mut notices: Vec<_> = report.notices.iter().take(MAX_LISTED).cloned().collect();
        notices.iter_mut().for_each(|notice| notice.detail = bounded(&notice.detail));
        // An invalid record must not hide an older, valid one.
        let is_valid = |record: &&CollectionRecord| check_collection(&view::collections::row(record)).is_ok();
        let records = match report.records.as_slice() {
            _ if !state.is_suspended() => Some(Arc::default()),
            [] => None,
            listed => Some(listed.iter().take(MAX_LISTED).filter(is_valid).cloned().collect()),
        };
        let purged = match report.purged.as_slice() {
            _ if !state.is_suspended() => Some(Arc::default()),
            [] => None,
            listed => Some(listed.iter().take(MAX_LISTED).copied().collect()),
        };
        Self { stored: report.stored.iter().take(MAX_LISTED).copied().collect(), notices, records, purged }
    }

    pub(super) fn inherit(&mut self, previous: &Self) {
        if self.records.is_none() {
            self.records.clone_from(&previous.records);
        }
        if self.purged.is_none() {
            self.purged.clone_from(&previous.purged);
        }
    }

    pub(crate) fn purged(&self) -> &[StoredCollection] {
        self.purged.as_deref().unwrap_or_default()
    }

    /// Returns the valid records that the node has stored.
    pub(crate) fn records(&self) -> &[CollectionRecord] {
        self.records.as_deref().unwrap_or_default()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.stored.is_empty()
            && self.notices.is_empty()
            && self.records().is_empty()
            && self.purged().is_empty()
    }
}
