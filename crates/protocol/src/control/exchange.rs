//! The transport trait for requests to control nodes. A simulation replaces the network here.

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use futures::stream::BoxStream;

/// A streamed response body.
pub type Body = BoxStream<'static, Result<Bytes, ExchangeError>>;

/// Why a request got no response, or why the response body ended early.
#[derive(Clone, thiserror::Error)]
#[error("{0}")]
pub struct ExchangeError(pub String);

/// Sends requests to control nodes. The caller sets the timeouts.
#[async_trait]
pub trait Exchange: Send + Sync + 'static {
    /// Sends `request`, whose URI is absolute. Returns once the response headers have arrived.
    ///
    /// # Errors
    /// If there is no response. The request may have taken effect.
    async fn exchange(&self, request: http::Request<Bytes>) -> Result<http::Response<Body>, ExchangeError>;

    /// Whether the transport always uses TLS, regardless of the URI's scheme.
    fn is_tls(&self) -> bool {
        false
    }
}

/// Reads a whole body.
///
/// # Errors
/// [`ExchangeError`] if the body ends early or is longer than `max_bytes`.
pub async fn read_body(mut body: Body, max_bytes: u64) -> Result<Bytes, ExchangeError> {
    let mut whole = BytesMut::new();
    while let Some(piece) = body.next().await {
        whole.extend_from_slice(&piece?);
        if whole.len() as u64 > max_bytes {
            return Err(ExchangeError(format!("the response is larger than {max_bytes} bytes")));
        }
    }
    Ok(whole.freeze())
}
