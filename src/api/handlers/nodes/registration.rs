//! Reads the body of a registration, and rejects a data node that can't work in a cluster with splits.

use ruvector_cluster_protocol::wire::RegisterRequest;

use crate::api::error::ApiError;
use crate::api::extract::{Extract, Incoming, Write};
use crate::metadata::Metadata;

/// A `FullRegistration`. It is parsed in two parts, since a flattened struct would hide which fields are wrong or unknown.
pub(crate) struct Registration {
    write: Write<RegisterRequest>,
    can_split: bool,
}

#[derive(serde::Deserialize)]
struct Abilities {
    splits: Option<bool>,
}

impl Extract for Registration {
    fn extract(request: &Incoming<'_>) -> Result<Self, ApiError> {
        let mut write = Write::<RegisterRequest>::extract(request)?;
        let mut can_split = false;
        if write.ignored.iter().any(|field| field == "splits") {
            write.ignored.retain(|field| field != "splits");
            can_split = Write::<Abilities>::extract(request)?.body.splits == Some(true);
        }
        Ok(Self { write, can_split })
    }
}

impl Registration {
    pub(super) fn admit(self, state: &Metadata) -> Result<Write<RegisterRequest>, ApiError> {
        if state.requires_splits() && !self.can_split {
            return Err(ApiError::invalid(
                "this cluster splits shards, and this data node can't: run vector-node 0.1.7 or later, or a node that is built on \
                 `DataNode` of that version",
            ));
        }
        Ok(self.write)
    }
}
