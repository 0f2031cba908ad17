//! Tests that cancelling HTTP/2 requests affects no other. The other end writes raw frames.

use ruvector_cluster_security::{PeerClient, ReceiveWindow};

use super::*;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
/// The flags END_STREAM and END_HEADERS.
const COMPLETE: u8 = 5;
const REFUSED_STREAM: [u8; 4] = [0, 0, 0, 7];
const CANCEL: [u8; 4] = [0, 0, 0, 8];
/// Entries of HPACK's static table.
const GET_ROOT: [u8; 3] = [0x82, 0x86, 0x84];
const STATUS_200: [u8; 1] = [0x88];

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&[0, 0, payload.len() as u8, kind, flags][..], &stream.to_be_bytes(), payload].concat()
}

/// Returns the stream of the next frame of this kind.
async fn next(connection: &mut TcpStream, kind: u8) -> u32 {
    loop {
        let [a, b, c, found] = connection.read_u32().await.unwrap().to_be_bytes();
        let (_flags, stream) = (connection.read_u8().await.unwrap(), connection.read_u32().await.unwrap());
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        connection.read_exact(&mut payload).await.unwrap();
        assert_ne!(found, GOAWAY, "{}", String::from_utf8_lossy(&payload));
        if found == kind {
            return stream;
        }
    }
}

async fn accept_http2(listener: &TcpListener) -> TcpStream {
    let (mut connection, _) = listener.accept().await.unwrap();
    connection.read_exact(&mut [0; PREFACE.len()]).await.unwrap();
    connection.write_all(&frame(SETTINGS, 0, 0, &[])).await.unwrap();
    connection
}

/// Returns a listener, and a function that sends it a request and returns the status.
async fn listener_and_client() -> (TcpListener, impl Fn() -> tokio::task::JoinHandle<u16>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let client = PeerClient::new(None, TIMEOUT, ReceiveWindow::Fixed).unwrap();
    (listener, move || {
        let (client, request) = (client.clone(), client.get(url.clone()));
        tokio::spawn(async move { client.send(None, request).await.unwrap().status().as_u16() })
    })
}

#[tokio::test]
async fn backlog_of_cancelled_requests_keeps_the_connection_open() {
    let mut connection = connect(served().await.addr).await;
    let mut backlog = [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat();
    let last = 4 * paced::MAX_CANCELLED as u32 + 1;
    for stream in (1..last).step_by(2) {
        backlog.extend(frame(HEADERS, COMPLETE, stream, &GET_ROOT));
        backlog.extend(frame(RST_STREAM, 0, stream, &CANCEL));
    }
    backlog.extend(frame(HEADERS, COMPLETE, last, &GET_ROOT));
    connection.write_all(&backlog).await.unwrap();
    let response = async { while next(&mut connection, HEADERS).await != last {} };
    tokio::time::timeout(TIMEOUT, response).await.unwrap();
}

#[tokio::test]
async fn late_responses_to_cancelled_requests_keep_the_connection_open() {
    let (listener, request) = listener_and_client().await;
    let mut pending = request();
    let (mut connection, mut responses) = (accept_http2(&listener).await, Vec::new());
    // h2 remembers 50 cancelled streams, and by default tolerates 1,024 frames for others.
    for _ in 0..1_200 {
        responses.extend(frame(HEADERS, COMPLETE, next(&mut connection, HEADERS).await, &STATUS_200));
        pending.abort();
        next(&mut connection, RST_STREAM).await;
        pending = request();
    }
    responses.extend(frame(HEADERS, COMPLETE, next(&mut connection, HEADERS).await, &STATUS_200));
    connection.write_all(&responses).await.unwrap();
    assert_eq!(pending.await.unwrap(), 200);
}

#[tokio::test]
async fn unprocessed_request_is_sent_again() {
    let (listener, request) = listener_and_client().await;
    let _server = tokio::spawn(async move {
        let mut first = accept_http2(&listener).await;
        let refusal = frame(RST_STREAM, 0, next(&mut first, HEADERS).await, &REFUSED_STREAM);
        first.write_all(&refusal).await.unwrap();
        next(&mut first, HEADERS).await;
        first.write_all(&frame(GOAWAY, 0, 0, &[0; 8])).await.unwrap();
        let mut second = accept_http2(&listener).await;
        let response = frame(HEADERS, COMPLETE, next(&mut second, HEADERS).await, &STATUS_200);
        second.write_all(&response).await.unwrap();
        second
    });
    assert_eq!(request().await.unwrap(), 200);
}
