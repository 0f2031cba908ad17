//! Runs a data node's connections to the control nodes on a thread of their own.
//!
//! Each connection is driven by an async task. If that task shared the runtime that serves clients, an overloaded node would poll
//! it only after thousands of other tasks. The node's heartbeats would then time out, and the leader would declare a node down
//! that is merely busy.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use ruvector_cluster_protocol::control::{Body, Exchange, ExchangeError, Http};
use tokio::runtime::{Builder, Runtime};
use tokio_util::task::AbortOnDropHandle;

/// A transport whose connections don't depend on the caller's runtime.
pub(crate) struct ControlThread {
    http: Arc<Http>,
    /// `None` if the thread could not be started. Requests then run on the caller's runtime.
    runtime: Option<Runtime>,
}

impl ControlThread {
    pub(crate) fn new(http: Http) -> Self {
        let built = Builder::new_multi_thread().worker_threads(1).thread_name("control").enable_all().build();
        let log = |error: &_| tracing::warn!(%error, "cannot start the thread for heartbeats, so overload may delay them");
        Self { http: Arc::new(http), runtime: built.inspect_err(log).ok() }
    }
}

#[async_trait]
impl Exchange for ControlThread {
    fn is_tls(&self) -> bool {
        self.http.is_tls()
    }

    async fn exchange(&self, request: http::Request<Bytes>) -> Result<http::Response<Body>, ExchangeError> {
        let Some(runtime) = &self.runtime else { return self.http.exchange(request).await };
        let http = self.http.clone();
        let exchange = AbortOnDropHandle::new(runtime.spawn(async move { http.exchange(request).await }));
        exchange.await.map_err(|error| ExchangeError(error.to_string()))?
    }
}

impl Drop for ControlThread {
    fn drop(&mut self) {
        // Dropping a runtime waits for its threads, which is not allowed on a thread of another runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::sync::mpsc;
    use std::time::Duration;

    use ruvector_cluster_protocol::control::read_body;

    use super::*;

    #[test]
    fn request_completes_while_the_callers_runtime_is_busy() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let request =
            http::Request::get(format!("http://{}/", listener.local_addr().unwrap())).body(Bytes::new());
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            BufReader::new(&stream).lines().find(|line| line.as_ref().unwrap().is_empty());
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok").unwrap();
        });
        let busy = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (release, released) = mpsc::channel();
        let blocker = busy.spawn(async move { released.recv_timeout(Duration::from_secs(30)) });
        let transport = ControlThread::new(Http::new(30_000).unwrap());
        let body = busy
            .block_on(async { read_body(transport.exchange(request.unwrap()).await?.into_body(), 9).await });
        release.send(()).ok();
        assert_eq!(body.unwrap(), "ok");
        assert_eq!(busy.block_on(blocker).unwrap(), Ok(()), "the request had to wait for the runtime");
    }
}
