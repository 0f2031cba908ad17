//! Buckets with Object Lock, required encryption, private endpoints and archived objects.

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use rustls::SupportedProtocolVersion;
use rustls::version::{TLS12, TLS13};
use ruvector_cluster_security::unstable::PROVIDER_WITH_TLS12;

use super::*;
use crate::folder::scan;
use crate::store::{Backend, Store, StoreError};

fn denial(status: u16, code: &str, message: &str) -> String {
    response(status, &format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>"))
}

/// Returns the requests of a `put` and of a `create`, which both write "abc".
async fn uploads(variables: &[(&str, &str)]) -> [String; 2] {
    let (url, requests) = serve(vec![response(200, ""), refusal(404, "NoSuchKey"), response(200, "")]).await;
    let bucket = bucket_at(&url, variables);
    bucket.put("a", "abc".into()).await.unwrap();
    assert!(bucket.create("b", "abc".into()).await.unwrap());
    let mut requests = requests.await.unwrap();
    [requests.remove(0), requests.remove(1)]
}

#[track_caller]
fn assert_signed(request: &str, header: &str, value: &str) {
    let (_, signed) = request.split_once("SignedHeaders=").unwrap();
    let is_signed = signed.split_once(',').unwrap().0.split(';').any(|name| name == header);
    assert!(is_signed && request.contains(&format!("\r\n{header}: {value}\r\n")), "{header}: {request}");
}

#[tokio::test]
async fn each_upload_has_one_signed_checksum() {
    for request in uploads(&[]).await {
        assert_signed(&request, "content-md5", "kAFQmDzST7DWlj99KOF/cg==");
        assert!(!request.contains("x-amz-checksum") && !request.contains("encryption"), "{request}");
    }
    for request in uploads(&[("AWS_CHECKSUM_ALGORITHM", "sha256")]).await {
        assert_signed(&request, "x-amz-checksum-sha256", "ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0=");
        assert!(!request.contains("content-md5"), "{request}");
    }
}

#[tokio::test]
async fn each_upload_asks_for_the_chosen_encryption() {
    let kind = "AWS_SERVER_SIDE_ENCRYPTION";
    let (kms_key, own_key) = (("AWS_SSE_KMS_KEY_ID", "alias/k"), ("AWS_SSE_CUSTOMER_KEY_BASE64", "YWJj"));
    for (variables, suffix, value) in [
        (vec![(kind, "aes256\n")], "", "AES256"),
        (vec![kms_key], "", "aws:kms"),
        (vec![kms_key, (kind, "aws:kms:dsse")], "-aws-kms-key-id", "alias/k"),
        (vec![kms_key, ("AWS_SSE_BUCKET_KEY_ENABLED", "true")], "-bucket-key-enabled", "true"),
        (vec![own_key], "-customer-key", "YWJj"),
    ] {
        for request in uploads(&variables).await {
            assert_signed(&request, &format!("x-amz-server-side-encryption{suffix}"), value);
        }
    }
    assert_fails(with_keys(&[own_key, (kind, "AES256")]), "needs AWS_SERVER_SIDE_ENCRYPTION=sse-c");
}

#[tokio::test]
async fn denial_has_the_reason_of_the_server_without_secrets() {
    let reason = "arn:aws:sts::111122223333:assumed-role/backup/job may not perform: kms:GenerateDataKey without \
                  x-amz-server-side-encryption-aws-kms-key-id";
    let secrets =
        "arn:MADEUP-id MADEUP-secret x-amz-MADEUP-token x-amz-security-token:MADEUP%2Dtoken%2Dencoded";
    let (url, _server) = serve(vec![denial(403, "AccessDenied", &format!("{reason} {secrets}"))]).await;
    assert_fails(bucket_at(&url, &[]).put("a", Bytes::new()).await, reason);
}

#[tokio::test]
async fn refused_file_damages_only_its_backup() {
    let listing = |entries: &str| response(200, &format!("<ListBucketResult>{entries}</ListBucketResult>"));
    let path = "my files/20270101T000000Z-abcdef/";
    let root = listing(&format!("<CommonPrefixes><Prefix>{path}</Prefix></CommonPrefixes>"));
    let files = listing(&format!(
        "<Contents><Key>{path}run.json</Key><Size>9</Size><LastModified>2027-01-01T00:00:00Z</LastModified></Contents>"
    ));
    for (status, code, is_damage) in [
        (403, "InvalidObjectState", true),
        (403, "AccessDenied", true),
        (400, "KMS.DisabledException", true),
        (400, "KMS.ThrottlingException", false),
        (400, "ExpiredToken", false),
        (503, "SlowDown", false),
    ] {
        // The first refuses the backup's header, and the second its directory.
        for before in [vec![root.clone(), files.clone()], vec![root.clone()]] {
            let (url, _server) = serve([before, vec![refusal(status, code)]].concat()).await;
            let store = Store::new(Backend::Bucket(Arc::new(bucket_at(&url, &[]))), "s3://b".to_owned());
            let (error, is_scanned) = match scan(&store).await {
                Ok(mut found) => (found.errors.remove(0), true),
                Err(error) => (error, false),
            };
            assert_eq!((is_scanned, error.is::<StoreError>()), (is_damage, !is_damage), "{error}");
            assert!(error.to_string().contains(code), "{error}");
        }
    }
}

#[test]
fn bucket_goes_into_the_host_on_request() {
    for (endpoint, is_in_host, url) in [
        ("https://oss.test:9000/", "true", "https://b.oss.test:9000"),
        ("https://b.oss.test", "1", "https://b.oss.test"),
        ("https://oss.test", "false", "https://oss.test/b"),
        ("http://127.0.0.1:9000", "true", "http://127.0.0.1:9000/b"),
        ("", "false", "https://s3.us-east-1.amazonaws.com/b"),
    ] {
        let variables = [("AWS_ENDPOINT_URL", endpoint), ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", is_in_host)];
        assert_eq!(with_keys(&variables).unwrap().bucket_url, url);
    }
}

#[test]
fn web_identity_uses_the_domain_of_its_region() {
    let allowed = StoreOptions { instance_credentials: true };
    for (chosen, url) in
        [("", "https://sts.cn-north-1.amazonaws.com.cn"), ("https://sts.test", "https://sts.test")]
    {
        let variables = [
            ("AWS_REGION", "cn-north-1"),
            ("AWS_WEB_IDENTITY_TOKEN_FILE", "token"),
            ("AWS_ENDPOINT_URL_STS", chosen),
        ];
        let role = read("b", &allowed, &variables).unwrap().credentials;
        assert_eq!(role[1..], [(Key::StsEndpoint, url.to_owned())]);
    }
}

#[tokio::test]
async fn container_credentials_need_no_token_file_and_are_fetched_once() {
    let keys = r#"{"AccessKeyId":"MADEUP-id","SecretAccessKey":"s","Token":"t","Expiration":"2200-01-01T00:00:00Z"}"#;
    for token in ["Basic MADEUP", ""] {
        let (url, requests) = serve(vec![response(200, keys), response(200, ""), response(200, "")]).await;
        let source = format!("{url}/role");
        let variables = [
            ("AWS_ENDPOINT_URL", url.as_str()),
            // Keeps the test on its own server, even if the wrong source is chosen.
            ("AWS_EC2_METADATA_SERVICE_ENDPOINT", url.as_str()),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", source.as_str()),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN", token),
            ("AWS_MAX_ATTEMPTS", "1"),
        ];
        let settings = read("b", &StoreOptions { instance_credentials: true }, &variables).unwrap();
        let bucket = Bucket::open(settings, "p").unwrap();
        for name in ["a", "b"] {
            bucket.put(name, Bytes::new()).await.unwrap();
        }
        let requests = requests.await.unwrap();
        assert!(requests[0].starts_with("GET /role "), "{requests:?}");
        let sent = requests[0].lines().find_map(|line| line.strip_prefix("authorization: "));
        assert_eq!(sent, (!token.is_empty()).then_some(token));
        assert!(
            requests[2].contains("Credential=MADEUP-id/") && !requests[2].contains("Basic"),
            "{requests:?}"
        );
    }
}

/// A certificate that is marked as a CA, as `openssl req -x509` makes it.
fn self_signed(name: &str, last_year: i32) -> (rcgen::Certificate, KeyPair) {
    let (mut params, key) =
        (CertificateParams::new([name.to_owned()]).unwrap(), KeyPair::generate().unwrap());
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = rcgen::date_time_ymd(last_year, 1, 1);
    (params.self_signed(&key).unwrap(), key)
}

async fn get_over_tls(
    version: &'static SupportedProtocolVersion,
    (shown, key): &(rcgen::Certificate, KeyPair),
    trusted: &rcgen::Certificate,
) -> Result<Option<Bytes>, BoxError> {
    let config = ServerConfig::builder_with_provider(PROVIDER_WITH_TLS12.clone())
        .with_protocol_versions(&[version])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![shown.der().clone()], PrivateKeyDer::Pkcs8(key.serialize_der().into()));
    let (acceptor, (listener, url)) = (TlsAcceptor::from(Arc::new(config.unwrap())), listen().await);
    tokio::spawn(async move {
        if let Ok(mut tls) = acceptor.accept(listener.accept().await.unwrap().0).await {
            respond(&mut tls, &response(200, "rows")).await;
        }
    });
    let bundle = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&bundle, trusted.pem()).unwrap();
    let bucket =
        bucket_at(&url.replace("http", "https"), &[("AWS_CA_BUNDLE", bundle.path().to_str().unwrap())]);
    bucket.get("a", None).await
}

#[tokio::test]
async fn certificate_in_the_bundle_is_trusted_with_its_name_and_dates() {
    let (valid, other) = (self_signed("127.0.0.1", 2200), self_signed("127.0.0.1", 2200));
    let (expired, misnamed) = (self_signed("127.0.0.1", 2001), self_signed("s3.test", 2200));
    for version in [&TLS12, &TLS13] {
        assert_eq!(get_over_tls(version, &valid, &valid.0).await.unwrap().unwrap(), "rows");
        assert_fails(get_over_tls(version, &other, &valid.0).await, "its certificate is not trusted");
        assert_fails(get_over_tls(version, &expired, &expired.0).await, "expired");
        assert_fails(get_over_tls(version, &misnamed, &misnamed.0).await, "not valid for name");
    }
}
