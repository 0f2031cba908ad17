//! Translates the clients' requests for either kind of data node.
//!
//! Clients deal in the *points* of `vector-node`. A sidecar stores a point as the value of a row, under the point's id. Its
//! program (`index.py`) returns the point's fields in each hit, so both kinds of node return the same search results.

use anyhow::Result;
use ruvector_cluster_protocol::ids::Epoch;
use ruvector_cluster_witness::vectors::{Failure, Response, VectorClient};
use serde_json::{Value, json};

/// Components of a vector.
pub(crate) const DIMENSIONS: usize = 4;

/// The route of a POST request, without `/v1/` and the collection, and its body.
pub(crate) type Post = (&'static str, Value);

/// The client API of the data nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    VectorNode,
    Sidecar,
}

impl Dialect {
    pub(crate) fn write(self, points: &[Value]) -> Post {
        let row = |point: &Value| json!({ "key": point["id"], "value": point });
        match self {
            Self::VectorNode => ("vectors", json!({ "points": points })),
            Self::Sidecar => ("rows", json!({ "rows": points.iter().map(row).collect::<Value>() })),
        }
    }

    pub(crate) fn delete(self, id: &str) -> Post {
        match self {
            Self::VectorNode => ("delete", json!({ "ids": [id] })),
            Self::Sidecar => ("delete", json!({ "keys": [id] })),
        }
    }

    /// Takes the points out of a page of a scroll.
    pub(crate) fn take_points(self, page: &mut Value) -> Vec<Value> {
        match self {
            Self::VectorNode => page["points"].as_array_mut().map(std::mem::take).unwrap_or_default(),
            Self::Sidecar => {
                page["rows"].as_array_mut().into_iter().flatten().map(|row| row["value"].take()).collect()
            }
        }
    }

    pub(crate) fn search(self, vector: &[f32], k: usize) -> Post {
        let query = json!({ "vector": vector, "k": k });
        match self {
            Self::VectorNode => ("search", query),
            Self::Sidecar => ("query", json!({ "query": query, "top": k })),
        }
    }

    /// Searches for `k` of the points whose metadata names their collection. The hits include that metadata.
    pub(crate) fn search_markers(self, k: usize) -> Post {
        let (route, mut body) = self.search(&[1.0; DIMENSIONS], k);
        match self {
            Self::VectorNode => {
                body["filter"] = json!({ "collection": { "$gte": 0 } });
                body["with"] = json!(["metadata"]);
            }
            Self::Sidecar => body["query"]["metadata"] = json!(true),
        }
        (route, body)
    }

    /// Looks up points by id. A sidecar looks them up in its indexes, not in its rows.
    pub(crate) fn look_up(self, ids: &[String]) -> Post {
        match self {
            Self::VectorNode => ("get", json!({ "ids": ids })),
            Self::Sidecar => {
                ("query", json!({ "query": { "keys": ids }, "keys": ids, "top": 2 * ids.len() }))
            }
        }
    }

    /// Returns the ids that the response to [`Self::look_up`] lacks, as an array.
    pub(crate) fn missing(self, ids: &[String], response: &Value) -> Value {
        let is_found =
            |id: &str| response["results"].as_array().into_iter().flatten().any(|hit| hit["id"] == id);
        match self {
            Self::VectorNode => response["missing"].clone(),
            Self::Sidecar => ids.iter().map(String::as_str).filter(|id| !is_found(id)).collect(),
        }
    }
}

/// The result of reading one key: the point's vector if it exists, and the epoch of the response.
pub(crate) type Read = (Option<Value>, Option<Epoch>);

/// A client of the default collection. It sends each request once, to one node.
#[derive(Clone)]
pub(crate) struct DataClient {
    pub(crate) http: VectorClient,
    pub(crate) dialect: Dialect,
}

impl DataClient {
    pub(crate) fn new(dialect: Dialect) -> Result<Self> {
        Ok(Self { http: VectorClient::new(crate::secure::credentials())?, dialect })
    }

    /// Returns a client for one attempt of a write with an identity.
    pub(crate) fn for_attempt(&self, write_id: String) -> Self {
        Self { http: self.http.for_attempt(write_id), dialect: self.dialect }
    }

    pub(crate) async fn write(&self, addr: &str, points: &[Value]) -> Result<Option<Epoch>, Failure> {
        self.change(addr, self.dialect.write(points), ("written", points.len())).await
    }

    /// Deletes a row at a sidecar.
    pub(crate) async fn delete(&self, addr: &str, id: &str) -> Result<Option<Epoch>, Failure> {
        self.change(addr, self.dialect.delete(id), ("deleted", 1)).await
    }

    pub(crate) async fn search(&self, addr: &str, vector: &[f32], k: usize) -> Result<Response, Failure> {
        self.post(addr, self.dialect.search(vector, k)).await
    }

    /// Reads a stored point.
    pub(crate) async fn get(&self, addr: &str, id: &str) -> Result<Read, String> {
        let (response, pointer) = match self.dialect {
            Dialect::VectorNode => (self.http.read(addr, id).await, "/vector"),
            Dialect::Sidecar => (self.http.get(addr, &format!("/v1/rows/{id}")).await, "/value/vector"),
        };
        let Response { is_not_found, epoch, body } = response.map_err(|failure| failure.reason)?;
        if !is_not_found {
            Ok((Some(body.pointer(pointer).cloned().unwrap_or_default()), epoch))
        } else if body["code"] == "not_found" {
            Ok((None, epoch))
        } else {
            Err(format!("unexpected response: {body}"))
        }
    }

    /// Reads a point from a sidecar's index.
    pub(crate) async fn query(&self, addr: &str, id: &str) -> Result<Read, String> {
        let response = self.post(addr, self.dialect.look_up(&[id.to_owned()])).await;
        let Response { epoch, body, .. } = response.map_err(|failure| failure.reason)?;
        match body["results"].as_array().map(Vec::as_slice) {
            Some([]) => Ok((None, epoch)),
            Some([hit]) => Ok((Some(hit["vector"].clone()), epoch)),
            // This was never written, so the checker reports it.
            Some(hits) => Ok((Some(json!(hits)), epoch)),
            None => Err(format!("unexpected response: {body}")),
        }
    }

    async fn post(&self, addr: &str, (route, body): Post) -> Result<Response, Failure> {
        self.http.post(addr, &format!("/v1/{route}"), &body).await
    }

    /// Sends a change, whose acknowledgement has `count` in `field`.
    async fn change(
        &self,
        addr: &str,
        post: Post,
        (field, count): (&str, usize),
    ) -> Result<Option<Epoch>, Failure> {
        let Response { body, epoch, .. } = self.post(addr, post).await?;
        if body[field] == count { Ok(epoch) } else { Err(Failure::unexpected(&body)) }
    }
}
