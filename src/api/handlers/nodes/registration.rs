//! Reads the body of a registration, and rejects a data node that can't work in a cluster with splits.

use ruvector_cluster_protocol::wire::{RegisterRequest, SeenState};

use crate::api::error::ApiError;
use crate::api::extract::{Extract, Incoming, Write};
use crate::metadata::Metadata;

/// A `FullRegistration`. It is parsed in two parts, since a flattened struct would hide which fields are wrong or unknown.
pub(crate) struct Registration {
    write: Write<RegisterRequest>,
    later: LaterFields,
}

/// The fields that `RegisterRequest` lacks.
#[derive(Default, serde::Deserialize)]
struct LaterFields {
    seen: Option<Box<SeenState>>,
    splits: Option<bool>,
}

impl Extract for Registration {
    fn extract(request: &Incoming<'_>) -> Result<Self, ApiError> {
        let mut write = Write::<RegisterRequest>::extract(request)?;
        let mut later = LaterFields::default();
        let is_later = |field: &String| field == "splits" || field == "seen";
        if write.ignored.iter().any(is_later) {
            write.ignored.retain(|field| !is_later(field));
            later = Write::<LaterFields>::extract(request)?.body;
        }
        Ok(Self { write, later })
    }
}

impl Registration {
    pub(super) fn seen(&self) -> Option<&SeenState> {
        self.later.seen.as_deref()
    }

    pub(super) fn admit(self, state: &Metadata) -> Result<Write<RegisterRequest>, ApiError> {
        if state.requires_splits() && self.later.splits != Some(true) {
            return Err(ApiError::invalid(
                "this cluster splits shards, and this data node can't: run vector-node 0.1.7 or later, or a node that is built on \
                 `DataNode` of that version",
            ));
        }
        Ok(self.write)
    }
}
