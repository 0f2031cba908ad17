//! Tests of files, certificate chains and handshakes. tests/security covers whole clusters.

mod directory;
mod external;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::certificate::Certificate;
use crate::verify::{Roots, Usage};
use crate::*;

const DAY_MS: u64 = 86_400_000;

fn init() -> (TempDir, PathBuf) {
    let out = tempfile::tempdir().unwrap();
    SecurityDir::init(out.path(), &["a:1".to_owned()], now_ms()).unwrap();
    let control = out.path().join("control");
    (out, control)
}

fn node(dir: &Path) -> (Credentials, Issued) {
    let (key, authority) =
        (NodeKey::generate().unwrap(), SecurityDir::read(dir, now_ms()).unwrap().authority);
    let issued = authority.issue(NodeKind::Data, "d1", key.public_pem(), now_ms()).unwrap();
    (Credentials::of_node(&key, &issued).unwrap(), issued)
}

fn verify(verifier: &Issued, shown: &Issued, now_ms: u64) -> Result<Identity, String> {
    let chain: Vec<_> =
        Certificate::all_of(&shown.certificate_pem).unwrap().into_iter().map(|c| c.der).collect();
    Roots::new(&verifier.trust, &verifier.ca_pem)
        .unwrap()
        .verify(&chain, Usage::Client, now_ms)
        .map(|(holder, _)| holder)
}

fn refusal(dir: &Path) -> String {
    SecurityDir::read(dir, now_ms()).err().unwrap().to_string()
}

#[test]
fn only_adjacent_rotation_stages_trust_each_other() {
    let (_out, dir) = init();
    let (first, before) = node(&dir);
    SecurityDir::rotate(&dir, now_ms()).unwrap();
    assert!(SecurityDir::rotate(&dir, now_ms()).unwrap_err().to_string().contains("--finish"));
    let (second, during) = node(&dir);
    SecurityDir::finish_rotation(&dir, now_ms()).unwrap();
    let (third, after) = node(&dir);
    assert!(before.stage < during.stage && during.stage < after.stage);
    for (verifier, shown) in [(&before, &during), (&during, &before), (&during, &after), (&after, &during)] {
        assert_eq!(verify(verifier, shown, now_ms()), Ok(Identity::Node("d1".to_owned())));
    }
    assert!(verify(&after, &before, now_ms()).unwrap_err().contains("missed a rotation"));
    let sealed = first.seal(b"hint").unwrap();
    assert_eq!(*second.unseal(&sealed).unwrap(), *b"hint");
    assert_eq!(third.unseal(&sealed), None);
}

#[test]
fn forged_ca_with_same_name_is_rejected() {
    let ((_ours, dir), mut other) = (init(), Authority::generate(now_ms()).unwrap());
    let (_, ours) = node(&dir);
    (other.trust, other.generation) = (ours.trust.clone(), 0);
    let (other, key) = (other.rotated(now_ms()).unwrap(), NodeKey::generate().unwrap());
    let forged = other.issue(NodeKind::Control, "n1", key.public_pem(), now_ms()).unwrap();
    assert!(verify(&ours, &forged, now_ms()).is_err());
}

#[test]
fn clock_skew_is_tolerated_up_to_a_day() {
    let (_out, dir) = init();
    let ((credentials, issued), now) = (node(&dir), now_ms());
    assert!(verify(&issued, &issued, now - DAY_MS).is_ok() && verify(&issued, &issued, now + DAY_MS).is_ok());
    for (at, rule) in [(now - 2 * DAY_MS, "not valid before"), (now + 90 * DAY_MS, "expired at")] {
        let why = verify(&issued, &issued, at).unwrap_err();
        assert!(why.contains("data node d1") && why.contains(rule) && why.contains("set the clock"), "{why}");
    }
    let is_due = |at| credentials.validity().unwrap().is_due(at);
    assert!(is_due(now - 2 * DAY_MS) && !is_due(now + 58 * DAY_MS) && is_due(now + 59 * DAY_MS));
}

#[test]
fn truncated_directory_files_are_rejected() {
    let (_out, dir) = init();
    SecurityDir::rotate(&dir, now_ms()).unwrap();
    for name in ["ca.pem", "ca.key", "tokens.json"] {
        let whole = fs::read(dir.join(name)).unwrap();
        for length in 0..whole.len() - 1 {
            fs::write(dir.join(name), &whole[..length]).unwrap();
            let why = refusal(&dir);
            assert!(why.contains(&format!("{name}: ")) && why.contains("copy the whole"), "{length}: {why}");
        }
        fs::write(dir.join(name), whole).unwrap();
    }
}

