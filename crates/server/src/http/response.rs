//! Limits the memory of the responses that contain rows. Each response has a size limit, and all of them share a budget.

use axum::body::Bytes;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use ruvector_cluster_data_node::unstable::{ByteBudget, ReservedBytes, Tenant};
use ruvector_cluster_protocol::hashing::Partition;
use ruvector_cluster_protocol::ids::CollectionId;
use serde::Serialize;

use super::ApiError;
use super::body::off_runtime;

/// The maximum size of the rows in one response, as they are stored. The JSON of vectors is about three times as large.
const MAX_BYTES: usize = 64 << 20;
/// The same for all responses of a lone tenant.
const BUDGET_BYTES: usize = 2 * MAX_BYTES;
/// The part of each response that is exempt from the budget, so that large responses never cause the rejection of small ones.
const FREE_BYTES: usize = 256 << 10;

/// A node's budget.
#[derive(Clone)]
pub struct ResponseBudget {
    memory: ByteBudget,
    advice: &'static str,
}

/// One response's part of the budget. It is released when the response has been sent.
pub struct Reservation {
    advice: &'static str,
    bytes: usize,
    held: ReservedBytes,
}

/// A body that keeps its reservation.
struct Reserved {
    bytes: Vec<u8>,
    _reservation: Reservation,
}

impl ResponseBudget {
    /// Creates a budget. `advice` ends the error of a response that is too large.
    #[must_use]
    pub fn new(advice: &'static str) -> Self {
        Self { memory: ByteBudget::new(BUDGET_BYTES, FREE_BYTES, "large responses"), advice }
    }

    /// Starts an empty reservation in the share of `collection` and `partition`.
    pub fn reservation(&self, collection: CollectionId, partition: Option<&Partition>) -> Reservation {
        let held = self.memory.reservation(Tenant::new(collection, (), (), partition));
        Reservation { advice: self.advice, bytes: 0, held }
    }
}

impl Reservation {
    /// Extends the reservation to `bytes` of rows.
    ///
    /// # Errors
    /// 413 above the limit of a response, and 429 if the tenant's share is used up.
    pub fn grow_to(&mut self, bytes: usize) -> Result<(), ApiError> {
        if bytes > MAX_BYTES {
            return Err(ApiError::too_large(format!(
                "the results total more than {MAX_BYTES} bytes: {}",
                self.advice
            )));
        }
        self.held.grow_to(bytes)?;
        self.bytes = self.bytes.max(bytes);
        Ok(())
    }

    /// Responds with the JSON of what `build` returns.
    ///
    /// # Errors
    /// Those of `build`.
    pub async fn respond<T: Serialize>(
        self,
        build: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
    ) -> Result<Response, ApiError> {
        self.respond_with("application/json", move || {
            serde_json::to_vec(&build()?).map_err(|error| ApiError::damaged(error.to_string()))
        })
        .await
    }

    /// Responds with the body that `encode` returns.
    pub(super) async fn respond_with(
        self,
        content_type: &'static str,
        encode: impl FnOnce() -> Result<Vec<u8>, ApiError> + Send + 'static,
    ) -> Result<Response, ApiError> {
        off_runtime(self.bytes, move || {
            let body = Bytes::from_owner(Reserved { bytes: encode()?, _reservation: self });
            Ok(([(header::CONTENT_TYPE, content_type)], body).into_response())
        })
        .await
    }
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unsent_responses_use_up_the_budget_of_large_ones() {
        let (budget, mut unsent) = (ResponseBudget::new(""), Vec::new());
        let status = |bytes| {
            budget
                .reservation(CollectionId(1), None)
                .grow_to(bytes)
                .map_err(|error| error.into_response().status().as_u16())
        };
        assert_eq!(status(MAX_BYTES + 1), Err(413));
        for _ in 0..2 {
            let mut reservation = budget.reservation(CollectionId(1), None);
            reservation.grow_to(MAX_BYTES / 2).and_then(|()| reservation.grow_to(MAX_BYTES)).unwrap();
            unsent.push(reservation.respond(|| Ok(())).await.unwrap());
        }
        assert_eq!((status(MAX_BYTES), status(FREE_BYTES)), (Err(429), Ok(())));
        assert!(budget.reservation(CollectionId(2), None).grow_to(MAX_BYTES / 2).is_ok(), "another tenant");
        unsent.pop();
        assert_eq!(status(MAX_BYTES), Ok(()));
    }
}
