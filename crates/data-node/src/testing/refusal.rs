//! Builds the error responses of the mock control plane.

use ruvector_cluster_protocol::wire::Problem;

/// Why a request was rejected. A rejected request changes nothing.
#[derive(Clone, Debug)]
pub(super) struct Refusal {
    pub(super) status: u16,
    pub(super) code: &'static str,
    pub(super) detail: String,
}

impl Refusal {
    pub(super) fn new(status: u16, code: &'static str, detail: impl Into<String>) -> Self {
        Self { status, code, detail: detail.into() }
    }

    pub(super) fn problem(&self) -> Problem {
        Problem {
            r#type: format!("urn:ruvector-cluster:problem:{}", self.code),
            title: self.code.replace('_', " "),
            status: self.status,
            detail: self.detail.clone(),
            code: self.code.to_owned(),
            retryable: self.status >= 500,
            leader_url: None,
            request_id: "test".to_owned(),
        }
    }
}
