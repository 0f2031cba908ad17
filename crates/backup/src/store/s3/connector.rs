//! Opens connections to S3, directly or through a proxy.
//!
//! object_store's own client needs reqwest's TLS features, which this workspace avoids (crates/security/src/provider.rs). This
//! one uses the cluster's crypto provider, with TLS 1.2 added.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use http::{HeaderValue, Uri};
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, ClientConfig};
use ruvector_cluster_security::Stream;
use ruvector_cluster_security::unstable::PROVIDER_WITH_TLS12;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;
use tower::{Service, ServiceExt};

use super::failure::{Failure, root_cause};
use super::settings::Settings;
use super::stall::StallGuard;
use super::trust::Trust;
use crate::store::BoxError;

/// Allows for three lost SYN packets.
const TCP_TIMEOUT: Duration = Duration::from_secs(10);
/// By default the kernel accepts megabytes at once. The time that a slow link takes to send those would look like a stall.
#[cfg(target_os = "linux")]
const MAX_UNSENT_BYTES: u32 = 128 << 10;

#[derive(Clone)]
pub(super) struct Connector {
    tls: TlsConnector,
    proxies: Arc<Matcher>,
    stall_timeout: Duration,
}

impl Connector {
    pub(super) fn new(settings: &Settings) -> Result<Self, BoxError> {
        let config = ClientConfig::builder_with_provider(PROVIDER_WITH_TLS12.clone())
            .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Trust::load(settings.ca_bundle.as_deref())?))
            .with_no_client_auth();
        let tls = TlsConnector::from(Arc::new(config));
        Ok(Self { tls, proxies: settings.proxies.clone(), stall_timeout: settings.stall_timeout })
    }

    /// Returns the header that a request needs for the proxy. With HTTPS, only the request for the tunnel has it.
    pub(super) fn proxy_authorization(&self, uri: &Uri) -> Option<HeaderValue> {
        self.proxies.intercept(uri).filter(|_| !is_https(uri))?.basic_auth().cloned()
    }

    async fn connect(self, uri: Uri) -> Result<TokioIo<StallGuard<Stream>>, Failure> {
        let proxy = self.proxies.intercept(&uri);
        let opened = tokio::time::timeout(self.stall_timeout, self.open(&uri, proxy.as_ref())).await;
        let opened = opened.unwrap_or_else(|_| Err(Failure::transient("it does not respond".to_owned())));
        let stream = opened.map_err(|Failure { kind, message }| {
            let route = proxy.as_ref().map(|proxy| format!(" through the proxy {}", server_of(proxy.uri())));
            let message =
                format!("cannot connect to {}{}: {message}", server_of(&uri), route.unwrap_or_default());
            Failure { kind, message }
        })?;
        let mut guard = StallGuard::new(stream, self.stall_timeout);
        guard.is_to_proxy = proxy.is_some() && !is_https(&uri);
        Ok(TokioIo::new(guard))
    }

    async fn open(&self, uri: &Uri, proxy: Option<&Intercept>) -> Result<Stream, Failure> {
        if proxy.is_some_and(|proxy| proxy.uri().scheme_str() != Some("http")) {
            return Err(Failure::permanent("only http:// proxies are supported".to_owned()));
        }
        let tcp = open_tcp(uri, proxy).await.map_err(|error| Failure::transient(root_cause(&*error)))?;
        #[cfg(target_os = "linux")]
        if let Err(error) = socket2::SockRef::from(&tcp).set_tcp_notsent_lowat(MAX_UNSENT_BYTES) {
            tracing::debug!(%error, "cannot limit the unsent bytes of a connection");
        }
        if !is_https(uri) {
            return Ok(Either::Left(tcp));
        }
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let name = ServerName::try_from(host).map_err(|error| Failure::permanent(error.to_string()))?;
        let tls = self.tls.connect(name, tcp).await.map_err(|error| handshake_failure(&error))?;
        Ok(Either::Right(Box::new(tls.into())))
    }
}

async fn open_tcp(uri: &Uri, proxy: Option<&Intercept>) -> Result<TcpStream, BoxError> {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(TCP_TIMEOUT));
    let stream = match proxy {
        Some(proxy) if is_https(uri) => {
            let mut tunnel = Tunnel::new(proxy.uri().clone(), tcp);
            if let Some(authorization) = proxy.basic_auth() {
                tunnel = tunnel.with_auth(authorization.clone());
            }
            tunnel.oneshot(uri.clone()).await?
        }
        Some(proxy) => tcp.oneshot(proxy.uri().clone()).await?,
        None => tcp.oneshot(uri.clone()).await?,
    };
    Ok(stream.into_inner())
}

fn handshake_failure(error: &io::Error) -> Failure {
    use rustls::Error::{AlertReceived, InvalidCertificate, InvalidMessage, PeerIncompatible};
    let cause = match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(InvalidCertificate(CertificateError::UnknownIssuer)) => {
            "its certificate is not trusted: set AWS_CA_BUNDLE to a file with that certificate or its CA, or install the system's CA certificates"
        }
        Some(InvalidCertificate(_)) => "its certificate is not valid",
        Some(InvalidMessage(_)) => "it does not use TLS: check the scheme and port in AWS_ENDPOINT_URL",
        Some(
            PeerIncompatible(_)
            | AlertReceived(AlertDescription::ProtocolVersion | AlertDescription::HandshakeFailure),
        ) => "it must support TLS 1.3, or TLS 1.2 with ECDHE and AES-GCM",
        _ => return Failure::transient(format!("the TLS handshake failed: {error}")),
    };
    Failure::permanent(format!("{cause} ({error})"))
}

fn is_https(uri: &Uri) -> bool {
    uri.scheme_str() == Some("https")
}

/// Returns the host and port. The other parts of a URL may have secrets.
pub(super) fn server_of(uri: &Uri) -> String {
    let host = uri.host().unwrap_or_default();
    uri.port().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"))
}

impl Service<Uri> for Connector {
    type Response = TokioIo<StallGuard<Stream>>;
    type Error = Failure;
    type Future = BoxFuture<'static, Result<Self::Response, Failure>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.clone().connect(uri))
    }
}

impl Connection for StallGuard<Stream> {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_to_proxy)
    }
}
