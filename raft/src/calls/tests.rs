use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use futures::StreamExt;
use tokio::sync::watch;

use super::message::{PART_BYTES, Response};
use super::*;
use crate::http::HttpTransport;
use crate::memory::MemoryNetwork;
use crate::transport::{Listening, Messages, PeerHandler, Refusal};

const TIMEOUT: Duration = Duration::from_secs(20);

/// How the peer treats a multiplexed stream.
#[derive(Clone, Copy, PartialEq)]
enum Behavior {
    Serves,
    /// Never accepts it.
    NeverAccepts,
    /// Accepts it, and never responds.
    Silent,
    /// Accepts it, and never reads, so requests are not even written.
    NeverReads,
}

/// A peer that answers "wait" once released, answers "large" with a large body, and echoes anything else.
struct Peer {
    name: &'static str,
    scope: Arc<Scope>,
    behavior: watch::Sender<Behavior>,
    opened: AtomicUsize,
    begun: Arc<watch::Sender<usize>>,
    released: Arc<watch::Sender<bool>>,
}

impl Peer {
    fn new(name: &'static str) -> Arc<Self> {
        Arc::new(Self {
            name,
            scope: Scope::new(None),
            behavior: watch::Sender::new(Behavior::Serves),
            opened: AtomicUsize::new(0),
            begun: Arc::default(),
            released: Arc::default(),
        })
    }

    async fn wait_for_calls(&self, count: usize) {
        let mut begun = self.begun.subscribe();
        tokio::time::timeout(TIMEOUT, begun.wait_for(|begun| *begun >= count)).await.unwrap().unwrap();
    }

    fn serve(&self, lane: Lane, messages: Messages) -> Messages {
        let (begun, released, name) = (self.begun.clone(), self.released.clone(), self.name);
        serve(&self.scope, lane, messages, move |kind, body| {
            let (begun, mut released) = (begun.clone(), released.subscribe());
            async move {
                begun.send_modify(|begun| *begun += 1);
                match &body[..] {
                    b"wait" => drop(released.wait_for(|released| *released).await),
                    b"refuse" => return Err(Refusal::Unable("not now".to_owned())),
                    b"large" => return Ok(large()),
                    _ => {}
                }
                Ok([name.as_bytes(), b" ", kind.name().as_bytes(), b" ", &body].concat().into())
            }
        })
    }
}

fn large() -> Bytes {
    (0..300 * PART_BYTES).map(|at| u8::try_from(at % 251).unwrap()).collect()
}

#[async_trait]
impl PeerHandler for Peer {
    async fn rpc(&self, kind: RpcKind, envelope: Envelope, body: Bytes) -> Result<Bytes, Refusal> {
        if envelope.to == Some(13) {
            return Err(Refusal::WrongNode);
        }
        Ok(format!("{} rpc {} of {}", self.name, kind.name(), body.len()).into())
    }

    async fn duplex(
        &self,
        kind: RpcKind,
        envelope: Envelope,
        messages: Messages,
    ) -> Result<Messages, Refusal> {
        self.opened.fetch_add(1, Ordering::SeqCst);
        if envelope.to == Some(13) {
            return Err(Refusal::WrongNode);
        }
        let lane = if kind == RpcKind::AppStream { Lane::App } else { Lane::Urgent };
        let behavior = *self.behavior.borrow();
        match behavior {
            Behavior::Serves => Ok(self.serve(lane, messages)),
            Behavior::NeverAccepts => std::future::pending().await,
            Behavior::Silent => {
                self.scope.spawn(messages.for_each(|_| std::future::ready(())));
                Ok(futures::stream::pending().boxed())
            }
            Behavior::NeverReads => {
                drop(messages);
                Ok(futures::stream::pending().boxed())
            }
        }
    }
}

/// A caller and its peer.
struct Pair {
    calls: Calls,
    peer: Arc<Peer>,
    url: String,
    transport: Arc<dyn Transport>,
    listening: Option<Listening>,
}

impl Pair {
    async fn over(transport: Arc<dyn Transport>) -> Self {
        let peer = Peer::new("one");
        let listening = transport.listen("127.0.0.1:0".parse().unwrap(), peer.clone()).await.unwrap();
        let url = format!("http://{}", listening.addr);
        let calls = Calls::new(transport.clone(), Scope::new(None));
        Self { calls, peer, url, transport, listening: Some(listening) }
    }

    async fn in_memory() -> Self {
        Self::over(MemoryNetwork::new().transport("127.0.0.1:9")).await
    }

