//! Limits the memory of parsed requests, which can be many times the size of their JSON.
//!
//! A query stays in memory until its response, so it reserves its estimated size before it is parsed. A write
//! is parsed into values, which the data node library counts. For both, only a few bodies are parsed at once.

use std::num::NonZeroUsize;
use std::sync::{Arc, LazyLock};

use ruvector_cluster_data_node::node::RequestError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// The budget for clients' queries, and separately for those that other nodes forward.
const BUDGET_BYTES: usize = 128 << 20;
/// The most that one query reserves. The largest query is accepted, and leaves room for others.
const MAX_RESERVED_BYTES: usize = BUDGET_BYTES / 4 * 3;
/// The part of each query that is exempt from the budget, so that large ones never cause the rejection of
/// small ones.
const FREE_BYTES: usize = 256 << 10;
/// An element of a list: a term of 24 bytes, with its share of a tree's node or a string's allocation.
const ELEMENT_BYTES: usize = 40;
/// A component of a vector, in the request and in the query for the shards.
const COMPONENT_BYTES: usize = 8;
/// A member of an object: at most a list with room for four conditions.
const MEMBER_BYTES: usize = 384;
/// The total size of the bodies that a process parses at once. It equals the limit of one body.
const PARSING_BYTES: usize = 64 << 20;

/// A budget for parsed queries.
#[derive(Clone)]
pub(super) struct Budget(Arc<Semaphore>);

impl Default for Budget {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(BUDGET_BYTES)))
    }
}

impl Budget {
    /// Reserves the memory that `json` takes once it is parsed, until the permit is dropped.
    ///
    /// # Errors
    /// [`RequestError::Overloaded`].
    pub(super) fn reserve(self, json: &[u8]) -> Result<OwnedSemaphorePermit, RequestError> {
        let bytes = parsed_bytes(json).saturating_sub(FREE_BYTES).min(MAX_RESERVED_BYTES);
        self.0.try_acquire_many_owned(bytes as u32).map_err(|_| RequestError::Overloaded("large queries"))
    }
}

/// Estimates the memory of a parsed query. Punctuation in strings only raises the estimate.
fn parsed_bytes(json: &[u8]) -> usize {
    // A filter keeps its text, and a copy of each string.
    let (mut bytes, mut previous) = (2 * json.len(), &b""[..]);
    for piece in json.split(|byte| *byte == b'"') {
        let is_member = piece.trim_ascii_start().starts_with(b":");
        let each = if is_member && previous == b"vector" { COMPONENT_BYTES } else { ELEMENT_BYTES };
        let commas = piece.iter().filter(|byte| **byte == b',').count();
        bytes = bytes.saturating_add(commas * each + usize::from(is_member) * MEMBER_BYTES);
        previous = piece;
    }
    bytes
}

/// Waits until a body of `bytes` may be parsed. At most one body per core is parsed at a time.
pub(super) async fn permit(bytes: usize) -> Option<SemaphorePermit<'static>> {
    static FREE: Semaphore = Semaphore::const_new(PARSING_BYTES);
    static CORES: LazyLock<usize> =
        LazyLock::new(|| std::thread::available_parallelism().map_or(1, NonZeroUsize::get));
    FREE.acquire_many(bytes.clamp(PARSING_BYTES / *CORES, PARSING_BYTES) as u32).await.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_use_up_the_budget_sooner_than_vectors_of_the_same_length() {
        let (budget, numbers) = (Budget::default(), "1,".repeat(1_000_000));
        let reserve = |json: &str| budget.clone().reserve(json.as_bytes());
        let filter = format!(r#"{{"filter":{{"vector":{{"$in":["vector",{numbers}1]}}}}}}"#);
        let mut held: Vec<_> = (0..4).map_while(|_| reserve(&filter).ok()).collect();
        assert_eq!(held.len(), 3);
        assert_eq!(reserve(r#"{"filter":{"a":{"$in":[1,2]}}}"#).unwrap().num_permits(), 0);
        let released = held.pop().unwrap().num_permits();
        let vector = reserve(&format!(r#"{{"vector": [{numbers}1]}}"#)).unwrap();
        assert!(vector.num_permits() < released / 3);
    }
}
