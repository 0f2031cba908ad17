//! A JSON-over-HTTP client for the setup and inspection around a benchmark load.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use reqwest::Method;
use ruvector_cluster_security::{Access, Credentials, Https, NodeKind, send};
use serde_json::Value;
use tokio::time::Instant;

/// The timeout of a request, and of waiting for a condition.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// A client for the JSON APIs of control nodes and etcd.
#[derive(Clone)]
pub(crate) struct Client {
    http: reqwest::Client,
    tls: Option<Https>,
}

impl Client {
    /// Creates a plain HTTP client with its own connection pool.
    ///
    /// # Errors
    /// If the HTTP client cannot be built.
    pub(crate) fn new() -> Result<Self> {
        Self::with(None)
    }

    /// Like [`Client::new`], but [`Client::call`] uses TLS if `access` is given.
    pub(crate) fn with(access: Option<&Access>) -> Result<Self> {
        let credentials = access.map(Credentials::of_client).transpose()?;
        let tls = credentials.map(|credentials| Https::new(&credentials, NodeKind::Control));
        let http = reqwest::Client::builder().no_proxy().timeout(TIMEOUT).build();
        Ok(Self { http: http.context("cannot build the HTTP client")?, tls })
    }

    /// Sends a request and returns the JSON body of the response.
    ///
    /// # Errors
    /// If the request fails, the status is not 2xx, or the body is not JSON.
    pub(crate) async fn call(&self, method: Method, url: &str, body: Option<&Value>) -> Result<Value> {
        let mut request =
            self.http.request(method, url).header("accept", "application/json").timeout(TIMEOUT);
        if let Some(body) = body {
            request = request.json(body);
        }
        let response =
            send(self.tls.as_ref(), request).await.with_context(|| format!("request to {url} failed"))?;
        let status = response.status();
        let text = response.text().await.unwrap_or_default();
        if !status.is_success() {
            bail!("{url} returned {status}: {text}");
        }
        serde_json::from_str(&text).with_context(|| format!("{url} returned invalid JSON: {text}"))
    }

    /// Fetches `url` as text.
    ///
    /// # Errors
    /// If the request fails or returns an error status.
    pub(crate) async fn text(&self, url: &str) -> Result<String> {
        Ok(self.http.get(url).send().await?.error_for_status()?.text().await?)
    }

    /// Fetches `url` with the given `Accept-Encoding`, and returns the body without decoding it.
    ///
    /// # Errors
    /// If the request fails or returns an error status.
    pub(crate) async fn bytes(&self, url: &str, accept_encoding: &str) -> Result<bytes::Bytes> {
        let request = self.http.get(url).header("accept-encoding", accept_encoding);
        Ok(request.send().await?.error_for_status()?.bytes().await?)
    }
}

/// Retries `attempt` until it succeeds. `what` names the awaited condition in the error.
///
/// # Errors
/// The last attempt's error, once [`TIMEOUT`] has passed.
pub(crate) async fn until<T>(what: &str, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) if began.elapsed() > TIMEOUT => {
                return Err(error.context(format!("timed out waiting for {what}")));
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
}
