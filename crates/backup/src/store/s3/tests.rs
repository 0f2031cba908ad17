//! The settings are tested as pure functions, and requests against scripted servers on loopback. tests/s3 has a real server.

mod locked_down;

use std::io::ErrorKind;
use std::sync::Arc;

use object_store::aws::AmazonS3ConfigKey as Key;
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use ruvector_cluster_security::unstable::PROVIDER;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_rustls::TlsAcceptor;

use super::stall::StallGuard;
use super::*;
use crate::store::StoreOptions;

const KEYS: [(&str, &str); 3] = [
    ("AWS_ACCESS_KEY_ID", "MADEUP-id\n"),
    ("AWS_SECRET_ACCESS_KEY", " MADEUP-secret\r\n"),
    ("AWS_SESSION_TOKEN", "MADEUP-token\n"),
];

/// The first value of a variable counts.
fn read(bucket: &str, options: &StoreOptions, variables: &[(&str, &str)]) -> Result<Settings, BoxError> {
    let variable = |name: &str| variables.iter().find(|pair| pair.0 == name).map(|pair| pair.1.to_owned());
    Settings::read(bucket, options, &variable)
}

fn with_keys(variables: &[(&str, &str)]) -> Result<Settings, BoxError> {
    read("b", &StoreOptions::default(), &[variables, &KEYS].concat())
}

fn bucket_at(url: &str, variables: &[(&str, &str)]) -> Bucket {
    let variables = [variables, &[("AWS_ENDPOINT_URL", url), ("AWS_MAX_ATTEMPTS", "1")]].concat();
    Bucket::open(with_keys(&variables).unwrap(), "my files").unwrap()
}

#[track_caller]
fn assert_fails<T>(result: Result<T, BoxError>, words: &str) {
    let Err(error) = result else { panic!("expected: {words}") };
    let text = format!("{error} {error:?}");
    assert!(text.contains(words) && !text.contains("MADEUP"), "{text}");
}

fn response(status: u16, body: &str) -> String {
    format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\netag: \"1\"\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
}

fn refusal(status: u16, code: &str) -> String {
    let echo =
        "<Message>Bad key 'MADEUP-id' or MADEUP-token.</Message><AWSAccessKeyId>MADEUP-id</AWSAccessKeyId>";
    response(status, &format!("<Error><Code>{code}</Code>{echo}</Error>"))
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    (listener, url)
}

/// Responds to a request, and returns its head.
async fn respond(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), response: &str) -> String {
    let mut request = String::new();
    while !request.ends_with("\r\n\r\n") {
        request.push(stream.read_u8().await.unwrap().into());
    }
    let length = request.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    stream.read_exact(&mut body).await.unwrap();
    stream.write_all(response.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    request
}

/// Sends each response on a connection of its own. Returns the server's URL, and the requests.
async fn serve(responses: Vec<String>) -> (String, JoinHandle<Vec<String>>) {
    let (listener, url) = listen().await;
    let serving = async move {
        let mut requests = Vec::new();
        for response in responses {
            requests.push(respond(&mut listener.accept().await.unwrap().0, &response).await);
        }
        requests
    };
    (url, tokio::spawn(serving))
}

#[test]
fn instance_credentials_need_the_option_and_yield_to_keys() {
    let (role, allowed) = ([("AWS_ROLE_ARN", "role")], StoreOptions { instance_credentials: true });
    assert_fails(read("b", &StoreOptions::default(), &role), "no keys for S3");
    assert_eq!(read("b", &allowed, &role).unwrap().credentials, [(Key::RoleArn, "role".to_owned())]);
    let secret = (Key::SecretAccessKey, "MADEUP-secret".to_owned());
    assert!(read("b", &allowed, &KEYS).unwrap().credentials.contains(&secret));
    assert_fails(read("b", &allowed, &KEYS[..1]), "AWS_SECRET_ACCESS_KEY is not");
}

#[test]
fn specific_variables_take_precedence() {
    let mut variables = Vec::new();
    for (name, value, url) in [
        ("AWS_CA_BUNDLE", "", "https://b.s3.us-east-1.amazonaws.com"),
        ("AWS_DEFAULT_REGION", "cn-north-1", "https://b.s3.cn-north-1.amazonaws.com.cn"),
        ("AWS_REGION", "eu-west-1\n", "https://b.s3.eu-west-1.amazonaws.com"),
        ("AWS_ENDPOINT_URL", "http://[::1]:9000/", "http://[::1]:9000/b"),
        ("AWS_ENDPOINT_URL_S3", "HTTPS://s3.test:443/api", "https://s3.test/api/b"),
    ] {
        variables.push((name, value));
        assert_eq!(with_keys(&variables).unwrap().bucket_url, url);
    }
    let dotted = read("a.b", &StoreOptions::default(), &KEYS).unwrap();
    assert_eq!(dotted.bucket_url, "https://s3.us-east-1.amazonaws.com/a.b");
}

#[test]
fn bad_variable_is_named_without_its_value() {
    for (name, value) in [
        ("AWS_ACCESS_KEY_ID", ""),
        ("AWS_ACCESS_KEY_ID", "MADEUP\nid"),
        ("AWS_SESSION_TOKEN", "MADEUP\u{a0}token"),
        ("AWS_REGION", "MADEUP/x"),
        ("AWS_ENDPOINT_URL", "localhost:9000"),
        ("AWS_ENDPOINT_URL_S3", "https://id:MADEUP@s3.test"),
        ("AWS_MAX_ATTEMPTS", "0"),
        ("AWS_SERVER_SIDE_ENCRYPTION", "MADEUP"),
        ("AWS_SSE_CUSTOMER_KEY_BASE64", "MADEUP key"),
        ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "MADEUP"),
    ] {
        assert_fails(with_keys(&[(name, value)]), name);
    }
}