#[test]
fn swapped_foreign_and_readable_files_are_named() {
    let (_other, other) = init();
    for (from, to, says) in [
        ("ca.key", "ca.pem", "ca.pem: contains a key instead of a certificate"),
        ("ca.pem", "ca.key", "ca.key: contains a certificate instead of a key"),
        ("ca.key", "ca.key", "ca.key: lacks the key of"),
        ("ca.pem", "ca.pem", "which is not a CA for the trust id"),
    ] {
        let (_out, dir) = init();
        fs::copy(other.join(from), dir.join(to)).unwrap();
        assert!(refusal(&dir).contains(says), "{}", refusal(&dir));
    }
    assert!(refusal(other.parent().unwrap()).contains("use its subdirectory `control`"));
    fs::set_permissions(other.join("ca.key"), Permissions::from_mode(0o644)).unwrap();
    let why = refusal(&other);
    assert!(why.contains("ca.key: contains a private key") && why.contains("chmod"), "{why}");
}

#[test]
fn symlinked_and_windows_formatted_files_are_read() {
    let ((out, dir), mount) = (init(), tempfile::tempdir().unwrap());
    let files = fs::read_dir(&dir).unwrap().map(|file| file.unwrap().path());
    for path in files.chain([out.path().join("admin.json")]) {
        fs::write(&path, format!("\u{feff}{}", fs::read_to_string(&path).unwrap().replace('\n', "\r\n")))
            .unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o440)).unwrap();
        std::os::unix::fs::symlink(&path, mount.path().join(path.file_name().unwrap())).unwrap();
    }
    let access = Access::read_file(&mount.path().join("admin.json")).unwrap();
    assert_eq!(
        SecurityDir::read(mount.path(), now_ms()).unwrap().tokens[0].sha256,
        access.token.unwrap().digest()
    );
}

#[test]
fn neither_debug_nor_an_error_shows_a_token() {
    let (out, _) = init();
    let path = out.path().join("admin.json");
    let access = Access::read_file(&path).unwrap();
    let (secret, whole) = (access.token.as_ref().unwrap().expose(), access.to_json());
    assert!(!format!("{access:?} {:?}", Credentials::of_client(&access)).contains(secret));
    for text in
        [secret.to_owned(), format!("{secret:?}"), whole.replace('}', ""), whole.replace("rvc_", "a rvc_")]
    {
        fs::write(&path, text).unwrap();
        let why = Access::read_file(&path).unwrap_err().to_string();
        assert!(why.contains("admin.json: ") && !why.contains(secret), "{why}");
    }
}

#[test]
fn plaintext_and_tampered_gossip_is_dropped_when_enforced() {
    let (_out, dir) = init();
    let (credentials, _) = node(&dir);
    let mut sealed = credentials.seal(b"hint").unwrap().into_owned();
    sealed[25] ^= 1;
    assert_eq!((credentials.unseal(&sealed), credentials.unseal(b"hint")), (None, None));
    credentials.set_roster(Arc::default());
    assert_eq!(*credentials.seal(b"hint").unwrap(), *b"hint");
    assert_eq!(*credentials.unseal(b"hint").unwrap(), *b"hint");
}

#[tokio::test]
async fn handshake_times_out_and_probes_are_not_audited() {
    let (_out, dir) = init();
    let ((credentials, _), listener) = (node(&dir), TcpListener::bind("127.0.0.1:0").await.unwrap());
    drop(TcpStream::connect(listener.local_addr().unwrap()).await.unwrap());
    assert!(accept(listener.accept().await.unwrap().0, &credentials).await.is_err());
    let mut stalled = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    stalled.write_all(&[22, 3, 1]).await.unwrap();
    let (stream, _) = listener.accept().await.unwrap();
    tokio::time::pause();
    let begun = tokio::time::Instant::now();
    assert!(accept(stream, &credentials).await.is_err());
    assert_eq!((begun.elapsed().as_secs(), credentials.audit().recent()), (10, Vec::new()));
}

#[tokio::test]
async fn client_that_tries_the_other_kind_of_node_is_not_audited() {
    let (_out, dir) = init();
    let (_other_out, other_dir) = init();
    let (server, _) = node(&dir);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let uri: http::Uri = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
    // The second client belongs to another cluster.
    for (client_dir, audited) in [(dir, 0), (other_dir, 1)] {
        let (client, _) = node(&client_dir);
        let https = Https::new(&client, NodeKind::Control);
        let accepting = async { accept(listener.accept().await.unwrap().0, &server).await };
        let (accepted, connected) = tokio::join!(accepting, https.connect(uri.clone()));
        assert!(accepted.is_err() && connected.is_err());
        assert_eq!(server.audit().recent().len(), audited);
    }
}

