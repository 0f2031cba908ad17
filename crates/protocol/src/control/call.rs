//! Describes one request to the control nodes.

use http::Method;
use ruvector_cluster_security::Token;
use serde::Serialize;

#[cfg(doc)]
use super::ControlClient;
use super::ControlError;
use crate::ids::Revision;

/// One request, to be sent by [`ControlClient::send`].
#[derive(Clone, Debug)]
pub struct Call {
    pub(super) method: Method,
    pub(super) path: String,
    pub(super) query: Vec<(String, String)>,
    pub(super) body: Option<bytes::Bytes>,
    pub(super) key: Option<String>,
    pub(super) token: Option<Token>,
    pub(super) first: Option<usize>,
    pub(super) attempt_timeout_ms: Option<u64>,
    pub(super) deadline_ms: Option<u64>,
    pub(super) if_none_match: Option<String>,
    pub(super) if_match: Option<Revision>,
    pub(super) urgent: bool,
    pub(super) is_long: bool,
    pub(super) is_hedged: bool,
    /// A response doesn't prove that the control node has a quorum, so other calls don't come to prefer that node. A 503
    /// from a node without a leader ends the call.
    pub(super) is_stale_read: bool,
    /// The caller has an alternative if a proxy refuses the path. Such a refusal then ends the call, instead of being retried.
    pub(super) may_be_blocked: bool,
}

impl Call {
    /// Returns the path with its query string.
    pub(super) fn target(&self) -> String {
        let pairs: Vec<String> = self.query.iter().map(|(k, v)| format!("{k}={}", encode_query(v))).collect();
        let mark = if pairs.is_empty() { "" } else { "?" };
        format!("{}{mark}{}", self.path, pairs.join("&"))
    }

    fn new(method: Method, path: String) -> Self {
        Self {
            method,
            path,
            query: Vec::new(),
            body: None,
            key: None,
            token: None,
            first: None,
            attempt_timeout_ms: None,
            deadline_ms: None,
            if_none_match: None,
            if_match: None,
            urgent: false,
            is_long: false,
            is_hedged: false,
            is_stale_read: false,
            may_be_blocked: false,
        }
    }

    /// Creates a GET request for `path`, which begins with `/v1/`.
    pub fn get(path: impl Into<String>) -> Self {
        Self::new(Method::GET, path.into())
    }

    /// Creates a write request with `body` as JSON and a new idempotency key.
    ///
    /// # Errors
    /// [`ControlError::Malformed`] if the body can't be serialized.
    pub fn write(
        method: Method,
        path: impl Into<String>,
        body: &impl Serialize,
    ) -> Result<Self, ControlError> {
        let path = path.into();
        let json = serde_json::to_vec(body)
            .map_err(|e| ControlError::Malformed { url: path.clone(), why: e.to_string() })?;
        let mut call = Self::new(method, path);
        call.body = Some(json.into());
        call.key = Some(fresh_key());
        Ok(call)
    }

    /// Adds a query parameter.
    #[must_use]
    pub fn query(mut self, name: &str, value: impl ToString) -> Self {
        self.query.push((name.to_owned(), value.to_string()));
        self
    }

    /// Omits the idempotency key. Use this for requests that don't enter the Raft log, such as heartbeats.
    #[must_use]
    pub fn unkeyed(mut self) -> Self {
        self.key = None;
        self
    }

    /// Sets the idempotency key, for example to retry a write of an earlier process.
    #[must_use]
    pub fn keyed(mut self, key: impl Into<String>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Makes the write conditional on the resource's revision. A mismatch fails with 412.
    #[must_use]
    pub fn if_match(self, revision: Revision) -> Self {
        Self { if_match: Some(revision), ..self }
    }

    /// Sends a token with this call only. Use it only with a TLS client.
    #[doc(hidden)]
    #[must_use]
    pub fn with_token(self, token: Option<Token>) -> Self {
        Self { token, ..self }
    }

    /// Exempts the call from the retry budget. Use this for calls that a lease depends on. The caller must limit their rate.
    #[must_use]
    pub fn urgent(mut self) -> Self {
        self.urgent = true;
        self
    }

    /// Doubles the attempt timeout after each round over all control nodes, for calls with a large response. The client thus
    /// skips dead control nodes quickly, but eventually waits long enough for slow ones.
    #[must_use]
    pub(super) fn long(mut self) -> Self {
        self.is_long = true;
        self
    }

    /// Keeps attempts in flight after their timeout, and accepts a late response. Concurrent duplicates must be harmless.
    #[must_use]
    pub(super) fn hedged(mut self) -> Self {
        self.is_hedged = true;
        self
    }

    /// Returns the attempt timeout after `rounds` rounds over all control nodes. `usual_ms` is the client's default.
    pub(super) fn attempt_ms(&self, usual_ms: u64, rounds: u32) -> u64 {
        let attempt_ms = self.attempt_timeout_ms.unwrap_or(usual_ms);
        if self.is_long { attempt_ms.saturating_mul(1 << rounds.min(8)) } else { attempt_ms }
    }

    /// Tries the control node at this index first. [`Answered::by`](super::Answered::by) has the index of one that responded.
    #[must_use]
    pub fn at(mut self, coordinator: usize) -> Self {
        self.first = Some(coordinator);
        self
    }

    /// Overrides the timeouts for one attempt and for the whole call, in milliseconds.
    #[must_use]
    pub fn within(mut self, attempt_timeout_ms: u64, deadline_ms: u64) -> Self {
        self.attempt_timeout_ms = Some(attempt_timeout_ms);
        self.deadline_ms = Some(deadline_ms);
        self
    }
}

/// Returns 128 random bits in hex.
fn fresh_key() -> String {
    format!("{:032x}", crate::chance::bits())
}

/// Percent-encodes all but unreserved characters (RFC 3986, section 2.3).
pub(super) fn encode_query(value: &str) -> String {
    let mut out = String::with_capacity(value.len());
    for byte in value.bytes() {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~') {
            out.push(char::from(byte));
        } else {
            out.push_str(&format!("%{byte:02X}"));
        }
    }
    out
}
