//! Decides whether a request that changes data is a dry run.

use axum::extract::FromRequestParts;
use axum::http::header::{IF_MATCH, IF_NONE_MATCH};
use axum::http::request::Parts;
use ruvector_cluster_server::http::{ApiError, known_parameters};

use super::vocabulary::{CHANGE_PARAMETERS, DRY_RUN, Names};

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

    /// Adds the option of a body such as `curl -d dry_run=true` sends. An empty body has none.
    pub(super) fn and_form(self, body: &[u8]) -> Result<Self, ApiError> {
        let text = String::from_utf8_lossy(body.trim_ascii());
        match text.split_once('=') {
            None if text.is_empty() => Ok(self),
            None => {
                let why = "the body must be empty, or an object with `dry_run`";
                Err(ApiError::malformed(why.to_owned()).nothing_was("done"))
            }
            Some((DRY_RUN, value)) => self.and_parameter(value),
            Some((name, _)) => {
                let why = format!("unknown field `{name:.64}`: the only field here is `dry_run`");
                Err(ApiError::invalid(why).nothing_was("done"))
            }
        }
    }

    fn and_parameter(self, value: &str) -> Result<Self, ApiError> {
        let dry_run = value.to_ascii_lowercase().parse().map_err(|_| {
            let why = "the parameter `dry_run` must be `true` or `false`";
            ApiError::malformed(why.to_owned()).nothing_was("done")
        })?;
        Ok(self.and(Some(dry_run)))
    }
}

/// Reads the query and the headers of a request that changes data.
impl<S: Sync> FromRequestParts<S> for Effect {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Parts, _: &S) -> Result<Self, ApiError> {
        if let Some(name) = [IF_MATCH, IF_NONE_MATCH].iter().find(|name| head.headers.contains_key(*name)) {
            let why = format!("header `{name}` is not supported: points have no ETag");
            return Err(ApiError::invalid(why).nothing_was("done"));
        }
        let parameters = known_parameters::<Names>(&head.uri, CHANGE_PARAMETERS)?;
        let mut dry_runs = parameters.iter().filter(|(name, _)| name == DRY_RUN);
        dry_runs.try_fold(Self::Real, |effect, (_, value)| effect.and_parameter(value))
    }
}
