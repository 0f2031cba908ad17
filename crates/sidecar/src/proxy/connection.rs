//! Opens and pools the connections to the servers.

use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Bytes;
use futures::future::BoxFuture;
use http_body_util::Full;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector, dns::Name};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use ruvector_cluster_protocol::resolve::Resolver;
use tokio::net::TcpStream;
use tower::ServiceExt as _;
use tower::util::{MapResponse, ServiceFn};

/// Linux repeats a lost SYN only after a second, and another attempt is just as quick.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// If a server closed an idle connection just as a write was sent, the outcome would be unknown. Common servers wait 2 s or more.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a silent connection checks that the server's machine is still there.
const KEEPALIVE: Duration = Duration::from_secs(5);

type Resolved = BoxFuture<'static, io::Result<std::vec::IntoIter<SocketAddr>>>;
type Tcp = HttpConnector<ServiceFn<fn(Name) -> Resolved>>;
pub(super) type Client =
    hyper_util::client::legacy::Client<MapResponse<Tcp, fn(TokioIo<TcpStream>) -> Stream>, Full<Bytes>>;

/// A connection ends once the server has taken no data, or its machine has been silent, for `timeout`.
pub(super) fn client(timeout: Duration) -> Client {
    let mut tcp = Tcp::new_with_resolver(tower::service_fn(resolve));
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(CONNECT_TIMEOUT.min(timeout / 2)));
    tcp.set_keepalive(Some(KEEPALIVE));
    tcp.set_keepalive_interval(Some(KEEPALIVE));
    #[cfg(target_os = "linux")]
    tcp.set_tcp_user_timeout(Some(timeout));
    let mut builder = hyper_util::client::legacy::Client::builder(TokioExecutor::new());
    builder.pool_idle_timeout(IDLE_TIMEOUT).pool_timer(TokioTimer::new()).build(tcp.map_response(Stream as _))
}

/// Keeps a name's last addresses during an outage of DNS. The connector sets the port.
fn resolve(name: Name) -> Resolved {
    Box::pin(
        async move { Ok(Resolver::of_this_process().socket_addrs(&format!("{name}:0")).await?.into_iter()) },
    )
}

/// Drops what the server no longer takes. A server may refuse a large request and close at once, and hyper would report the failed
/// write instead of that response.
pub(super) struct Stream(TokioIo<TcpStream>);

impl Write for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match Pin::new(&mut self.0).poll_write_vectored(cx, slices) {
            Poll::Ready(Err(error))
                if matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) =>
            {
                Poll::Ready(Ok(slices.iter().map(|slice| slice.len()).sum()))
            }
            other => other,
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

impl Read for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}