    async fn both() -> [Self; 2] {
        [Self::in_memory().await, Self::over(Arc::new(HttpTransport::new().unwrap())).await]
    }

    async fn call_to(
        &self,
        to: u64,
        kind: RpcKind,
        body: &[u8],
        timeout: Duration,
    ) -> Result<String, TransportError> {
        let envelope = Envelope { from: 1, to: Some(to), cluster_id: None };
        let sent = self.calls.call(to, &self.url, kind, envelope, Bytes::copy_from_slice(body), timeout);
        sent.await.map(|response| String::from_utf8_lossy(&response).into_owned())
    }

    async fn call(&self, body: &str, timeout: Duration) -> Result<String, TransportError> {
        self.call_to(2, RpcKind::App, body.as_bytes(), timeout).await
    }

    fn opened(&self) -> usize {
        self.peer.opened.load(Ordering::SeqCst)
    }
}

fn is_unreachable(result: &Result<String, TransportError>) -> bool {
    matches!(result, Err(TransportError::Unreachable { .. }))
}

fn is_no_response(result: &Result<String, TransportError>) -> bool {
    matches!(result, Err(TransportError::NoAnswer { .. }))
}

#[tokio::test]
async fn calls_share_one_stream_and_complete_in_any_order() {
    for pair in Pair::both().await {
        let waiting = pair.call("wait", TIMEOUT);
        let others = async {
            pair.peer.wait_for_calls(1).await;
            for body in ["a", "", "c"] {
                assert_eq!(pair.call(body, TIMEOUT).await.unwrap(), format!("one app {body}"));
            }
            pair.peer.released.send_replace(true);
        };
        let (waited, ()) = tokio::join!(waiting, others);
        assert_eq!(waited.unwrap(), "one app wait");
        assert_eq!(pair.opened(), 1);
    }
}

#[tokio::test]
async fn refused_call_does_not_affect_others() {
    for pair in Pair::both().await {
        let refused = pair.call("refuse", TIMEOUT).await;
        assert!(
            matches!(&refused, Err(TransportError::Refused { refusal: Refusal::Unable(why), .. }) if why == "not now"),
            "{refused:?}"
        );
        assert_eq!(pair.call("a", TIMEOUT).await.unwrap(), "one app a");
        assert_eq!(pair.opened(), 1);
    }
}

#[tokio::test]
async fn broken_stream_leaves_written_calls_unknown() {
    for mut pair in Pair::both().await {
        let listening = pair.listening.take();
        let cut = async {
            pair.peer.wait_for_calls(1).await;
            drop(listening);
        };
        let (waited, ()) = tokio::join!(pair.call("wait", TIMEOUT), cut);
        assert!(is_no_response(&waited), "{waited:?}");
        // The listener is gone.
        let after = pair.call("a", TIMEOUT).await;
        assert!(is_unreachable(&after), "{after:?}");
    }
}

#[tokio::test]
async fn refused_stream_fails_its_calls_with_the_reason() {
    for pair in Pair::both().await {
        let refused = pair.call_to(13, RpcKind::App, b"a", TIMEOUT).await;
        assert!(
            matches!(refused, Err(TransportError::Refused { refusal: Refusal::WrongNode, .. })),
            "{refused:?}"
        );
        assert_eq!(*pair.peer.begun.borrow(), 0);
    }
}

#[tokio::test]
async fn unwritten_call_is_unreachable_and_never_delivered() {
    for pair in Pair::both().await {
        pair.peer.behavior.send_replace(Behavior::NeverAccepts);
        let late = pair.call("a", Duration::from_millis(100)).await;
        assert!(is_unreachable(&late), "{late:?}");
        pair.peer.behavior.send_replace(Behavior::Serves);
        assert_eq!(pair.call("b", TIMEOUT).await.unwrap(), "one app b");
        assert_eq!(*pair.peer.begun.borrow(), 1);
    }
}

#[tokio::test]
async fn refusal_of_the_stream_reaches_the_caller() {
    for pair in Pair::both().await {
        let refused = pair.call_to(13, RpcKind::App, b"a", TIMEOUT).await;
        assert!(
            matches!(refused, Err(TransportError::Refused { refusal: Refusal::WrongNode, .. })),
            "{refused:?}"
        );
    }
}

#[tokio::test]
async fn timed_out_call_does_not_affect_others() {
    for pair in Pair::both().await {
        assert_eq!(pair.call("open", TIMEOUT).await.unwrap(), "one app open");
        let late = pair.call("wait", Duration::from_millis(500)).await;
        assert!(is_no_response(&late), "{late:?}");
        pair.peer.released.send_replace(true);
        for body in ["a", "b"] {
            assert_eq!(pair.call(body, TIMEOUT).await.unwrap(), format!("one app {body}"));
        }
        assert_eq!(pair.opened(), 1);
    }
}

