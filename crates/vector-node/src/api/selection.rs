//! Selects the points of a delete or an update: by their ids, by a filter, or all. A partition narrows each of these.

use std::collections::{BTreeMap, BTreeSet};

use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_data_node::replica::wire::Write;
use ruvector_cluster_protocol::hashing::Partition;
use ruvector_cluster_server::http::{ApiError, Batch, List, Scroll};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::batch::ID;
use super::points::parse_filter;
use super::shards::Shards;
use crate::filter::{Filter, Mistake, ShortIds};
use crate::query::With;
use crate::value;

/// The number of matching points that are found at a time.
const PAGE_POINTS: usize = 2_048;
/// Up to this many left-out ids are read at once, with their metadata, which may save a pass over the matching points.
const FEW_IDS: usize = 100;

pub(super) enum Selection {
    Ids(Batch),
    /// Without a filter, all points.
    Matching(Option<Filter>),
}

/// The paths on which a filter may have a negated condition, although no point has such a field.
pub(super) enum AbsentFields {
    /// The request has `allow_absent_fields`.
    Any,
    /// Those that an update sets or removes. They are absent before it first runs, or when it is repeated.
    Only(BTreeSet<String>),
}

impl AbsentFields {
    pub(super) fn requested(allow_absent_fields: Option<bool>, changed: BTreeSet<String>) -> Self {
        if allow_absent_fields == Some(true) { Self::Any } else { Self::Only(changed) }
    }
}

/// A field that may be absent, or null. It needs [`even_null`].
pub(super) type Nullable<T> = Option<Option<T>>;

/// Deserializes a field so that only its absence gives `None`.
pub(super) fn even_null<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    json: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(json).map(Some)
}

impl Selection {
    /// Validates the selecting fields of a body. `participle` is "deleted" or "updated".
    pub(super) fn parse(
        partition: Option<&str>,
        ids: Nullable<List<String>>,
        filter: Nullable<Box<RawValue>>,
        all: Nullable<bool>,
        participle: &'static str,
    ) -> Result<Self, ApiError> {
        // A null is more likely an unset variable than a request for the whole partition.
        if partition.is_some() && ids.is_none() && filter.is_none() && all.is_none() {
            return Ok(Self::Matching(None));
        }
        let verb = participle.trim_end_matches('d');
        let refuse = |why: &str| Err(ApiError::invalid(why.to_owned()).nothing_was(participle));
        match (ids.flatten(), filter.flatten(), all.flatten() == Some(true)) {
            (Some(ids), None, false) => Batch::of_keys("ids", ID, participle, ids).map(Self::Ids),
            (None, json @ Some(_), false) => match parse_filter(json)? {
                None => refuse(&format!(
                    r#"an empty filter would {verb} every point: if you mean that, send {{"all": true}}"#
                )),
                filter => Ok(Self::Matching(filter)),
            },
            (None, None, true) => Ok(Self::Matching(None)),
            (None, None, false) => {
                Err(ApiError::malformed("the body needs the field `ids`, `filter` or `all`".to_owned())
                    .nothing_was("done"))
            }
            _ => refuse("the body may have only one of `ids`, `filter` and `all`"),
        }
    }
}

/// Rejects a filter that would select points which the client means to spare. `verb` is "deleted" or "updated".
pub(super) async fn reject_mistaken_filter(
    shards: &mut Shards<'_>,
    filter: &Filter,
    absent_fields: &AbsentFields,
    verb: &'static str,
) -> Result<(), ApiError> {
    if let AbsentFields::Only(changed) = absent_fields {
        reject_mistaken_paths(shards, filter, changed, verb).await?;
    }
    let node = shards.node;
    let short_ids =
        node.partition_separator().and_then(|separator| ShortIds::of(filter, separator, node.partition()));
    let Some(mut short_ids) = short_ids else { return Ok(()) };
    for span in std::mem::take(&mut short_ids.spans) {
        if !has_points(shards, &span.partitions).await? {
            short_ids.spans.push(span);
        }
    }
    if let Some(ids) = short_ids.sole_doubts().filter(|ids| ids.len() <= FEW_IDS)
        && find_whole(shards, filter, ids.iter().copied().map(Key::from).collect()).await?.len() == ids.len()
    {
        return Ok(());
    }
    let mut after = None;
    loop {
        let (page, last) = next_page(shards, after, Some(filter)).await?;
        if let Some((id, mistake)) = find_meant_to_be_spared(shards, filter, &short_ids, &page).await? {
            return Err(ApiError::invalid(describe_mistake(id, &mistake)).nothing_was(verb));
        }
        after = last;
        if after.is_none() {
            return Ok(());
        }
    }
}

