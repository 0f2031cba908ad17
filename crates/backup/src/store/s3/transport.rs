//! The HTTP client that object_store uses. It follows no redirect, so a signed request reaches only the configured server.

use std::error::Error;
use std::fmt;
use std::time::Duration;

use async_trait::async_trait;
use http::header::{AUTHORIZATION, PROXY_AUTHORIZATION, USER_AGENT};
use http::{HeaderValue, Response};
use http_body_util::{BodyExt, Limited};
use hyper::body::Body;
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use object_store::ClientOptions;
use object_store::aws::AmazonS3ConfigKey as Key;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpRequestBody, HttpResponse, HttpService,
};

use super::connector::{Connector, server_of};
use super::failure::{Failure, Signer, root_cause};
use super::settings::Settings;
use crate::store::{BoxError, check_length};

/// Below the stall timeout, which also ends an idle connection.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// An error document may repeat the request's headers several times.
const MAX_ERROR_BYTES: usize = 1 << 20;
const AGENT: &str = concat!("ruvector-cluster/", env!("CARGO_PKG_VERSION"));

#[derive(Clone)]
pub(super) struct Transport {
    connector: Connector,
    client: Client<Connector, HttpRequestBody>,
    /// To remove it from error messages.
    secret_key: Option<String>,
    container_token: Option<HeaderValue>,
}

impl Transport {
    pub(super) fn new(settings: &Settings) -> Result<Self, BoxError> {
        let connector = Connector::new(settings)?;
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(POOL_IDLE_TIMEOUT)
            .build(connector.clone());
        let secret_key = settings.credentials.iter().find(|(key, _)| *key == Key::SecretAccessKey);
        let secret_key = secret_key.map(|(_, value)| value.clone());
        Ok(Self { connector, client, secret_key, container_token: settings.container_token.clone() })
    }

    /// Reads the whole response, so that a connection that breaks within the body is retried like any other.
    async fn send(&self, mut request: HttpRequest, signer: Option<&Signer>) -> Result<HttpResponse, Failure> {
        let server = server_of(request.uri());
        request.headers_mut().insert(USER_AGENT, HeaderValue::from_static(AGENT));
        if let Some(authorization) = self.connector.proxy_authorization(request.uri()) {
            request.headers_mut().insert(PROXY_AUTHORIZATION, authorization);
        }
        // Only the request for a container's credentials has this header empty, if its token is in no file.
        if request.headers().get(AUTHORIZATION).is_some_and(HeaderValue::is_empty) {
            match self.container_token.clone() {
                Some(token) => request.headers_mut().insert(AUTHORIZATION, token),
                None => request.headers_mut().remove(AUTHORIZATION),
            };
        }
        let response = self.client.request(request).await.map_err(|error| no_response(&server, &error))?;
        let (head, body) = response.into_parts();
        if head.status.is_success() {
            check_length(body.size_hint().lower()).map_err(|error| Failure::permanent(error.to_string()))?;
            let body = body.collect().await.map_err(|error| no_response(&server, &error))?;
            return Ok(Response::from_parts(head, body.to_bytes().into()));
        }
        let body = Limited::new(body, MAX_ERROR_BYTES).collect().await;
        let body = body.map_err(|error| no_response(&server, &*error))?.to_bytes();
        let response = Response::from_parts(head, String::from_utf8_lossy(&body).into_owned());
        Err(Failure::of_response(&server, signer, &response))
    }
}

/// The connector describes its own failures. Any other error occurred on an open connection.
fn no_response(server: &str, error: &(dyn Error + 'static)) -> Failure {
    Failure::find(error).unwrap_or_else(|| {
        Failure::transient(format!("lost the connection to {server}: {}", root_cause(error)))
    })
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let signer = Signer::of(request.headers(), self.secret_key.as_deref());
        self.send(request, signer.as_ref()).await.map_err(|mut failure| {
            if signer.is_none() {
                failure.message.insert_str(0, "cannot get instance credentials: ");
            }
            failure.into()
        })
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transport").finish_non_exhaustive()
    }
}
