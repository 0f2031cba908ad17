use reqwest::Client;

use super::*;

struct Echo;

#[async_trait]
impl PeerHandler for Echo {
    async fn rpc(&self, kind: RpcKind, envelope: Envelope, body: Bytes) -> Result<Bytes, Refusal> {
        if envelope.to == Some(13) {
            return Err(Refusal::WrongNode);
        }
        if kind == RpcKind::Vote {
            std::future::pending::<()>().await;
        }
        let head = format!("{} {} {:?} ", kind.name(), envelope.from, envelope.cluster_id);
        Ok([head.as_bytes(), &body].concat().into())
    }

    async fn duplex(&self, _: RpcKind, _: Envelope, messages: Messages) -> Result<Messages, Refusal> {
        Ok(messages.map_ok(|message| [&b"<"[..], &message, b">"].concat().into()).boxed())
    }
}

async fn served() -> (HttpTransport, Listening, String) {
    let transport = HttpTransport::new().unwrap();
    let listening = transport.listen("127.0.0.1:0".parse().unwrap(), Arc::new(Echo)).await.unwrap();
    let url = format!("http://{}", listening.addr);
    (transport, listening, url)
}

fn from(from: u64) -> Envelope {
    Envelope { from, to: None, cluster_id: Some("c1".to_owned()) }
}

const TIMEOUT: Duration = Duration::from_secs(5);

#[tokio::test]
async fn envelope_and_refusal_reason_are_transmitted() {
    let (transport, _listening, url) = served().await;
    let response =
        transport.rpc(&url, RpcKind::App, from(5), Bytes::from_static(b"hi"), TIMEOUT).await.unwrap();
    assert_eq!(response, r#"app 5 Some("c1") hi"#);
    let wrong = Envelope { to: Some(13), ..from(5) };
    let refused = transport.rpc(&url, RpcKind::App, wrong, Bytes::new(), TIMEOUT).await.unwrap_err();
    assert!(matches!(refused, TransportError::Refused { refusal: Refusal::WrongNode, .. }), "{refused:?}");
}

#[tokio::test]
async fn open_stream_responds_to_each_message() {
    let (transport, _listening, url) = served().await;
    let (send, receive) = tokio::sync::mpsc::channel(1);
    let messages = tokio_stream::wrappers::ReceiverStream::new(receive).boxed();
    let mut responses =
        transport.duplex(&url, RpcKind::AppendStream, from(5), messages, TIMEOUT).await.unwrap();
    for text in ["a", "", "ccc"] {
        send.send(Bytes::from(text)).await.unwrap();
        assert_eq!(responses.next().await.unwrap().unwrap(), format!("<{text}>"));
    }
    drop(send);
    assert!(responses.next().await.is_none());
}

#[tokio::test]
async fn missing_listener_differs_from_timeout() {
    let (transport, listening, url) = served().await;
    let late = transport
        .rpc(&url, RpcKind::Vote, from(5), Bytes::new(), Duration::from_millis(50))
        .await
        .unwrap_err();
    assert!(matches!(late, TransportError::NoAnswer { .. }), "{late:?}");
    drop(listening);
    let fresh = HttpTransport::new().unwrap();
    loop {
        match fresh.rpc(&url, RpcKind::App, from(5), Bytes::new(), TIMEOUT).await {
            Err(TransportError::Unreachable { .. }) => break,
            _ => tokio::task::yield_now().await,
        }
    }
}

#[tokio::test]
async fn closing_listener_aborts_requests_in_flight() {
    let (transport, listening, url) = served().await;
    let (_send, receive) = tokio::sync::mpsc::channel(1);
    let messages = tokio_stream::wrappers::ReceiverStream::new(receive).boxed();
    let mut responses =
        transport.duplex(&url, RpcKind::AppendStream, from(5), messages, TIMEOUT).await.unwrap();
    let vote = transport.rpc(&url, RpcKind::Vote, from(5), Bytes::new(), TIMEOUT);
    let ended = async {
        tokio::task::yield_now().await;
        drop(listening);
        while let Some(Ok(_)) = responses.next().await {}
    };
    let (vote, ()) = tokio::join!(vote, ended);
    vote.unwrap_err();
}

#[tokio::test]
async fn request_aborted_by_closing_listener_is_not_reported_as_refused() {
    let (transport, listening, url) = served().await;
    // Open the connection first, so that the message is delivered before the listener closes.
    transport.rpc(&url, RpcKind::Hello, from(5), Bytes::new(), TIMEOUT).await.unwrap();
    let begun = transport.rpc(&url, RpcKind::Vote, from(5), Bytes::new(), TIMEOUT);
    let closed = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        drop(listening);
    };
    let (begun, ()) = tokio::join!(begun, closed);
    assert!(matches!(begun, Err(TransportError::NoAnswer { .. })), "{begun:?}");
}

