//! Describes why a request to S3 failed, and decides whether to retry it.
//!
//! S3's error responses repeat the access key and the session token, and object_store copies a response's body into its errors.
//! So it never gets such a response: the transport hands it a [`Failure`] instead.

use std::error::Error;

use http::header::AUTHORIZATION;
use http::{HeaderMap, Response};
use object_store::client::{HttpError, HttpErrorKind};
use ruvector_cluster_protocol::causes::with_causes;

use super::settings::is_region;

/// In a server's message, a longer word may be a token or a signature in any encoding.
const MAX_WORD_BYTES: usize = 32;
/// An ARN names a role, a key or an object, whose name has up to 1,024 bytes.
const MAX_NAME_BYTES: usize = 1_200;
const MAX_MESSAGE_WORDS: usize = 60;

#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub(super) struct Failure {
    pub(super) kind: FailureKind,
    pub(super) message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailureKind {
    NoSuchKey,
    /// The requested range starts after the object's last byte.
    PastTheEnd,
    /// A conditional write has found an object.
    Exists,
    NotImplemented,
    /// The server accepts the keys and the bucket, but refuses this request. It may serve other objects.
    Refused,
    Transient,
    Permanent,
}

/// What a request to S3 was signed with.
pub(super) struct Signer {
    region: String,
    secrets: Vec<String>,
}

impl Signer {
    /// Returns `None` for a request without a signature, which asks for instance credentials.
    pub(super) fn of(headers: &HeaderMap, secret_key: Option<&str>) -> Option<Self> {
        // The header has "Credential=KEY_ID/DATE/REGION/s3/aws4_request".
        let (_, credential) = header(headers, AUTHORIZATION.as_str())?.split_once(" Credential=")?;
        let (scope, _) = credential.split_once("/s3/aws4_request")?;
        let (rest, region) = scope.rsplit_once('/')?;
        let (key_id, _date) = rest.rsplit_once('/')?;
        let secrets = [Some(key_id), secret_key, header(headers, "x-amz-security-token")];
        Some(Self {
            region: region.to_owned(),
            secrets: secrets.into_iter().flatten().map(str::to_owned).collect(),
        })
    }

    /// Shortens a server's text, and removes each word that may be a secret.
    fn redact(&self, text: &str) -> String {
        let is_safe = |word: &str| {
            let bare = word.trim_start_matches(['"', '\'']);
            let is_header = bare.starts_with("x-amz-") && !bare.contains([':', '=']);
            let max_bytes =
                if is_header || bare.starts_with("arn:") { MAX_NAME_BYTES } else { MAX_WORD_BYTES };
            word.len() <= max_bytes
                && !word.contains(char::is_control)
                && !self.secrets.iter().any(|secret| word.contains(secret))
        };
        let text = text.replace("&quot;", "\"").replace("&#34;", "\"").replace("&#39;", "'");
        let words = text.split_whitespace().take(MAX_MESSAGE_WORDS);
        words.map(|word| if is_safe(word) { word } else { "[hidden]" }).collect::<Vec<_>>().join(" ")
    }
}

impl Failure {
    pub(super) fn transient(message: String) -> Self {
        Self { kind: FailureKind::Transient, message }
    }

    pub(super) fn permanent(message: String) -> Self {
        Self { kind: FailureKind::Permanent, message }
    }