#[test]
fn proxy_is_skipped_for_exceptions_and_link_local_addresses() {
    let is_proxied = |exceptions: &str, url: &str| {
        let settings = with_keys(&[("all_proxy", "proxy.test:3128"), ("NO_PROXY", exceptions)]).unwrap();
        settings.proxies.intercept(&url.parse().unwrap()).is_some()
    };
    assert!(is_proxied("", "https://s3.test"));
    assert!(!is_proxied("a, .test", "https://s3.test"));
    assert!(!is_proxied("*", "http://127.0.0.1"));
    assert!(!is_proxied("", "http://169.254.0.1"));
}

#[tokio::test]
async fn refusal_names_its_cause_without_keys_and_is_not_retried() {
    let cases = [
        (refusal(403, "InvalidAccessKeyId"), "does not know the access key"),
        (refusal(403, "SignatureDoesNotMatch"), "the secret key is wrong"),
        (refusal(400, "ExpiredToken"), "AWS_SESSION_TOKEN"),
        (refusal(403, "RequestTimeTooSkewed"), "clock differs"),
        (refusal(403, "AccessDenied"), "s3:GetObject"),
        (refusal(404, "NoSuchBucket"), "the bucket does not exist"),
        (refusal(507, "XMinioStorageFull"), "no space left"),
        (refusal(400, "Novel"), "Bad key [hidden] or [hidden] (127.0.0.1:"),
        (response(400, "<Error><Region>eu-west-1</Region></Error>"), "AWS_REGION=eu-west-1"),
        (response(301, "").replace("etag: \"1\"", "x-amz-bucket-region: us-west-2"), "AWS_REGION=us-west-2"),
        (response(200, "").replace("length: 0", "length: 9000000000"), "too many for a file"),
        (response(404, "<html>MADEUP-id</html>"), "not from an S3 API"),
    ];
    let (url, _server) = serve(cases.iter().flat_map(|case| vec![case.0.clone(); 4]).collect()).await;
    let bucket = bucket_at(&url, &[("AWS_MAX_ATTEMPTS", "2")]);
    for (_, words) in cases {
        assert_fails(bucket.get("a", None).await, words);
        assert_fails(bucket.put("a", Bytes::new()).await, words);
        assert_fails(bucket.list("").await, words);
        assert_fails(bucket.delete(&["a".to_owned()]).await, words);
    }
}

#[tokio::test]
async fn missing_key_and_range_past_the_end_are_no_errors() {
    let missing = refusal(404, "NoSuchKey");
    let (url, _server) = serve(vec![missing.clone(), missing, refusal(416, "InvalidRange")]).await;
    let bucket = bucket_at(&url, &[]);
    assert_eq!(bucket.get("a", None).await.unwrap(), None);
    bucket.delete(&["a".to_owned()]).await.unwrap();
    assert_eq!(bucket.get("a", Some(5..9)).await.unwrap(), Some(Bytes::new()));
}

#[tokio::test]
async fn create_recognizes_its_own_object_and_works_without_conditional_writes() {
    for (status, stored, is_created) in [(412, "other", false), (412, "", true), (501, "", true)] {
        let responses = vec![refusal(404, "NoSuchKey"), response(status, ""), response(200, stored)];
        let (url, requests) = serve(responses).await;
        assert_eq!(bucket_at(&url, &[]).create("a", Bytes::new()).await.unwrap(), is_created);
        assert!(requests.await.unwrap()[1].contains("if-none-match: *"));
    }
}

