//! Opens client connections to nodes. All control nodes of a cluster share one TLS server name, and all data nodes share another.
//! The client chooses the server name by the kind of node that it expects to reach. The URL's host does not affect the server
//! name.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{BoxFuture, MaybeDone, maybe_done};
use futures::{FutureExt, TryFutureExt};
use http::Uri;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use reqwest::dns::Resolve;
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;
use tower::{Service, ServiceExt, service_fn};

use crate::accept::{HANDSHAKE_TIMEOUT, Stream};
use crate::certificate::Certificate;
use crate::credentials::{Credentials, Side};
use crate::error::{BoxError, SecurityError};
use crate::provider::PROVIDER;
use crate::roster::Denied;
use crate::trust::NodeKind;
use crate::unfinished::Unfinished;
use crate::verify::ServerOfKind;

type Connecting<T> = BoxFuture<'static, Result<T, BoxError>>;

/// The TCP keepalive idle time and probe interval, the same as reqwest's.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// Replaces rustls's error message about `close_notify`.
const CLOSED: &str = "the node closed the connection; a peer port accepts only control nodes with a valid certificate and less \
                      than a day of clock skew; see that node's log for the reason";

/// Opens the connections of one pool.
#[derive(Clone)]
pub(crate) struct Connector {
    pub(crate) credentials: Credentials,
    pub(crate) kind: NodeKind,
    pub(crate) is_between_nodes: bool,
    pub(crate) timeout: Duration,
    pub(crate) resolver: Option<Arc<dyn Resolve>>,
    /// When it first fell back to plaintext.
    pub(crate) fell_back: Arc<OnceLock<Instant>>,
    pub(crate) unfinished: Unfinished,
}

impl Connector {
    pub(crate) async fn connect(self, uri: Uri) -> Result<Stream, BoxError> {
        let error = match self.handshake(self.tcp(&uri).await?).await {
            Ok(stream) => return Ok(Either::Right(Box::new(stream.into()))),
            Err(error) => error,
        };
        let of_tls = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
        // A server without TLS responds with 400 and closes. Its reset may arrive before that response.
        let is_plain = matches!(of_tls, Some(rustls::Error::InvalidMessage(_)));
        let has_closed =
            matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::UnexpectedEof);
        if (is_plain || has_closed) && self.may_fall_back() {
            self.fell_back.get_or_init(Instant::now);
            return Ok(Either::Left(self.tcp(&uri).await?));
        }
        let why = match (of_tls, self.kind) {
            (Some(rustls::Error::General(why)), _) => why.clone(),
            _ if is_plain && self.credentials.uses_external_ca() => {
                "does not use TLS: start it with --trust, --ca-file, --cert-file and --key-file".to_owned()
            }
            (_, NodeKind::Control) if is_plain => "does not use TLS: start it with --security-dir".to_owned(),
            (_, NodeKind::Data) if is_plain => {
                "does not use TLS: start it with --access join.json".to_owned()
            }
            (Some(error), _) => format!("the TLS handshake failed: {error}"),
            (None, _) => return Err(format!("the TLS handshake was interrupted: {error}").into()),
        };
        let server = uri.authority().map_or("", |authority| authority.as_str());
        self.credentials.audit().record(server.to_owned(), "an outgoing connection", why.clone(), "refused");
        Err(SecurityError::new(format!("{server}: {why}")).into())
    }

    fn may_fall_back(&self) -> bool {
        let state = self.credentials.state();
        self.is_between_nodes && !state.is_enforced() && state.token.is_none()
    }

    fn tcp(&self, uri: &Uri) -> Connecting<TcpStream> {
        let connecting = tcp(self.resolver.clone(), self.timeout, uri);
        if self.is_between_nodes { connecting.map_ok(reset_on_close).boxed() } else { connecting }
    }

    async fn handshake(&self, tcp: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let side = self.credentials.state().calling().clone();
        let (config, name) = self.config(&side).map_err(io::Error::other)?;
        let connecting = TlsConnector::from(Arc::new(config)).connect(name, tcp);
        let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, connecting).await??;
        let leaf =
            stream.get_ref().1.peer_certificates().and_then(|chain| Certificate::parse(chain.first()?));
        let roster = self.credentials.state().roster.clone();
        let (Some(roster), Some(leaf)) = (roster, leaf) else { return Ok(stream) };
        if side.roots.trust.is_domain() {
            let untrusted = |why: String| io::Error::other(rustls::Error::General(why));
            let who = leaf.holder(&side.roots.trust).map_err(untrusted)?;
            roster.check_not_barred(&who, Some(leaf.key)).map_err(|denied| untrusted(denied.to_string()))?;
        } else if self.kind == NodeKind::Data
            && roster.enforced
            && !roster.keys.values().any(|key| *key == leaf.key)
        {
            return Err(io::Error::other(format!(
                "{leaf} is for a key that is not recorded in the roster; the node may have been removed or rekeyed"
            )));
        }
        Ok(stream)
    }

    fn config(&self, side: &Side) -> Result<(ClientConfig, ServerName<'static>), BoxError> {
        let builder = ClientConfig::builder_with_provider(PROVIDER.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(ServerOfKind(side.roots.clone(), self.kind)));
        let mut config = match &side.node {
            Some((node, _)) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(node.clone())))
            }
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        config.alpn_protocols =
            vec![if self.is_between_nodes { b"h2".to_vec() } else { b"http/1.1".to_vec() }];
        Ok((config, ServerName::try_from(side.roots.trust.server_name(self.kind))?))
    }
}