#[tokio::test]
async fn certificate_without_its_key_is_rejected() {
    let (_out, dir) = init();
    let ((server, _), (other, _)) = (node(&dir), node(&dir));
    let mut shown = server.state().calling().node.clone().unwrap().0.as_ref().clone();
    shown.key = other.state().calling().node.clone().unwrap().0.key.clone();
    let roots = server.state().calling().roots.clone();
    let name = roots.trust.server_name(NodeKind::Data).try_into().unwrap();
    let config = rustls::ClientConfig::builder_with_provider(provider::PROVIDER.clone())
        .with_safe_default_protocol_versions()
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verify::ServerOfKind(roots, NodeKind::Data)))
        .with_client_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(shown)));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let tcp = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let connecting = tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, tcp);
    let (accepted, _open) = tokio::join!(accept(listener.accept().await.unwrap().0, &server), connecting);
    assert!(accepted.unwrap_err().to_string().contains("BadSignature"));
}

#[tokio::test]
async fn node_refuses_a_client_with_only_tls_1_2() {
    let (_out, dir) = init();
    let (server, _) = node(&dir);
    let roots = server.state().calling().roots.clone();
    let name = roots.trust.server_name(NodeKind::Data).try_into().unwrap();
    let config = rustls::ClientConfig::builder_with_provider(unstable::PROVIDER_WITH_TLS12.clone())
        .with_protocol_versions(&[&rustls::version::TLS12])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verify::ServerOfKind(roots, NodeKind::Data)))
        .with_no_client_auth();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let tcp = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let connecting = tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, tcp);
    let (accepted, _open) = tokio::join!(accept(listener.accept().await.unwrap().0, &server), connecting);
    let error = accepted.unwrap_err().to_string();
    assert!(error.contains("incompatible"), "{error}");
}

#[tokio::test]
async fn node_does_not_offer_tls_1_2() {
    let (_out, dir) = init();
    let (node, _) = node(&dir);
    let shown = node.state().calling().node.clone().unwrap().0;
    let config = rustls::ServerConfig::builder_with_provider(unstable::PROVIDER_WITH_TLS12.clone())
        .with_protocol_versions(&[&rustls::version::TLS12])
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(shown)));
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let uri: http::Uri = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
    let accepting = async move { acceptor.accept(listener.accept().await.unwrap().0).await.map(drop) };
    let https = Https::new(&node, NodeKind::Data).between_nodes();
    let (accepted, connected) = tokio::join!(accepting, https.connect(uri));
    let error = accepted.unwrap_err().to_string();
    assert!(error.contains("incompatible") && connected.is_err(), "{error}");
}

#[tokio::test]
async fn only_nodes_fall_back_to_plaintext_until_enforced() {
    let ((out, dir), listener) = (init(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let uri: http::Uri = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.ok();
        }
    });
    let client = Credentials::of_client(&Access::read_file(&out.path().join("admin.json")).unwrap()).unwrap();
    let (node, _) = node(&dir);
    let connects =
        async |who| Https::new(who, NodeKind::Data).between_nodes().connect(uri.clone()).await.is_ok();
    assert!(!connects(&node).await);
    node.set_roster(Arc::default());
    client.set_roster(Arc::default());
    assert!(connects(&node).await && !connects(&client).await);
}

#[tokio::test(start_paused = true)]
async fn denial_list_is_bounded_and_expires() {
    let audit = Audit::default();
    (0..1_000).for_each(|n| audit.record(n.to_string(), "GET /", String::new(), "refused"));
    assert_eq!(audit.recent().len(), 257);
    tokio::time::advance(std::time::Duration::from_secs(60)).await;
    assert_eq!(audit.recent(), []);
}

/// If each vote's timeout cancelled its handshake, a busy cluster would never elect a leader.
#[tokio::test]
async fn handshake_survives_cancelled_request() {
    let ((_out, dir), listener) = (init(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let ((node, _), url) = (node(&dir), format!("https://{}", listener.local_addr().unwrap()));
    let client = Https::new(&node, NodeKind::Data).between_nodes();
    let ask = || client.execute(reqwest::Request::new(http::Method::GET, url.parse().unwrap()));
    let (first, _) = tokio::select! {
        accepted = listener.accept() => accepted.unwrap(),
        answered = ask() => panic!("{answered:?}"),
    };
    let ((mut stream, _), mut preface) = (accept(first, &node).await.unwrap(), [0; 3]);
    tokio::select! {
        read = stream.read_exact(&mut preface) => assert_eq!((read.unwrap(), &preface), (3, b"PRI")),
        answered = ask() => panic!("{answered:?}"),
    }
}
