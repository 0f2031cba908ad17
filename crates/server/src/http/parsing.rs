//! Limits the memory of parsed requests, which can be many times the size of their JSON.
//!
//! A query stays in memory until its response, so it reserves its estimated size before it is parsed. A write
//! is parsed into values, which the data node library counts. For both, only a few bodies are parsed at once.

use std::num::NonZeroUsize;
use std::sync::LazyLock;

use ruvector_cluster_data_node::node::RequestError;
use ruvector_cluster_data_node::unstable::{ByteBudget, ReservedBytes, Tenant};
use ruvector_cluster_protocol::ids::CollectionId;
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::sync::{Semaphore, SemaphorePermit};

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
pub(super) struct Budget(ByteBudget);

/// The fields of a query that name its tenant.
#[derive(Default, Deserialize)]
struct Owner<'a> {
    #[serde(borrow)]
    partition: Option<&'a RawValue>,
    /// Names the collection of a forwarded query.
    fence: Option<Fence>,
}

#[derive(Deserialize, Hash)]
struct Fence {
    collection: CollectionId,
}

impl Default for Budget {
    fn default() -> Self {
        Self(ByteBudget::new(BUDGET_BYTES, FREE_BYTES, "large queries"))
    }
}

impl Budget {
    /// Reserves the memory that `json` takes once it is parsed, until the result is dropped. `collection` is the one in the path.
    ///
    /// # Errors
    /// [`RequestError::Overloaded`].
    pub(super) fn reserve(self, collection: &str, json: &[u8]) -> Result<ReservedBytes, RequestError> {
        let bytes = parsed_bytes(json).min(FREE_BYTES + MAX_RESERVED_BYTES);
        // This skips the other fields without storing them. The handler reports a malformed body.
        let owner = (bytes > FREE_BYTES).then(|| serde_json::from_slice::<Owner<'_>>(json).ok());
        let Owner { partition, fence } = owner.flatten().unwrap_or_default();
        let mut reserved =
            self.0.reservation(Tenant::new(collection, fence, (), partition.map(RawValue::get)));
        reserved.grow_to(bytes)?;
        Ok(reserved)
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
        let reserve = |json: &str| budget.clone().reserve("a", json.as_bytes());
        let filter = format!(r#"{{"filter":{{"vector":{{"$in":["vector",{numbers}1]}}}}}}"#);
        let mut held: Vec<_> = (0..4).map_while(|_| reserve(&filter).ok()).collect();
        assert_eq!(held.len(), 3);
        assert_eq!(reserve(r#"{"filter":{"a":{"$in":[1,2]}}}"#).unwrap().counted_bytes(), 0);
        let released = held.pop().unwrap().counted_bytes();
        let vector = reserve(&format!(r#"{{"vector": [{numbers}1]}}"#)).unwrap();
        assert!(vector.counted_bytes() < released / 3);
    }

    #[test]
    fn queries_of_one_tenant_leave_memory_for_the_others() {
        let (budget, numbers) = (Budget::default(), "1,".repeat(100_000));
        let reserve = |collection: &str, owner: &str| {
            budget.clone().reserve(collection, format!(r#"{{"query":[{numbers}1],{owner}}}"#).as_bytes()).ok()
        };
        let busy = r#""partition":"busy""#;
        let held: Vec<_> = std::iter::from_fn(|| reserve("a", busy)).collect();
        assert!(held.iter().map(ReservedBytes::counted_bytes).sum::<usize>() <= BUDGET_BYTES);
        assert!(reserve("b", busy).is_some());
        assert!(reserve("a", r#""partition":"quiet""#).is_some());
        assert!(reserve("a", r#""partition":"busy","fence":{"collection":2}"#).is_some());
    }
}
