//! Describes the sidecar to the backup commands.

use ruvector_cluster_backup::kind::{Kind, Layout};
use ruvector_cluster_protocol::wire::CollectionConfig;

pub(crate) struct JsonRows;

impl Kind for JsonRows {
    fn program(&self) -> &'static str {
        "ruvector-sidecar"
    }

    fn noun(&self) -> &'static str {
        "row"
    }

    fn describe(&self, info: CollectionConfig) -> Option<(Layout, CollectionConfig)> {
        Some((Layout::of(&info, &["layout"])?, CollectionConfig::new()))
    }
}
