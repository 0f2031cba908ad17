//! Reports clients' requests to the metrics of their collections.

use axum::body::HttpBody as _;
use axum::extract::Request;
use axum::http::Method;
use axum::response::Response;
use ruvector_cluster_data_node::node::{DataNode, ShardStore};
use ruvector_cluster_data_node::unstable::{RequestKind, RequestMeter};
use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::wire::DEFAULT_COLLECTION;

use super::collections::COLLECTION_ID;
use crate::raw::{READ, STATES, WRITE_MISSING};

/// Starts to measure a request, if it is a client's request for rows.
pub(super) fn start<'a, S: ShardStore>(
    node: &'a DataNode<S>,
    request: &Request,
) -> Option<RequestMeter<'a, S>> {
    let (name, kind) = classify(request.method(), request.uri().path())?;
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
fn classify<'a>(method: &Method, path: &'a str) -> Option<(&'a str, RequestKind)> {
    let (name, operation) = match path.strip_prefix("/v1/collections/") {
        Some(rest) => rest.split_once('/')?,
        None => (DEFAULT_COLLECTION, path.strip_prefix("/v1/")?),
    };
    let kind = match operation.split('/').next()? {
        "search" | "query" => RequestKind::Search,
        "get" | "count" | "scroll" => RequestKind::Read,
        "vectors" | "rows" if method.is_safe() => RequestKind::Read,
        "vectors" | "rows" | "update" | "delete" => RequestKind::Write,
        "raw" if matches!(operation, READ | STATES) => RequestKind::Read,
        "raw" if operation == WRITE_MISSING => RequestKind::Write,
        _ => return None,
    };
    Some((name, kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_clients_requests_for_rows_are_measured() {
        for (method, path, expected) in [
            (Method::POST, "/v1/search/batch", Some(("default", RequestKind::Search))),
            (Method::POST, "/v1/collections/search/rows", Some(("search", RequestKind::Write))),
            (Method::GET, "/v1/collections/docs/vectors/search", Some(("docs", RequestKind::Read))),
            (Method::DELETE, "/v1/rows/a/b", Some(("default", RequestKind::Write))),
            (Method::POST, "/v1/collections/docs/raw/read", Some(("docs", RequestKind::Read))),
            (Method::POST, "/v1/raw/write-missing", Some(("default", RequestKind::Write))),
            (Method::GET, "/v1/collections/docs/info", None),
            (Method::POST, "/peer/v1/search", None),
            (Method::GET, "/metrics", None),
        ] {
            assert_eq!(classify(&method, path), expected, "{path}");
        }
    }
}