/// If each late heartbeat reopened the stream, none would ever be answered on a busy machine.
#[tokio::test]
async fn timed_out_urgent_call_keeps_stream_open() {
    for pair in Pair::both().await {
        assert_eq!(pair.call_to(2, RpcKind::Append, b"open", TIMEOUT).await.unwrap(), "one append open");
        let late = pair.call_to(2, RpcKind::Append, b"wait", Duration::from_millis(50)).await;
        assert!(is_no_response(&late), "{late:?}");
        pair.peer.released.send_replace(true);
        let response = pair.call_to(2, RpcKind::Append, b"b", TIMEOUT).await.unwrap();
        assert_eq!(response, "one append b");
        assert_eq!(pair.opened(), 1);
    }
}

async fn assert_urgent_stream_is_reopened(behavior: Behavior) {
    for pair in Pair::both().await {
        pair.peer.behavior.send_replace(behavior);
        while pair.opened() == 0 {
            let late = pair.call_to(2, RpcKind::Append, b"a", Duration::from_millis(200)).await;
            assert!(late.is_err(), "{late:?}");
        }
        pair.peer.behavior.send_replace(Behavior::Serves);
        let begun = Instant::now();
        let response = loop {
            match pair.call_to(2, RpcKind::Append, b"b", Duration::from_millis(100)).await {
                Ok(response) => break response,
                Err(error) => assert!(begun.elapsed() < Duration::from_secs(30), "{error:?}"),
            }
        };
        assert_eq!(response, "one append b");
        assert_eq!(pair.opened(), 2);
    }
}

#[tokio::test]
async fn silent_urgent_stream_is_reopened_despite_short_timeouts() {
    assert_urgent_stream_is_reopened(Behavior::Silent).await;
}

/// Queued calls must count as outstanding. Otherwise heartbeats and read-index requests would wait forever to be written.
#[tokio::test]
async fn unread_stream_is_reopened() {
    assert_urgent_stream_is_reopened(Behavior::NeverReads).await;
}

#[tokio::test(start_paused = true)]
async fn silent_peer_times_out_but_slow_peer_does_not() {
    let pair = Pair::in_memory().await;
    pair.peer.behavior.send_replace(Behavior::Silent);
    let begun = Instant::now();
    let given_up = pair.call("a", Duration::from_secs(60)).await;
    assert!(is_no_response(&given_up) && begun.elapsed() < Duration::from_secs(10), "{given_up:?}");
    pair.peer.behavior.send_replace(Behavior::Serves);
    let released = async {
        tokio::time::sleep(Duration::from_secs(30)).await;
        pair.peer.released.send_replace(true);
    };
    let (waited, ()) = tokio::join!(pair.call("wait", Duration::from_secs(60)), released);
    assert_eq!(waited.unwrap(), "one app wait");
}

#[tokio::test]
async fn calls_follow_address_change() {
    for mut pair in Pair::both().await {
        let other = Peer::new("other");
        let addr = "127.0.0.1:0".parse().unwrap();
        let listening = pair.transport.listen(addr, other.clone()).await.unwrap();
        let old = pair.url.clone();
        let envelope = Envelope { from: 1, to: Some(2), cluster_id: None };
        let moved = pair.calls.call(2, &old, RpcKind::App, envelope, Bytes::from_static(b"wait"), TIMEOUT);
        let mut moved = Box::pin(moved);
        assert!(futures::poll!(&mut moved).is_pending());
        let peer = pair.peer.clone();
        let (waited, response) = {
            let begun = peer.wait_for_calls(1);
            tokio::select! {
                () = begun => {}
                early = &mut moved => panic!("{early:?}"),
            }
            let envelope = Envelope { from: 1, to: Some(2), cluster_id: None };
            let url = format!("http://{}", listening.addr);
            let there = pair.calls.call(2, &url, RpcKind::App, envelope, Bytes::from_static(b"a"), TIMEOUT);
            let there = async {
                let response = there.await;
                peer.released.send_replace(true);
                response
            };
            tokio::join!(moved, there)
        };
        // The call sent to the old address is still answered there.
        assert_eq!(waited.unwrap(), "one app wait");
        assert_eq!(response.unwrap(), "other app a");
        drop(pair.listening.take());
    }
}

