//! Narrows a request to one partition, and checks its keys. This module does no I/O.
//!
//! Invariant: the same value selects a search's shards and reaches their stores, so no search is routed by a partition without
//! being filtered by it.

use ruvector_cluster_protocol::hashing::Partition;

use super::fence::Scope;
use super::request_error::RequestError;

/// The maximum length of a partition's name, which is that of a key in the reference data nodes.
const MAX_NAME_BYTES: usize = 512;
/// How many characters of a key or a name an error shows.
const SHOWN_CHARS: usize = 64;

impl Scope {
    /// Returns the scope of the partition `name`. A scope can't leave the partition that it has.
    pub(crate) fn narrowed(&self, name: &str) -> Result<Self, RequestError> {
        let invalid = |why: String| {
            RequestError::InvalidPartition(format!("cannot use the partition {}: {why}", shown(name)))
        };
        if name.len() > MAX_NAME_BYTES {
            return Err(invalid(format!("it has more than {MAX_NAME_BYTES} bytes")));
        }
        let partition =
            Partition::in_collection(name, self.separator()).map_err(|error| invalid(error.to_string()))?;
        if let Some(own) = self.partition.as_ref().filter(|own| **own != partition) {
            return Err(invalid(format!("the request is limited to {}", shown(own.name()))));
        }
        let mut narrowed = self.clone();
        narrowed.partition = Some(partition);
        Ok(narrowed)
    }

    /// Checks that `key` has a partition if the collection needs one, and that it is the scope's.
    pub(crate) fn check_key(&self, key: &str) -> Result<(), RequestError> {
        let Some(separator) = self.separator() else { return Ok(()) };
        let why = match (&self.partition, separator.partition_of(key)) {
            (Some(own), _) if !own.contains(key) => {
                format!(
                    "is outside the request's partition, since it does not start with {}",
                    shown(own.prefix())
                )
            }
            (_, Err(error)) => format!("has no partition: {error}"),
            (_, Ok(_)) => return Ok(()),
        };
        Err(RequestError::InvalidPartition(format!("{} {why}", shown(key))))
    }
}

fn shown(text: &str) -> String {
    let start: String = text.chars().take(SHOWN_CHARS).collect();
    format!("{start:?}{}", if start.len() < text.len() { "..." } else { "" })
}
