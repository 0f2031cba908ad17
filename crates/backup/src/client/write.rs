//! Sends a write with an id, so that all its attempts together take effect once, and none does after it has succeeded
//! (docs/reference/write-ids.md).

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use http::{Method, StatusCode};
use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::write_id::{Call, Writers};
use serde::Deserialize;
use tokio::time::Duration;

use super::retry::{Failure, Retry};
use super::{Client, RequestError};

/// The attempts of one write. The clients of its attempts share them.
#[derive(Clone)]
pub(super) struct WriteAttempts(Arc<Mutex<State>>);

struct State {
    call: Call,
    /// How many of the call's attempts may have had an effect. An attempt counts until its response says otherwise.
    with_effect: u32,
}

/// The members of the error `write_fenced`.
#[derive(Deserialize)]
struct Fenced {
    next_sequence: u64,
    #[serde(default)]
    no_effect: bool,
    not_done: Option<Vec<String>>,
}

impl WriteAttempts {
    /// Starts an attempt, and returns the value of its header.
    pub(super) fn start(&self, collection: Option<CollectionId>) -> String {
        let mut state = self.state();
        state.with_effect += 1;
        state.call.next_attempt().header_in(collection)
    }

    /// Records that the last attempt was not sent, or was refused before it had any effect.
    pub(super) fn had_no_effect(&self) {
        self.state().with_effect -= 1;
    }

    /// Decides what follows the response `body`, if that is the error `write_fenced`.
    pub(super) fn after_fence(&self, writers: &Writers, body: &[u8]) -> Option<Failure> {
        let Fenced { next_sequence, no_effect, not_done } = serde_json::from_slice(body).ok()?;
        writers.raise_to(next_sequence);
        let mut state = self.state();
        if state.with_effect > 1 {
            let why = "a primary has forgotten this client, so it is unknown whether an earlier attempt of a write took effect";
            return Some(RequestError::rejected(StatusCode::CONFLICT, why.to_owned()).into());
        }
        state.call.replace();
        state.with_effect = 0;
        if !no_effect {
            return Some(RequestError::PartlyFenced { not_done }.into());
        }
        let error =
            RequestError::Transient("this machine's clock is behind those of other clients".to_owned());
        Some(Failure { error, retry: Retry::After(Duration::ZERO) })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Client {
    /// Like [`Client::post`], for a request that changes rows.
    ///
    /// # Errors
    /// If the node rejects the request, or the retries end. After [`RequestError::PartlyFenced`], write the remaining rows.
    pub async fn write(&self, path: &str, body: Bytes) -> Result<Bytes, RequestError> {
        let state = State { call: self.writers.call(), with_effect: 0 };
        let client = Self { write: Some(WriteAttempts(Arc::new(Mutex::new(state)))), ..self.clone() };
        client.request(Method::POST, path, body).await.map(|(body, _)| body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fenced_after(earlier_attempts: u32, body: &str) -> (RequestError, String) {
        let writers = Writers::default();
        let attempts = WriteAttempts(Arc::new(Mutex::new(State { call: writers.call(), with_effect: 0 })));
        attempts.start(None);
        attempts.had_no_effect();
        for _ in 0..=earlier_attempts {
            attempts.start(None);
        }
        let failure = attempts.after_fence(&writers, body.as_bytes()).unwrap();
        (failure.error, attempts.start(None))
    }

    #[test]
    fn fenced_write_starts_again_only_if_no_earlier_attempt_can_have_taken_effect() {
        let whole = r#"{"next_sequence": 5, "no_effect": true}"#;
        let (error, next) = fenced_after(0, whole);
        assert!(matches!(error, RequestError::Transient(_)) && next.ends_with("-1"), "{error} {next}");
        assert!(matches!(fenced_after(1, whole).0, RequestError::Rejected { .. }));
        let (error, _) = fenced_after(0, r#"{"next_sequence": 5, "not_done": ["b"]}"#);
        assert!(matches!(error, RequestError::PartlyFenced { not_done: Some(keys) } if keys == ["b"]));
    }
}
