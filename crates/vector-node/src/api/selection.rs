//! Selects the points of a delete or an update: by their ids, by a filter, or all.

use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_data_node::replica::wire::Write;
use ruvector_cluster_server::http::{ApiError, List, Scroll};
use serde_json::value::RawValue;

use super::points::parse_filter;
use super::shards::{Shards, Store};
use crate::filter::Filter;
use crate::query::With;

/// The number of matching points that are found at a time.
const PAGE_POINTS: usize = 2_048;

pub(super) enum Selection<Ids> {
    Ids(Ids),
    /// Without a filter, all points.
    Matching(Option<Filter>),
}

impl<Ids> Selection<Ids> {
    /// Validates the three fields of a body. `verb` is "delete" or "update".
    pub(super) fn parse(
        ids: Option<List<String>>,
        filter: Option<Box<RawValue>>,
        all: Option<bool>,
        verb: &str,
        parse_ids: fn(List<String>) -> Result<Ids, ApiError>,
    ) -> Result<Self, ApiError> {
        let refuse = |why: &str| Err(ApiError::invalid(format!("{why}; nothing was {verb}d")));
        match (ids, filter, all == Some(true)) {
            (Some(ids), None, false) => parse_ids(ids).map(Self::Ids),
            (None, json @ Some(_), false) => match parse_filter(json)? {
                None => refuse(&format!(
                    r#"an empty filter would {verb} every point: if you mean that, send {{"all": true}}"#
                )),
                filter => Ok(Self::Matching(filter)),
            },
            (None, None, true) => Ok(Self::Matching(None)),
            (None, None, false) => Err(ApiError::malformed(
                "the body needs the field `ids`, `filter` or `all`; nothing was done".to_owned(),
            )),
            _ => refuse("the body may have only one of `ids`, `filter` and `all`"),
        }
    }
}

/// Rejects a filter such as `{"id": {"$nin": [..]}}` if no point has that field in its metadata. The client
/// means something else, and the condition would hold for every point.
pub(super) async fn reject_mistaken_paths<S: Store>(
    shards: &Shards<'_, S>,
    filter: &Filter,
    verb: &str,
) -> Result<(), ApiError> {
    for (path, hint) in filter.doubtful_paths() {
        let exists = serde_json::value::to_raw_value(&serde_json::json!({ path: { "$exists": true } }));
        let exists = parse_filter(Some(exists.expect("a JSON value can be serialized")))?;
        if shards.count(exists).await? == 0 && shards.count(None).await? > 0 {
            return Err(ApiError::invalid(format!(
                "no point has a metadata field `{path}`, so the condition on it holds for every point: {hint}; \
                 nothing was {verb}"
            )));
        }
    }
    Ok(())
}

/// Returns the next selected points, and the id to continue after.
pub(super) async fn next_page<S: Store>(
    shards: &mut Shards<'_, S>,
    after: Option<Key>,
    filter: Option<&Filter>,
) -> Result<(Vec<Write>, Option<Key>), ApiError> {
    let (page, last) = shards.scroll(Scroll::new(after, PAGE_POINTS), filter, With::default()).await?;
    // Only its id can show that a lost point matches.
    let matches = |point: &Write| {
        point.value.is_some() || filter.is_none_or(|filter| filter.matches_id(&point.key) == Some(true))
    };
    Ok((page.into_values().filter(matches).collect(), last))
}
