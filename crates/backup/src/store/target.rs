//! Parses the argument TARGET. A mistyped URL is refused, since it would otherwise become a local directory unnoticed.

use std::ffi::OsStr;
use std::fmt;
use std::path::PathBuf;

use clap::builder::{TypedValueParser, ValueParserFactory};
use clap::error::ErrorKind;
use clap::{Arg, Command};

use super::{BoxError, check_parts};

/// Where backups are stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Directory(PathBuf),
    S3 {
        bucket: String,
        /// Has no `/` at either end. As in the AWS CLI, it is not percent-encoded.
        prefix: String,
    },
}

impl Target {
    /// The error does not repeat the argument, since a URL may include keys.
    pub(super) fn parse(argument: &OsStr) -> Result<Self, BoxError> {
        let text = argument.to_string_lossy();
        let text = text.trim();
        if text.is_empty() {
            return Err("it is empty: give a directory or s3://BUCKET/PREFIX".into());
        }
        let (scheme, rest) = text.split_once(':').unwrap_or_default();
        let advice = match (scheme.to_ascii_lowercase().as_str(), rest.strip_prefix("//")) {
            ("s3", Some(rest)) => return Self::parse_s3(rest),
            (scheme, _) if scheme == "s3" || text.starts_with("s3//") => {
                "write s3://BUCKET/PREFIX, or put ./ before the name of a directory"
            }
            ("file", Some(_)) => "give the directory's path without file://",
            ("http" | "https", Some(_)) => {
                "write s3://BUCKET/PREFIX, and put the server's URL into AWS_ENDPOINT_URL unless it is Amazon S3"
            }
            (scheme, Some(_)) if !scheme.contains('/') => {
                "only directories and s3://BUCKET/PREFIX are supported; if the service has an S3 API, put its URL into \
                 AWS_ENDPOINT_URL"
            }
            _ => return Ok(Self::Directory(argument.into())),
        };
        Err(advice.into())
    }

    fn parse_s3(text: &str) -> Result<Self, BoxError> {
        let (bucket, prefix) = text.split_once('/').unwrap_or((text, ""));
        if bucket.contains([':', '@']) {
            return Err("write s3://BUCKET/PREFIX; the server belongs in AWS_ENDPOINT_URL, and the keys in AWS_ACCESS_KEY_ID \
                        and AWS_SECRET_ACCESS_KEY"
                .into());
        }
        let is_name = bucket.starts_with(|c: char| c.is_ascii_alphanumeric())
            && bucket.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
        if !is_name {
            return Err(
                "s3:// must be followed by a bucket's name, of letters, digits, `-`, `.` and `_`".into()
            );
        }
        // "$BASE/daily" has two slashes in a row if BASE ends in one.
        let parts: Vec<&str> = prefix.split('/').filter(|part| !part.is_empty()).collect();
        check_parts(parts.iter().copied())?;
        Ok(Self::S3 { bucket: bucket.to_owned(), prefix: parts.join("/") })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => write!(f, "{}", path.display()),
            Self::S3 { bucket, prefix } if prefix.is_empty() => write!(f, "s3://{bucket}"),
            Self::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}

/// Replaces clap's own parsers, whose errors repeat the argument.
#[derive(Clone)]
pub(crate) struct TargetParser;

impl TypedValueParser for TargetParser {
    type Value = Target;

    fn parse_ref(&self, command: &Command, _: Option<&Arg>, value: &OsStr) -> Result<Target, clap::Error> {
        Target::parse(value).map_err(|cause| {
            command.clone().error(ErrorKind::ValueValidation, format!("invalid target: {cause}"))
        })
    }
}

impl ValueParserFactory for Target {
    type Parser = TargetParser;

    fn value_parser() -> TargetParser {
        TargetParser
    }
}
