//! Tests the provider against an independent implementation. The `openssl` command generates the keys and acts as the client.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use rustls::crypto::cipher::InboundOpaqueMessage;
use rustls::sign::SingleCertAndKey;
use rustls::{ContentType, ProtocolVersion, ServerConfig, ServerConnection, StreamOwned};
use ruvector_cluster_local::skip;

use super::PROVIDER;
use super::tls12::PROVIDER_WITH_TLS12;
use crate::certificate::{Certificate, certified};

fn openssl(folder: &Path, arguments: &str) -> Command {
    let mut command = Command::new("openssl");
    command.args(arguments.split_whitespace()).current_dir(folder).stderr(Stdio::null());
    command
}

/// Echoes one line to `openssl s_client`, using a key from `make_key`, and checks that it arrives intact.
fn exchange(make_key: &str, client_options: &str) {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    for arguments in [make_key, "req -x509 -key key.pem -subj /CN=test -out cert.pem"] {
        assert!(openssl(folder, arguments).status().unwrap().success(), "{arguments}");
    }
    let read = |name: &str| std::fs::read_to_string(folder.join(name)).unwrap();
    let key = certified(&Certificate::all_of(&read("cert.pem")).unwrap(), &read("key.pem")).unwrap();
    let provider = if client_options.contains("-tls1_2") { &*PROVIDER_WITH_TLS12 } else { &*PROVIDER };
    let config = ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let arguments =
        format!("s_client -quiet -verify_return_error -CAfile cert.pem -connect {address} {client_options}");
    let mut client =
        openssl(folder, &arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    // Longer than a record.
    let line = "0123456789".repeat(2_000) + "\n";
    client.stdin.take().unwrap().write_all(line.as_bytes()).unwrap();
    let connection = ServerConnection::new(Arc::new(config)).unwrap();
    let mut stream = BufReader::new(StreamOwned::new(connection, listener.accept().unwrap().0));
    let mut received = String::new();
    stream.read_line(&mut received).unwrap_or_else(|error| panic!("{make_key}, {client_options}: {error}"));
    let mut stream = stream.into_inner();
    stream.write_all(received.as_bytes()).unwrap();
    stream.conn.send_close_notify();
    stream.flush().unwrap();
    assert!(client.wait_with_output().unwrap().stdout == line.as_bytes(), "{make_key}, {client_options}");
}

const P256: &str = "genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out key.pem";

#[test]
fn openssl_connects_with_each_suite_and_group() {
    if skip::if_missing(&["openssl"]) {
        return;
    }
    for suite in ["TLS_AES_256_GCM_SHA384", "TLS_AES_128_GCM_SHA256", "TLS_CHACHA20_POLY1305_SHA256"] {
        for group in ["X25519", "P-256", "P-384"] {
            exchange(P256, &format!("-ciphersuites {suite} -groups {group}"));
        }
    }
}

#[test]
fn openssl_connects_with_each_suite_of_tls_1_2() {
    if skip::if_missing(&["openssl"]) {
        return;
    }
    for (make_key, signature) in [(P256, "ECDSA"), ("genrsa -out key.pem 2048", "RSA")] {
        for cipher in ["AES128-GCM-SHA256", "AES256-GCM-SHA384"] {
            exchange(make_key, &format!("-tls1_2 -cipher ECDHE-{signature}-{cipher}"));
        }
    }
}

#[test]
fn openssl_verifies_each_kind_of_key_in_each_encoding() {
    if skip::if_missing(&["openssl"]) {
        return;
    }
    exchange("genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-384 -out key.pem", "");
    exchange("ecparam -genkey -name prime256v1 -out key.pem", "");
    exchange("ecparam -genkey -name secp384r1 -out key.pem", "");
    exchange("genpkey -algorithm ED25519 -out key.pem", "");
    exchange("genrsa -traditional -out key.pem 2048", "-sigalgs rsa_pss_rsae_sha256");
    exchange("genrsa -out key.pem 2048", "-sigalgs rsa_pss_rsae_sha384");
    exchange("genrsa -out key.pem 2048", "-sigalgs rsa_pss_rsae_sha512");
}

#[test]
fn an_invalid_key_share_is_refused() {
    for group in &PROVIDER.kx_groups {
        let valid = group.start().unwrap().pub_key().to_vec();
        assert!(group.start_and_complete(&valid).is_ok());
        for invalid in [&[][..], &valid[1..], &vec![0; valid.len()]] {
            assert!(group.start_and_complete(invalid).is_err(), "{group:?}");
        }
    }
}

#[test]
fn a_forged_or_short_record_is_refused() {
    let suite = PROVIDER.cipher_suites[0].tls13().unwrap();
    for length in [0, 15, 16, 100] {
        let mut payload = vec![0; length];
        let record =
            InboundOpaqueMessage::new(ContentType::ApplicationData, ProtocolVersion::TLSv1_2, &mut payload);
        let mut decrypter = suite.aead_alg.decrypter([7; 32].into(), [9; 12].into());
        assert!(matches!(decrypter.decrypt(record, 0), Err(rustls::Error::DecryptError)), "{length} bytes");
    }
}

#[test]
fn a_forged_or_short_record_of_tls_1_2_is_refused() {
    let rustls::SupportedCipherSuite::Tls12(suite) = PROVIDER_WITH_TLS12.cipher_suites[3] else { panic!() };
    for length in [0, 7, 23, 24, 100] {
        let mut payload = vec![0; length];
        let record =
            InboundOpaqueMessage::new(ContentType::ApplicationData, ProtocolVersion::TLSv1_2, &mut payload);
        let mut decrypter = suite.aead_alg.decrypter([7; 32].into(), &[9; 4]);
        assert!(matches!(decrypter.decrypt(record, 0), Err(rustls::Error::DecryptError)), "{length} bytes");
    }
}
