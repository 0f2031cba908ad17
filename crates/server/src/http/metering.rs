//! Reports clients' requests to the metrics of their collections. Every route under `/v1` is measured, unless it is
//! [exempt](EXEMPT).

use axum::body::HttpBody as _;
use axum::extract::{MatchedPath, Request};
use axum::http::Method;
use axum::response::Response;
use ruvector_cluster_data_node::node::{DataNode, ShardStore};
use ruvector_cluster_data_node::unstable::{RequestKind, RequestMeter};
use ruvector_cluster_protocol::ids::CollectionId;

use super::Operation;
use super::collections::{COLLECTION_ID, split_path};
use crate::raw::PIECES;

/// The routes that touch no rows.
const EXEMPT: [&str; 6] = ["coordinators", "debug", "info", "openapi.json", "stats", PIECES];

/// Starts to measure a request, if it is a client's request for rows.
pub(super) fn start<'a, S: ShardStore>(
    node: &'a DataNode<S>,
    request: &Request,
    operation: Operation,
) -> Option<RequestMeter<'a, S>> {
    // A path without a route is not measured.
    request.extensions().get::<MatchedPath>()?;
    let (name, kind) = labels(request.method(), request.uri().path(), operation)?;
    Some(RequestMeter::start(node, name, kind))
}

/// Records a request with its response.
pub(super) fn finish<S: ShardStore>(mut meter: RequestMeter<'_, S>, response: &Response) {
    // The name may have been unknown at the start, or may have moved since then.
    let served_by = response.headers().get(COLLECTION_ID).and_then(|id| id.to_str().ok()?.parse().ok());
    meter.collection = served_by.map(CollectionId).or(meter.collection);
    meter.status = Some(response.status());
    meter.sent_bytes = response.body().size_hint().lower();
}

/// Returns the name of a request's collection, and what the request does.
fn labels<'a>(method: &Method, path: &'a str, operation: Operation) -> Option<(&'a str, RequestKind)> {
    let (name, route) = split_path(path)?;
    let kind = match operation {
        Operation::Search => RequestKind::Search,
        Operation::Read => RequestKind::Read,
        Operation::Other if method.is_safe() => RequestKind::Read,
        Operation::Selection | Operation::Other => RequestKind::Write,
    };
    (!EXEMPT.contains(&route)).then_some((name, kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_route_for_rows_is_measured() {
        use Operation::{Other, Read, Search, Selection};
        for (method, path, operation, expected) in [
            (Method::POST, "/v1/search/batch", Search, Some(("default", RequestKind::Search))),
            (Method::POST, "/v1/collections/search/rows", Other, Some(("search", RequestKind::Write))),
            (Method::GET, "/v1/collections/docs/vectors/search", Other, Some(("docs", RequestKind::Read))),
            (Method::GET, "/v1/rows/info", Other, Some(("default", RequestKind::Read))),
            (Method::DELETE, "/v1/rows/a/b", Other, Some(("default", RequestKind::Write))),
            (Method::POST, "/v1/collections/docs/raw/read", Read, Some(("docs", RequestKind::Read))),
            (Method::POST, "/v1/raw/write-missing", Other, Some(("default", RequestKind::Write))),
            (Method::POST, "/v1/update", Selection, Some(("default", RequestKind::Write))),
            (Method::POST, "/v1/new-route", Other, Some(("default", RequestKind::Write))),
            (Method::GET, "/v1/collections/docs/info", Other, None),
            (Method::GET, "/v1/stats", Other, None),
            (Method::POST, "/peer/v1/search", Other, None),
            (Method::GET, "/metrics", Other, None),
        ] {
            assert_eq!(labels(&method, path, operation), expected, "{path}");
        }
    }
}