fn describe_mistake(id: &Key, mistake: &Mistake<'_>) -> String {
    let why = match mistake {
        Mistake::Certain => {
            "because an id in `$id` lacks the partition: start each id with its partition and the separator".to_owned()
        }
        Mistake::UnlessWhole(operand) => format!(
            "although `$id` leaves out {operand:?}, which is that id without its partition: to spare the point, write its \
             whole id; otherwise remove {operand:?} from `$id`, where it spares no point"
        ),
        Mistake::EmptyBound => "because a bound in `$id` starts with no partition that has points: start each bound with its \
             partition and the separator, or, for a range of partitions, use their names without the separator"
            .to_owned(),
    };
    format!("the filter selects a point {}, {why}", ID.in_parentheses(id))
}

/// Whether any of `partitions` has a point.
async fn has_points(shards: &mut Shards<'_>, partitions: &[Partition]) -> Result<bool, ApiError> {
    for partition in partitions {
        let scroll = Scroll::new(Some(partition.prefix().into()), 1);
        let (first, _) = shards.scroll(scroll, None, With::default()).await?;
        if first.keys().any(|id| partition.contains(id)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns a point of `page` that the filter leaves out by its short id.
async fn find_meant_to_be_spared<'a>(
    shards: &mut Shards<'_>,
    filter: &Filter,
    short_ids: &ShortIds<'a>,
    page: &'a [Write],
) -> Result<Option<(&'a Key, Mistake<'a>)>, ApiError> {
    // The selected points, by the operand that is their short id.
    let mut doubtful = BTreeMap::new();
    for point in page {
        match short_ids.mistake_about(&point.key) {
            Some(mistake @ Mistake::UnlessWhole(operand)) => {
                doubtful.insert(Key::from(operand), (&point.key, mistake));
            }
            Some(mistake) => return Ok(Some((&point.key, mistake))),
            None => {}
        }
    }
    for operand in find_whole(shards, filter, doubtful.keys().cloned().collect()).await? {
        doubtful.remove(&operand);
    }
    Ok(doubtful.into_values().next())
}

/// Returns the `operands` that spare a point, and so are whole ids. A lost point can't show that.
async fn find_whole(
    shards: &mut Shards<'_>,
    filter: &Filter,
    operands: BTreeSet<Key>,
) -> Result<Vec<Key>, ApiError> {
    let mut whole = Vec::new();
    for (operand, point) in shards.get(operands, With { vector: false, metadata: true }).await? {
        let Some(Ok((_, metadata))) = point.value.as_deref().map(value::parts) else { continue };
        if filter.matches_if_unlisted(&operand, metadata) {
            whole.push(operand);
        }
    }
    Ok(whole)
}

/// Rejects a filter such as `{"tenat": {"$ne": "a"}}` if no point has that field. The client probably means another one, and
/// the condition would spare no point. `changed` has the paths that may be absent.
async fn reject_mistaken_paths(
    shards: &mut Shards<'_>,
    filter: &Filter,
    changed: &BTreeSet<String>,
    verb: &'static str,
) -> Result<(), ApiError> {
    for (path, hint) in filter.doubtful_paths() {
        if hint.is_none() && changed.contains(path) {
            continue;
        }
        let exists = serde_json::value::to_raw_value(&serde_json::json!({ path: { "$exists": true } }));
        let exists = parse_filter(Some(exists.expect("a JSON value can be serialized")))?;
        if shards.count(exists).await?.count > 0 {
            continue;
        }
        // A request that selects nothing is harmless. It may repeat one that has deleted the last points with the field.
        if !selects_any(shards, filter).await? {
            return Ok(());
        }
        let advice =
            hint.unwrap_or(r#"correct its name, or send "allow_absent_fields": true if it is right"#);
        let why = format!(
            "no point has a metadata field `{path}`, so the condition on it spares no point: {advice}"
        );
        return Err(ApiError::invalid(why).nothing_was(verb));
    }
    Ok(())
}

async fn selects_any(shards: &mut Shards<'_>, filter: &Filter) -> Result<bool, ApiError> {
    let mut after = None;
    loop {
        let (page, last) = next_page(shards, after, Some(filter)).await?;
        if !page.is_empty() || last.is_none() {
            return Ok(!page.is_empty());
        }
        after = last;
    }
}

/// Returns the next selected points, and the id to continue after.
pub(super) async fn next_page(
    shards: &mut Shards<'_>,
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