#[tokio::test]
async fn another_wire_version_is_refused() {
    let (_transport, _listening, url) = served().await;
    let client = Client::builder().http2_prior_knowledge().no_proxy().build().unwrap();
    let request = client.post(format!("{url}/peer/v1/app")).header(HEADER_WIRE, 99).header(HEADER_FROM, 1);
    let refused = accepted(&url, request.send().await.unwrap()).await.unwrap_err();
    let TransportError::Refused { refusal: Refusal::WrongVersion(why), .. } = refused else {
        panic!("{refused:?}")
    };
    assert!(why.contains("wire version 1") && why.contains("99"), "{why}");
}

#[tokio::test]
async fn unknown_kind_is_refused_as_malformed() {
    let (_transport, _listening, url) = served().await;
    let client = Client::builder().http2_prior_knowledge().no_proxy().build().unwrap();
    let request = client.post(format!("{url}/peer/v1/of-a-newer-build"));
    let request = request.header(HEADER_WIRE, WIRE_VERSION).header(HEADER_FROM, 1);
    let refused = accepted(&url, request.send().await.unwrap()).await.unwrap_err();
    assert!(matches!(refused, TransportError::Refused { refusal: Refusal::Malformed(_), .. }), "{refused:?}");
}

/// A page whose host name resolves to this address can set all of the protocol's headers.
#[tokio::test]
async fn browser_requests_are_refused() {
    let (_transport, _listening, url) = served().await;
    let client = Client::builder().http2_prior_knowledge().no_proxy().build().unwrap();
    for (name, value) in [("origin", "http://127.0.0.1"), ("sec-fetch-site", "same-origin")] {
        let request = client.post(format!("{url}/peer/v1/app")).header(name, value);
        let request = request.header(HEADER_WIRE, WIRE_VERSION).header(HEADER_FROM, 1);
        let refused = accepted(&url, request.send().await.unwrap()).await.unwrap_err();
        assert!(refused.to_string().contains("not browsers"), "{refused}");
    }
}

/// The runtime that first uses a connection drives it. Here that runtime is stalled, like the client runtime under full load.
/// Heartbeats must not use a connection that a client's request has opened.
#[tokio::test]
async fn heartbeats_share_no_connection_with_client_requests() {
    let (transport, _listening, url) = served().await;
    let transport = Arc::new(transport);
    let clients = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (caller, addr) = (transport.clone(), url.clone());
    let clients = tokio::task::spawn_blocking(move || {
        clients.block_on(async {
            for kind in [RpcKind::Hello, RpcKind::Promise, RpcKind::Release, RpcKind::Join] {
                caller.rpc(&addr, kind, from(5), Bytes::new(), TIMEOUT).await.unwrap();
            }
            caller.hello(addr.trim_start_matches("http://"), TIMEOUT).await.unwrap_err();
        });
        clients
    });
    let clients = clients.await.unwrap();
    for kind in [RpcKind::Append, RpcKind::PreVote, RpcKind::ReadIndex, RpcKind::TransferLeader] {
        transport.rpc(&url, kind, from(5), Bytes::new(), TIMEOUT).await.unwrap();
    }
    let messages = futures::stream::iter([Bytes::from_static(b"a")]).boxed();
    let mut responses =
        transport.duplex(&url, RpcKind::UrgentStream, from(5), messages, TIMEOUT).await.unwrap();
    assert_eq!(responses.next().await.unwrap().unwrap(), "<a>");
    clients.shutdown_background();
}

/// A follower takes `Unreachable` as evidence that its leader is dead.
#[tokio::test]
async fn only_a_refused_test_connection_counts_as_unreachable() {
    struct NoNames;
    impl Resolve for NoNames {
        fn resolve(&self, _: reqwest::dns::Name) -> reqwest::dns::Resolving {
            Box::pin(async { Err("no such name".into()) })
        }
    }
    let transport = HttpTransport::resolving(Arc::new(NoNames)).unwrap();
    let timeout = Duration::from_secs(10);
    // The port is reserved, but nothing listens there.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let addr = socket.local_addr().unwrap();
    let refused = transport.test_connection(&format!("http://{addr}"), timeout).await;
    assert!(matches!(refused, Err(TransportError::Unreachable { .. })), "{refused:?}");
    let unknown = transport.test_connection(&format!("http://leader.invalid:{}", addr.port()), timeout).await;
    assert!(matches!(unknown, Err(TransportError::NoAnswer { .. })), "{unknown:?}");
}
