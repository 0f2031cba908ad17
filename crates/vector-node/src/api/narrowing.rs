//! Finds the options that narrow a request: to a dry run, to a part of the data, or by a condition.
//!
//! Unknown fields and query parameters are usually accepted, because newer clients and proxies add them. But
//! if the node ignored another database's `namespace`, it would change points that the client wanted to keep.
//! So such names are refused. They are compared without case, `_` and `-`.

use axum::extract::{FromRequestParts, Query};
use axum::http::Uri;
use axum::http::header::{IF_MATCH, IF_NONE_MATCH};
use axum::http::request::Parts;
use ruvector_cluster_server::http::{ApiError, Checks, name_of};
use serde::Deserialize;
use serde_ignored::Path;
use serde_json::value::RawValue;

use super::batch::id_at;

/// What a name means in other databases.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Filter,
    DryRun,
    Collection,
    Namespace,
    Partition,
    Scope,
    Container,
    Condition,
    Selector,
}

impl Kind {
    fn of(name: &str) -> Option<Self> {
        Some(match name.replace(['_', '-'], "").to_ascii_lowercase().as_str() {
            "filter" | "filters" | "where" | "queryfilter" | "expr" => Self::Filter,
            "dryrun" | "dry" | "validateonly" | "simulate" | "noop" | "whatif" => Self::DryRun,
            "collection" | "collectionname" => Self::Collection,
            "namespace" => Self::Namespace,
            "partition" => Self::Partition,
            "namespaces" | "tenant" | "tenantid" | "partitions" | "partitionname" | "partitionnames"
            | "partitionkey" | "partitiontag" | "shardkey" | "shardkeys" | "shardkeyselector" | "routing" => {
                Self::Scope
            }
            "ns" | "db" | "dbname" | "database" | "index" | "indexname" | "class" | "classname" | "table"
            | "tablename" => Self::Container,
            "q" | "query" | "match" | "selector" | "selection" | "predicate" | "condition" | "prefix"
            | "idprefix" | "filterby" | "wheredocument" | "metadatafilter" | "deletebyfilter"
            | "deletecondition" | "upsertcondition" | "updatefilter" | "updatemode" | "optype"
            | "onconflict" | "ifseqno" | "ifprimaryterm" | "ifversion" | "ifexists" | "ifnotexists"
            | "limit" | "maxdocs" | "justone" => Self::Condition,
            "id" | "ids" | "points" => Self::Selector,
            _ => return None,
        })
    }

    fn hint(self) -> &'static str {
        match self {
            Self::Filter => {
                "a filter must be named `filter`, and belongs in the body of a count, a scroll, an update, a delete or \
                 a search (in a batch, inside each search)"
            }
            Self::DryRun => "for a dry run of the whole request, send `dry_run`",
            Self::Collection => "the name of a collection belongs in the path, after /v1/collections/",
            Self::Partition => "send `partition` at the top of the body of a POST request",
            Self::Namespace | Self::Scope | Self::Container => {
                "send `partition` at the top of the body if the collection has partitions, or store the name in `metadata` \
                 and use a `filter` on it, or use a collection in the path"
            }
            Self::Condition => "writes are unconditional, and a delete takes only `ids`, `filter` or `all`",
            Self::Selector => "points are selected in the body or the path",
        }
    }
}

/// Whether a request that changes data takes effect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    Real,
    DryRun,
}

impl Effect {
    /// Adds a `dry_run` option. If options disagree, the dry run wins.
    pub(super) fn and(self, dry_run: Option<bool>) -> Self {
        if dry_run == Some(true) { Self::DryRun } else { self }
    }

    /// Adds the options of a body such as `curl -d dry_run=true` sends. Any other text has none.
    pub(super) fn and_form(self, body: &[u8]) -> Result<Self, ApiError> {
        String::from_utf8_lossy(body).trim().split('&').try_fold(self, |effect, field| {
            let (name, value) = field.split_once('=').unwrap_or((field, ""));
            effect.and_parameter(name, value)
        })
    }

    fn and_parameter(self, name: &str, value: &str) -> Result<Self, ApiError> {
        if name == "dry_run" {
            let dry_run = value.to_ascii_lowercase().parse().map_err(|_| {
                let why = "the query parameter `dry_run` must be `true` or `false`";
                ApiError::malformed(why.to_owned()).nothing_was("done")
            })?;
            return Ok(self.and(Some(dry_run)));
        }
        // Some clients flatten objects, as in `filter[year]=2020`.
        match Kind::of(name.split(['[', '.']).next().unwrap_or_default()) {
            Some(kind) => Err(unsupported(&format!("query parameter `{name:.64}`"), kind.hint())),
            None => Ok(self),
        }
    }
}

/// Reads the query and the headers of a request that changes data.
impl<S: Sync> FromRequestParts<S> for Effect {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Parts, _: &S) -> Result<Self, ApiError> {
        if let Some(name) = [IF_MATCH, IF_NONE_MATCH].iter().find(|name| head.headers.contains_key(*name)) {
            return Err(unsupported(&format!("header `{name}`"), "points have no ETag"));
        }
        let Query(parameters) = Query::<Vec<(String, String)>>::try_from_uri(&head.uri)
            .map_err(|rejection| ApiError::malformed(rejection.body_text()))?;
        parameters.iter().try_fold(Self::Real, |effect, (name, value)| effect.and_parameter(name, value))
    }
}