/// Opens a TCP connection to the host of `uri`.
pub(crate) fn tcp(resolver: Option<Arc<dyn Resolve>>, timeout: Duration, uri: &Uri) -> Connecting<TcpStream> {
    let mut tcp = HttpConnector::new_with_resolver(service_fn(move |name| resolve(resolver.clone(), name)));
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_keepalive(Some(KEEPALIVE));
    tcp.set_keepalive_interval(Some(KEEPALIVE));
    tcp.set_connect_timeout(Some(timeout));
    tcp.oneshot(uri.clone()).map_ok(TokioIo::into_inner).err_into().boxed()
}

/// Makes a close discard the unsent data. The kernel would otherwise deliver an abandoned request once the link works again.
pub(crate) fn reset_on_close(stream: TcpStream) -> TcpStream {
    // This fails only if the connection has ended already, which its first use reports.
    stream.set_zero_linger().unwrap_or_default();
    stream
}

async fn resolve(
    resolver: Option<Arc<dyn Resolve>>,
    name: Name,
) -> io::Result<std::vec::IntoIter<SocketAddr>> {
    let found: Vec<SocketAddr> = match resolver {
        Some(resolver) => {
            let name = name.as_str().parse().map_err(io::Error::other)?;
            resolver.resolve(name).await.map_err(io::Error::other)?.collect()
        }
        None => tokio::net::lookup_host((name.as_str(), 0)).await?.collect(),
    };
    Ok(found.into_iter())
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Pooled>;
    type Error = BoxError;
    type Future = Connecting<Self::Response>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connecting =
            self.unfinished.clone().resume_or(uri.to_string(), self.clone().connect(uri).boxed());
        let credentials = self.credentials.clone();
        Box::pin(async move { Ok(TokioIo::new(Pooled::new(connecting.await?, credentials))) })
    }
}

/// A [`Stream`] that implements the trait which hyper's pool requires. Reads fail once the roster bars the server.
pub(crate) struct Pooled {
    stream: Stream,
    /// `None` unless the server has a certificate of an external CA.
    barred: Option<MaybeDone<BoxFuture<'static, Denied>>>,
}

impl Pooled {
    fn new(stream: Stream, credentials: Credentials) -> Self {
        let barred = until_barred(&stream, credentials).map(maybe_done);
        Self { stream, barred }
    }
}

/// Returns a future that resolves when the server's certificate is barred, if it is one of an external CA.
fn until_barred(stream: &Stream, credentials: Credentials) -> Option<BoxFuture<'static, Denied>> {
    let Either::Right(tls) = stream else { return None };
    let trust = credentials.external()?.trust;
    let leaf = Certificate::parse(tls.get_ref().1.peer_certificates()?.first()?)?;
    let who = leaf.holder(&trust).ok()?;
    let key = leaf.key;
    Some(async move { credentials.until_barred(&who, key).await }.boxed())
}

impl Connection for Pooled {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl AsyncRead for Pooled {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(barred) = &mut self.barred
            && barred.poll_unpin(context).is_ready()
            && let MaybeDone::Done(denied) = barred
        {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, denied.clone())));
        }
        Pin::new(&mut self.stream).poll_read(context, buffer).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => io::Error::new(error.kind(), CLOSED),
            _ => error,
        })
    }
}

impl AsyncWrite for Pooled {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
