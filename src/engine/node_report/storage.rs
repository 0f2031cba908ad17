//! What a data node has reported about its stored data: damage, scrubs and blocked compactions.

use ruvector_cluster_protocol::wire::{
    BlockedCompaction, CopyIntegrity, DisplacedRows, IntegrityReport, NodeFiles, VerifyRequest,
};

use crate::engine::metadata::Metadata;

/// The relevant part of one heartbeat.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StorageReport {
    /// `None` if the node can't verify its copies.
    pub(crate) integrity: Option<IntegrityReport>,
    pub(crate) blocked_compaction: Option<BlockedCompaction>,
    /// Whether the disk is stalled, so that a scrub may never end.
    pub(crate) is_stalled: bool,
}

impl StorageReport {
    pub(crate) fn copies(&self) -> &[CopyIntegrity] {
        self.integrity.as_ref().map_or(&[], |integrity| &integrity.copies)
    }

    pub(crate) fn displaced(&self) -> &[DisplacedRows] {
        self.integrity.as_ref().map_or(&[], |integrity| &integrity.displaced)
    }

    pub(crate) fn node_files(&self) -> Option<&NodeFiles> {
        self.integrity.as_ref()?.node_files.as_ref()
    }

    /// Drops unknown shards, and whatever exceeds the protocol's limits.
    pub(super) fn bounded(mut self, state: &Metadata) -> Self {
        let Some(integrity) = &mut self.integrity else { return self };
        integrity.verifying.truncate(VerifyRequest::MAX_PER_RESPONSE);
        integrity.copies.retain(|copy| state.shard(copy.shard).is_some());
        integrity.copies.truncate(IntegrityReport::MAX_COPIES);
        for copy in &mut integrity.copies {
            let mut lists = [&mut copy.damaged_ids, &mut copy.lost_ids, &mut copy.differing_ids];
            lists.iter_mut().for_each(|ids| ids.truncate(CopyIntegrity::MAX_IDS));
            for text in lists.into_iter().flatten().chain([&mut copy.detail]).chain(&mut copy.kept) {
                text.truncate(text.floor_char_boundary(CopyIntegrity::MAX_TEXT_BYTES));
            }
        }
        integrity.displaced.retain(|rows| state.shard(rows.shard).is_some());
        integrity.displaced.truncate(IntegrityReport::MAX_COPIES);
        for DisplacedRows { file, .. } in &mut integrity.displaced {
            file.truncate(file.floor_char_boundary(CopyIntegrity::MAX_TEXT_BYTES));
        }
        if let Some(NodeFiles { detail, .. }) = &mut integrity.node_files {
            detail.truncate(detail.floor_char_boundary(CopyIntegrity::MAX_TEXT_BYTES));
        }
        // Unlike the truncated values, a clone has no spare capacity.
        Self { integrity: Some(integrity.clone()), ..self }
    }
}