/// Rejects a query that names a collection. The request would otherwise be served by another one.
pub(super) fn reject_collection_parameter(uri: &Uri) -> Result<(), ApiError> {
    reject_parameters(uri, &[Kind::Collection])
}

/// Rejects a query that names a tenant as other databases do. The request would otherwise cover all partitions.
pub(super) fn reject_scope_parameter(uri: &Uri) -> Result<(), ApiError> {
    reject_parameters(uri, &[Kind::Namespace, Kind::Scope])
}

fn reject_parameters(uri: &Uri, kinds: &[Kind]) -> Result<(), ApiError> {
    let Query(parameters) = Query::<Vec<(String, String)>>::try_from_uri(uri)
        .map_err(|rejection| ApiError::malformed(rejection.body_text()))?;
    parameters.iter().try_for_each(|(name, _)| match Kind::of(name).filter(|kind| kinds.contains(kind)) {
        Some(kind) => Err(unsupported(&format!("query parameter `{name:.64}`"), kind.hint())),
        None => Ok(()),
    })
}

/// Returns what to send instead of an unknown field, if the field must not be ignored.
pub(super) type Rule = fn(&Path<'_>) -> Option<&'static str>;

/// Applies a [`Rule`] to the unknown fields of a body.
pub(super) struct Narrowing {
    rule: Rule,
    refusal: Option<ApiError>,
    has_wrapper: bool,
}

impl Narrowing {
    pub(super) fn by(rule: Rule) -> Self {
        Self { rule, refusal: None, has_wrapper: false }
    }
}

impl Checks for Narrowing {
    fn on_unknown(&mut self, field: &Path<'_>) {
        self.has_wrapper |= is_wrapper(field);
        if self.refusal.is_none() {
            self.refusal =
                (self.rule)(field).map(|hint| unsupported(&format!("field `{}`", name_of(field)), hint));
        }
    }

    fn finish(self, body: &[u8]) -> Result<(), ApiError> {
        self.refusal.or_else(|| self.has_wrapper.then(|| of_wrapped(self.rule, body))?).map_or(Ok(()), Err)
    }

    fn row_at(body: &[u8], field: &str, index: usize) -> Option<String> {
        if field == "points" { id_at(body, index) } else { None }
    }
}

/// The [`Rule`] for requests that only read.
pub(super) fn of_read(field: &Path<'_>) -> Option<&'static str> {
    let Path::Map { key, .. } = field else { return None };
    Kind::of(key)
        .filter(|kind| matches!(kind, Kind::Filter | Kind::Collection | Kind::Namespace | Kind::Partition))
        .map(Kind::hint)
}

/// The [`Rule`] for requests that change data.
pub(super) fn of_change(field: &Path<'_>) -> Option<&'static str> {
    let Path::Map { parent, key } = field else { return None };
    let narrows = |kind: &Kind| match kind {
        Kind::DryRun | Kind::Collection | Kind::Namespace | Kind::Partition | Kind::Scope => true,
        // Within a point, these are more likely columns of the client's table than options.
        Kind::Filter | Kind::Container | Kind::Condition => matches!(parent, Path::Root),
        // The body has selected its points already, and `id` may name the request.
        Kind::Selector => false,
    };
    Kind::of(key).filter(narrows).map(Kind::hint)
}

/// The fields in which other clients wrap their options.
const WRAPPERS: [&str; 4] = ["options", "opts", "params", "parameters"];

/// Whether `field` is such a wrapper at the top of a body.
fn is_wrapper(field: &Path<'_>) -> bool {
    matches!(field, Path::Map { parent: Path::Root, key } if WRAPPERS.contains(&key.as_str()))
}

/// Applies `rule` to the options inside the wrappers of `body`.
fn of_wrapped(rule: Rule, body: &[u8]) -> Option<ApiError> {
    #[derive(Deserialize)]
    struct Wrappers<'a> {
        #[serde(borrow, alias = "opts")]
        options: Option<&'a RawValue>,
        #[serde(borrow, alias = "parameters")]
        params: Option<&'a RawValue>,
    }
    let Wrappers { options, params } = serde_json::from_slice(body).ok()?;
    let mut refusal = None;
    for wrapper in options.into_iter().chain(params) {
        let check = |field: Path<'_>| {
            if let (Path::Map { key, .. }, Some(hint)) = (&field, rule(&field)) {
                refusal.get_or_insert_with(|| unsupported(&format!("the option `{key:.64}`"), hint));
            }
        };
        // A wrapper that is no object has no options.
        serde_ignored::deserialize::<_, _, NoFields>(wrapper, check).ok();
    }
    refusal
}

#[derive(Deserialize)]
pub(super) struct NoFields {}

fn unsupported(what: &str, hint: &str) -> ApiError {
    ApiError::invalid(format!("{what} is not supported here: {hint}")).nothing_was("done")
}