#[tokio::test]
async fn large_request_is_sent_separately() {
    for pair in Pair::both().await {
        let body = vec![b'x'; REQUEST_LIMIT_BYTES + 1];
        let response = pair.call_to(2, RpcKind::App, &body, TIMEOUT).await.unwrap();
        assert_eq!(response, format!("one rpc app of {}", body.len()));
        assert_eq!(pair.opened(), 0);
    }
}

#[tokio::test]
async fn large_response_arrives_intact_without_blocking_small_ones() {
    for pair in Pair::both().await {
        let envelope = Envelope { from: 1, to: Some(2), cluster_id: None };
        let sent =
            pair.calls.call(2, &pair.url, RpcKind::App, envelope, Bytes::from_static(b"large"), TIMEOUT);
        let (response, small) = tokio::join!(sent, pair.call("a", TIMEOUT));
        assert_eq!(response.unwrap(), large());
        assert_eq!(small.unwrap(), "one app a");
    }
    let peer = Peer::new("one");
    let request = |number, body: &[u8]| Ok(message::encode_request(RpcKind::App, number, body).unwrap());
    let requests = futures::stream::iter([request(1, b"large"), request(2, b"a")]);
    let responses = peer.serve(Lane::App, requests.chain(futures::stream::pending()).boxed());
    peer.wait_for_calls(2).await;
    let responses = responses.map(|response| message::decode_response(response.unwrap()).unwrap());
    let last: Vec<_> =
        responses.filter(|a| std::future::ready(matches!(a, Response::Last { .. }))).take(2).collect().await;
    assert!(
        matches!(last[..], [Response::Last { number: 2, .. }, Response::Last { number: 1, .. }]),
        "{last:?}"
    );
}

#[tokio::test]
async fn calls_over_limit_wait_and_time_out_as_unreachable() {
    let pair = Pair::in_memory().await;
    let waiting = futures::future::join_all((0..MAX_CALLS_IN_FLIGHT).map(|_| pair.call("wait", TIMEOUT)));
    let beyond = async {
        pair.peer.wait_for_calls(MAX_CALLS_IN_FLIGHT).await;
        let beyond = pair.call("a", Duration::from_millis(50)).await;
        pair.peer.released.send_replace(true);
        beyond
    };
    let (waited, beyond) = tokio::join!(waiting, beyond);
    assert!(is_unreachable(&beyond), "{beyond:?}");
    assert!(waited.iter().all(|response| response.as_deref().ok() == Some("one app wait")));
    assert_eq!(pair.call("a", TIMEOUT).await.unwrap(), "one app a");
    assert_eq!(*pair.peer.begun.borrow(), MAX_CALLS_IN_FLIGHT + 1);
}

#[tokio::test]
async fn server_limits_calls_in_flight() {
    let peer = Peer::new("one");
    let request = |number| message::encode_request(RpcKind::App, number, b"wait").unwrap();
    let sent = Arc::new(AtomicUsize::new(0));
    let counted = sent.clone();
    let requests = futures::stream::iter(1_u64..).map(move |number| {
        counted.fetch_add(1, Ordering::SeqCst);
        Ok(request(number))
    });
    let responses = peer.serve(Lane::App, requests.boxed());
    peer.wait_for_calls(MAX_CALLS_IN_FLIGHT).await;
    // One more request is read, and waits for a permit.
    while sent.load(Ordering::SeqCst) <= MAX_CALLS_IN_FLIGHT {
        tokio::task::yield_now().await;
    }
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert_eq!(
        (sent.load(Ordering::SeqCst), *peer.begun.borrow()),
        (MAX_CALLS_IN_FLIGHT + 1, MAX_CALLS_IN_FLIGHT)
    );
    drop(responses);
}

#[tokio::test]
async fn unknown_kind_is_refused_without_closing_stream() {
    let peer = Peer::new("one");
    let newer = Bytes::from_static(&[9, 1, 0, 0, 0, 0, 0, 0, 0]);
    let other_lane = message::encode_request(RpcKind::Append, 2, b"").unwrap();
    let known = message::encode_request(RpcKind::App, 3, b"a").unwrap();
    let requests =
        futures::stream::iter([newer, other_lane, known].map(Ok)).chain(futures::stream::pending());
    let responses = peer.serve(Lane::App, requests.boxed()).take(3);
    let responses: Vec<_> =
        responses.map(|response| message::decode_response(response.unwrap()).unwrap()).collect().await;
    let refused =
        |number| Response::Refused { number, refusal: Refusal::Malformed("unknown message kind".to_owned()) };
    let result = Response::Last { number: 3, part: Bytes::from_static(b"one app a") };
    assert_eq!(responses, [refused(1), refused(2), result]);
}