#[tokio::test]
async fn listing_omits_the_marker_of_the_directory() {
    let [marker, file] = ["", "a"].map(|name| {
        format!("<Contents><Key>my files/{name}</Key><Size>0</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>")
    });
    let body = format!(
        "<ListBucketResult>{marker}{file}<CommonPrefixes><Prefix>my files/d/</Prefix></CommonPrefixes></ListBucketResult>"
    );
    let (url, _server) = serve(vec![response(200, &body)]).await;
    let expected = Listing { files: vec!["a".to_owned()], directories: vec!["d".to_owned()] };
    assert_eq!(bucket_at(&url, &[]).list("").await.unwrap(), expected);
}

#[tokio::test]
async fn truncated_response_and_server_error_are_retried() {
    let whole = response(200, "rows");
    let truncated = whole.replace("rows", "ro");
    let (url, _server) = serve(vec![truncated.clone(), truncated, refusal(503, "SlowDown"), whole]).await;
    assert_fails(bucket_at(&url, &[]).get("a", None).await, "lost the connection to 127.0.0.1:");
    assert_eq!(bucket_at(&url, &[("AWS_MAX_ATTEMPTS", "3")]).get("a", None).await.unwrap().unwrap(), "rows");
}

#[tokio::test]
async fn request_to_a_hung_server_ends() {
    let (_listener, url) = listen().await;
    for url in [url.replace("http", "https"), url] {
        let settings = with_keys(&[("AWS_ENDPOINT_URL", &url)]).unwrap();
        let settings = Settings { retries: 0, stall_timeout: Duration::from_millis(100), ..settings };
        let bucket = Bucket::open(settings, "").unwrap();
        assert_fails(bucket.get("a", None).await, " to 127.0.0.1:");
        assert_fails(bucket.put("a", vec![0; 1 << 20].into()).await, " to 127.0.0.1:");
    }
}

#[tokio::test(start_paused = true)]
async fn slow_upload_keeps_the_wait_for_its_response_alive() {
    let (near, mut far) = duplex(1);
    let (mut reader, mut writer) = tokio::io::split(StallGuard::new(near, Duration::from_secs(30)));
    let slow_server = async {
        for _ in 0..10 {
            sleep(Duration::from_secs(20)).await;
            far.read_u8().await.unwrap();
        }
    };
    let start = Instant::now();
    let (received, sent, ()) = tokio::join!(reader.read_u8(), writer.write_all(&[0; 11]), slow_server);
    sent.unwrap();
    assert_eq!((received.unwrap_err().kind(), start.elapsed().as_secs()), (ErrorKind::TimedOut, 230));
}

#[tokio::test]
async fn plain_request_goes_to_the_proxy_with_its_whole_url() {
    let (_listener, url) = listen().await;
    let (proxy, requests) = serve(vec![response(200, "rows")]).await;
    bucket_at(&url, &[("HTTP_PROXY", &proxy.replace("//", "//u:p@"))]).get("a", None).await.unwrap();
    let request = requests.await.unwrap().remove(0);
    assert!(request.starts_with(&format!("GET {url}/b/my%20files/a ")), "{request}");
    assert!(request.contains("Basic dTpw") && request.contains("token: MADEUP-token\r\n"), "{request}");
}

#[tokio::test]
async fn https_is_tunneled_through_the_proxy_and_verified() {
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let bundle = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&bundle, issued.cert.pem()).unwrap();
    let key = PrivateKeyDer::Pkcs8(issued.signing_key.serialize_der().into());
    let config = ServerConfig::builder_with_provider(PROVIDER.clone())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![issued.cert.der().clone()], key);
    let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
    // One listener acts as the proxy, and then as the server behind it.
    let (listener, url) = listen().await;
    let server = tokio::spawn(async move {
        loop {
            let (mut tcp, _) = listener.accept().await.unwrap();
            let outer = respond(&mut tcp, "HTTP/1.1 200 OK\r\n\r\n").await;
            if let Ok(mut tls) = acceptor.accept(tcp).await {
                return (outer, respond(&mut tls, &response(200, "rows")).await);
            }
        }
    });
    let (proxy, url) = (url.replace("//", "//u:MADEUP@"), url.replace("http", "https"));
    let variables = [("HTTPS_PROXY", proxy.as_str()), ("AWS_CA_BUNDLE", bundle.path().to_str().unwrap())];
    assert_fails(bucket_at(&url, &variables[..1]).get("a", None).await, "its certificate is not trusted");
    assert_eq!(bucket_at(&url, &variables).get("a", None).await.unwrap().unwrap(), "rows");
    let (outer, inner) = server.await.unwrap();
    assert!(outer.starts_with("CONNECT 127.0.0.1:") && outer.contains("Basic "), "{outer}");
    assert!(inner.starts_with("GET /b/") && !inner.contains("Basic "), "{inner}");
}