    /// Finds the failure that a library has wrapped in its own errors.
    pub(super) fn find(error: &(dyn Error + 'static)) -> Option<Self> {
        error.downcast_ref::<Self>().cloned().or_else(|| Self::find(error.source()?))
    }

    /// Describes a response whose status is not 2xx.
    pub(super) fn of_response(server: &str, signer: Option<&Signer>, response: &Response<String>) -> Self {
        let (status, body) = (response.status().as_u16(), response.body());
        let code = element(body, "Code").unwrap_or_default();
        let kind = match (status, code) {
            (404, "NoSuchKey") => FailureKind::NoSuchKey,
            (416, _) => FailureKind::PastTheEnd,
            (412, _) => FailureKind::Exists,
            (501, _) | (_, "NotImplemented") => FailureKind::NotImplemented,
            (507, _) => FailureKind::Permanent,
            (408 | 429 | 500.., _)
            | (
                _,
                "RequestTimeout"
                | "OperationAborted"
                | "ConditionalRequestConflict"
                | "ThrottlingException"
                | "KMS.ThrottlingException",
            ) => FailureKind::Transient,
            _ => FailureKind::Permanent,
        };
        let Some(signer) = signer else {
            return Self { kind, message: format!("{server} responded with {}", response.status()) };
        };
        let other_region = header(response.headers(), "x-amz-bucket-region")
            .or_else(|| element(body, "Region"))
            .filter(|region| status <= 400 && is_region(region) && *region != signer.region);
        let (kind, cause) = match (other_region, general_cause(status, code)) {
            (Some(region), _) => {
                (kind, format!("the bucket is in the region {region}: set AWS_REGION={region}"))
            }
            (None, Some(cause)) => (kind, cause.to_owned()),
            (None, None) => {
                let is_refused = kind == FailureKind::Permanent && (400..500).contains(&status);
                let message = element(body, "Message").filter(|message| !message.is_empty());
                let message = signer.redact(message.unwrap_or("the request failed"));
                (if is_refused { FailureKind::Refused } else { kind }, with_advice(code, message))
            }
        };
        let outcome = signer.redact(&format!("{status} {code}"));
        Self { kind, message: format!("{cause} ({server} responded with {outcome})") }
    }
}

fn with_advice(code: &str, message: String) -> String {
    let reason = message.trim_end_matches('.');
    match code {
        "AccessDenied" => format!(
            "access is denied: {reason}; if that names no cause, check s3:ListBucket and s3:GetObject, for a backup also s3:PutObject and \
             s3:DeleteObject, the permissions for a KMS key, and whether the bucket requires AWS_SERVER_SIDE_ENCRYPTION"
        ),
        "InvalidObjectState" => {
            format!("the file is archived: {reason}; restore the backup's objects in the bucket first")
        }
        _ => message,
    }
}

/// Describes the failures that concern all objects. The server's own message may quote the request, so it is left out.
fn general_cause(status: u16, code: &str) -> Option<&'static str> {
    Some(match (status, code) {
        (_, "InvalidAccessKeyId") => {
            "the server does not know the access key: check AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL"
        }
        (_, "SignatureDoesNotMatch") => "the secret key is wrong: check AWS_SECRET_ACCESS_KEY",
        (_, "ExpiredToken" | "InvalidToken" | "TokenRefreshRequired") => {
            "the session token is invalid or has expired: check AWS_SESSION_TOKEN"
        }
        (_, "AuthorizationHeaderMalformed" | "AuthorizationQueryParametersError") => {
            "the region or the access key is invalid: check AWS_REGION and AWS_ACCESS_KEY_ID"
        }
        (_, "RequestTimeTooSkewed") => {
            "this machine's clock differs from the server's: correct the one that is wrong"
        }
        (_, "NoSuchBucket") => "the bucket does not exist: create it, or correct its name",
        (_, "SecondLevelDomainForbidden" | "PathStyleDomainForbidden") => {
            "the server needs the bucket in the host: set AWS_VIRTUAL_HOSTED_STYLE_REQUEST=true"
        }
        (507, _) | (_, "QuotaExceeded" | "XMinioAdminBucketQuotaExceeded") => {
            "the server has no space left: free some, or raise the bucket's quota"
        }
        (407, _) => "the proxy needs a valid user and password in its URL",
        (300..400, _) => "the bucket is at another address: check AWS_REGION and AWS_ENDPOINT_URL",
        (400..=405, "") => {
            "the response is not from an S3 API: check the scheme and port in AWS_ENDPOINT_URL"
        }
        (500, "InternalError") => "the server has an internal error: check its log and its free space",
        _ => return None,
    })
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// Returns the text of an element. Error documents are flat, so this needs no XML parser.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    Some(rest.split_once('<')?.0.trim())
}

impl From<Failure> for HttpError {
    fn from(failure: Failure) -> Self {
        // object_store always retries the first kind, and never the second. All our requests are idempotent.
        let is_transient = failure.kind == FailureKind::Transient;
        Self::new(if is_transient { HttpErrorKind::Request } else { HttpErrorKind::Unknown }, failure)
    }
}

impl From<object_store::Error> for Failure {
    fn from(error: object_store::Error) -> Self {
        Self::find(&error).unwrap_or_else(|| Self::permanent(with_causes(&error)))
    }
}

/// Returns the message of the innermost cause. The outer ones only name the layers of the HTTP client.
pub(super) fn root_cause(error: &dyn Error) -> String {
    match error.source() {
        Some(cause) => root_cause(cause),
        None => error.to_string(),
    }
}
