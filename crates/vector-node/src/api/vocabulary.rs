//! Names the query parameters of requests, and explains what to send instead of the options of other databases.
//!
//! Every unknown name is refused, whether or not it has a hint here.

use ruvector_cluster_server::http::{ApiError, Vocabulary, fields_of};

use super::batch::{RawPoint, id_at};
use super::search::SearchBody;

pub(super) const DRY_RUN: &str = "dry_run";
pub(super) const READ_PARAMETERS: &[&str] = &["consistency"];
/// A change is always linearizable, which satisfies any `consistency`.
pub(super) const CHANGE_PARAMETERS: &[&str] = &["consistency", DRY_RUN];

/// The vocabulary of `vector-node`.
pub(super) struct Names;

impl Vocabulary for Names {
    fn fields_within(field: &str) -> &'static [&'static str] {
        match field {
            "points" => fields_of::<RawPoint>(),
            "searches" => fields_of::<SearchBody>(),
            _ => &[],
        }
    }

    fn hint(name: &str) -> Option<&'static str> {
        // Some clients flatten objects, as in `filter[year]=2020`.
        let name = name.split(['[', '.']).next()?;
        Some(match name.replace(['_', '-'], "").to_ascii_lowercase().as_str() {
            "filter" | "filters" | "where" | "queryfilter" | "expr" => {
                "a filter must be named `filter`, and belongs in the body of a count, a scroll, an update, a delete or \
                 a search (in a batch, inside each search)"
            }
            "dryrun" | "dry" | "validateonly" | "simulate" | "noop" | "whatif" => {
                "a write, an update or a delete takes `dry_run`, at the top of its body or in the query string"
            }
            "collection" | "collectionname" => {
                "the name of a collection belongs in the path, after /v1/collections/"
            }
            "partition" => "send `partition` at the top of the body of a POST request",
            "namespace" | "namespaces" | "tenant" | "tenantid" | "partitionname" | "partitionnames"
            | "partitionkey" | "shardkey" | "routing" => {
                "send `partition` at the top of the body if the collection has partitions, or store the name in `metadata` \
                 and use a `filter` on it, or use a collection in the path"
            }
            "payload" | "properties" | "attributes" => "a point's own fields belong in `metadata`",
            "withpayload" | "withvector" | "withmetadata" | "includemetadata" | "includevalues"
            | "outputfields" => {
                r#"a read returns the parts that `with` lists, as in "with": ["metadata", "vector"]"#
            }
            "offset" | "skip" => "a scroll continues at `cursor`, and a search needs a higher `k`",
            "scorethreshold" => "a search takes `max_score`, which is a distance",
            _ => return None,
        })
    }

    fn parameter_error(detail: String) -> ApiError {
        ApiError::invalid(detail)
    }

    fn row_at(body: &[u8], field: &str, index: usize) -> Option<String> {
        if field == "points" { id_at(body, index) } else { None }
    }
}
