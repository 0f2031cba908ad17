//! An HTTP/2 connection that several clients share. It carries both our JSON requests and etcd's gRPC calls, so that both cost
//! the load generator about the same.

use std::future::poll_fn;

use anyhow::{Context, Result};
use bytes::Bytes;
use h2::client::SendRequest;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::uri::{Authority, Scheme};
use http::{HeaderMap, HeaderValue, Method, Request, Uri, request, response};
use tokio::net::TcpStream;

use super::{Failure, HttpRequest};

/// The flow-control window. Responses are read immediately, so it is large enough never to block the server.
const WINDOW_BYTES: u32 = 1 << 20;

/// One client's handle to the connection.
#[derive(Clone)]
pub(super) struct Connection {
    sender: SendRequest<Bytes>,
    authority: Authority,
}

impl Connection {
    pub(super) async fn open(addr: &str) -> Result<Self> {
        let stream = TcpStream::connect(addr).await.context("cannot connect")?;
        stream.set_nodelay(true)?;
        let mut settings = h2::client::Builder::new();
        settings.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        let (sender, mut connection) =
            settings.handshake(stream).await.context("the HTTP/2 handshake failed")?;
        let mut pings = connection.ping_pong().context("the connection cannot send a ping")?;
        // A connection error also reaches the pending requests, so it can be ignored here.
        tokio::spawn(async { connection.await.ok() });
        // The server's limit on streams arrives before the pong. From then on, h2 queues the requests that the server would refuse.
        pings.ping(h2::Ping::opaque()).await.context("the server did not respond to a ping")?;
        Ok(Self { sender, authority: addr.parse()? })
    }

    /// Sends a request to our API, and reads the whole response.
    pub(super) async fn call(&mut self, request: HttpRequest) -> Result<(), Failure> {
        let mut head = self.head(request.method, request.path)?;
        if !request.body.is_empty() {
            head = head
                .header(CONTENT_TYPE, HeaderValue::from_static("application/json"))
                .header(CONTENT_LENGTH, request.body.len());
        }
        let (response, _) = self.exchange(head, request.body.into()).await?;
        if response.status.is_success() { Ok(()) } else { Err(Failure::Refused(format!("{response:?}"))) }
    }

    /// Begins a request to this connection's server.
    pub(super) fn head(&self, method: Method, path: String) -> Result<request::Builder> {
        let uri = Uri::builder().scheme(Scheme::HTTP).authority(self.authority.clone()).path_and_query(path);
        Ok(Request::builder().method(method).uri(uri.build()?))
    }

    /// Sends a request, and discards the response's body. Returns the response's head and trailers.
    pub(super) async fn exchange(
        &mut self,
        head: request::Builder,
        body: Bytes,
    ) -> Result<(response::Parts, Option<HeaderMap>)> {
        poll_fn(|context| self.sender.poll_ready(context)).await?;
        let (response, mut stream) = self.sender.send_request(head.body(())?, body.is_empty())?;
        if !body.is_empty() {
            stream.send_data(body, true)?;
        }
        let (head, mut body) = response.await?.into_parts();
        while let Some(data) = body.data().await {
            let length = data?.len();
            body.flow_control().release_capacity(length)?;
        }
        Ok((head, body.trailers().await?))
    }
}
