//! Defines the queries that a node sends to shards, and the shards' responses. Both travel between nodes as JSON.
//!
//! Nodes of different versions work together during an upgrade, and ignore unknown fields. So a new meaning needs a form that the
//! last release rejects (crates/vector-node/README.md lists the forms).

use std::collections::BTreeSet;

use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_server::http::Page;
use ruvector_cluster_server::http::raw::KeyStates;
use serde::{Deserialize, Serialize};

use crate::filter::Filter;

/// A search result.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Found {
    /// Its id.
    pub id: String,
    /// The distance by the node's [`Metric`](crate::store::Metric), limited to the range of `f32` so that JSON can represent it.
    pub score: f32,
}

/// A query to a shard of [`Points`](crate::store::Points).
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "WireQuery", into = "WireQuery")]
pub struct Query(pub(crate) Request);

/// A shard's response to a [`Query`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "WireResponse", into = "WireResponse")]
pub struct Response(pub(crate) Reply);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// Gets [`Reply::Hits`].
    Search(Vec<Search>),
    /// Gets [`Reply::Count`].
    Count(Option<Filter>),
    /// Gets a [`Reply::Page`] with those of the ids that the shard has.
    Get { ids: BTreeSet<Key>, payload: Payload },
    /// Gets a [`Reply::Page`] with the shard's first `limit` matching points whose id is greater than `after`, and not
    /// greater than `upto`.
    Scroll { after: Option<Key>, upto: Option<Key>, limit: usize, filter: Option<Filter>, payload: Payload },
    /// Gets [`Reply::States`].
    States(Vec<Key>),
}

/// A search for the nearest neighbours.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Search {
    /// As the client sent it.
    pub(crate) vector: Vec<f32>,
    pub(crate) k: usize,
    pub(crate) filter: Option<Filter>,
    /// Forbids the use of the index.
    pub(crate) exact: bool,
    /// The number of candidates that a search of the index keeps.
    pub(crate) ef: Option<usize>,
}

/// The parts of points that a response contains, besides their ids.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct With {
    pub(crate) vector: bool,
    pub(crate) metadata: bool,
}

/// What a page contains.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Payload {
    pub(crate) with: With,
    /// The page ends with the first point that makes it reach this size.
    pub(crate) max_bytes: usize,
    /// Instead, the page stays below that size, and lists further points in [`Page::deferred`].
    #[serde(default)]
    pub(crate) defers: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Reply {
    /// The hits of each search, ascending by score and then by id.
    Hits(Vec<Vec<Found>>),
    Count(u64),
    Page(Page),
    States(KeyStates),
}

/// Has either `request`, or the fields of a plain search.
#[derive(Default, Serialize, Deserialize)]
struct WireQuery {
    #[serde(skip_serializing_if = "Option::is_none")]
    vector: Option<Vec<f32>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    k: Option<usize>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    exact: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    ef: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    request: Option<Request>,
}

impl From<Query> for WireQuery {
    fn from(Query(request): Query) -> Self {
        let request = match request {
            Request::Search(searches) => match <[Search; 1]>::try_from(searches) {
                Ok([Search { vector, k, filter: None, exact, ef }]) => {
                    return Self { vector: Some(vector), k: Some(k), exact, ef, request: None };
                }
                Ok(filtered) => Request::Search(filtered.into()),
                Err(searches) => Request::Search(searches),
            },
            request => request,
        };
        Self { request: Some(request), ..Self::default() }
    }
}

impl TryFrom<WireQuery> for Query {
    type Error = &'static str;

    fn try_from(wire: WireQuery) -> Result<Self, Self::Error> {
        match wire {
            WireQuery { request: Some(request), .. } => Ok(Self(request)),
            WireQuery { vector: Some(vector), k: Some(k), exact, ef, .. } => {
                Ok(Self(Request::Search(vec![Search { vector, k, filter: None, exact, ef }])))
            }
            WireQuery { .. } => Err("the query has neither `request`, nor `vector` and `k`"),
        }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum WireResponse {
    /// The hits of a single search.
    Hits(Vec<Found>),
    Other(Reply),
}

impl From<Response> for WireResponse {
    fn from(Response(reply): Response) -> Self {
        match reply {
            Reply::Hits(mut hits) if hits.len() == 1 => Self::Hits(hits.swap_remove(0)),
            reply => Self::Other(reply),
        }
    }
}

impl From<WireResponse> for Response {
    fn from(wire: WireResponse) -> Self {
        match wire {
            WireResponse::Hits(hits) => Self(Reply::Hits(vec![hits])),
            WireResponse::Other(reply) => Self(reply),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_and_filtered_searches_keep_their_wire_forms() {
        let plain = r#"{"vector":[1.5],"k":3}"#;
        let mut query: Query = serde_json::from_str(plain).unwrap();
        assert_eq!(serde_json::to_string(&query).unwrap(), plain);

        let Request::Search(searches) = &mut query.0 else { panic!("{query:?}") };
        searches[0].filter = serde_json::from_str(r#"{"n":18446744073709551615}"#).unwrap();
        let filtered = serde_json::to_string(&query).unwrap();
        assert!(filtered.starts_with(r#"{"request":{"search":"#), "{filtered}");
        let decoded: Query = serde_json::from_str(&filtered).unwrap();
        assert_eq!(serde_json::to_string(&decoded).unwrap(), filtered);

        let hits = r#"[{"id":"a","score":0.5}]"#;
        let response: Response = serde_json::from_str(hits).unwrap();
        assert_eq!(serde_json::to_string(&response).unwrap(), hits);
    }
}
