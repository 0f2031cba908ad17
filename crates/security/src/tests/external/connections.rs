//! Tests of connections and gossip with an external CA, and during a move to one.

use std::fs;
use std::sync::Arc;

use futures::FutureExt;
use http::{Extensions, HeaderMap, header};
use ruvector_cluster_local::pki::Request;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;

use super::{Company, TRUST, d1};
use crate::certificate::Certificate;
use crate::tests::{init, node};
use crate::verify::Usage;
use crate::*;

fn roster_in(phase: CaPhase) -> Roster {
    Roster { enforced: true, phase, ..Roster::default() }
}

/// Opens a connection to a data node. Returns the server's view of the client, or the client's error.
async fn connect(client: &Credentials, server: &Credentials) -> Result<Peer, String> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let uri: http::Uri = format!("https://{}", listener.local_addr().unwrap()).parse().unwrap();
    let https = Https::new(client, NodeKind::Data);
    let accepting = async { accept(listener.accept().await.unwrap().0, server).await };
    let (accepted, connected) = tokio::join!(accepting, https.connect(uri));
    connected.map_err(|error| error.to_string())?;
    Ok(accepted.unwrap().1)
}

/// Returns the rosters that bar the node `data/d1` with these credentials, each with a part of the reason.
fn bars_of(node: &Credentials) -> [(Roster, &'static str); 2] {
    let denied = vec![node.external().unwrap().key_sha256];
    let removed = ["data/d1".to_owned()].into();
    [
        (Roster { denied, ..roster_in(CaPhase::External) }, "has denied the certificate of node:d1"),
        (Roster { removed, ..roster_in(CaPhase::External) }, "security readmit data d1"),
    ]
}

#[tokio::test]
async fn data_node_needs_no_recorded_key_and_has_only_its_own_role() {
    let company = Company::new("acme");
    let peer = connect(&company.node("data", "d1"), &company.node("data", "d2")).await.unwrap();
    let proof = peer.proof_with(None);
    let mut roster = roster_in(CaPhase::External);
    assert_eq!(roster.judge(&proof, Need::OwnNode, Some("d1"), 0), Ok(Identity::Node("d1".to_owned())));
    assert!(roster.judge(&proof, Need::OwnNode, Some("d2"), 0).is_err());
    assert!(peer.until_no_control_node().now_or_never().is_some());

    roster.removed.insert("control/d1".to_owned());
    assert!(roster.identify(&proof, 0).is_ok(), "the two kinds have separate names");
    roster.keys.insert("d1".to_owned(), proof.key.unwrap());
    roster.denied.push(proof.key.unwrap());
    assert!(roster.judge(&proof, Need::Joiner, Some("d1"), 0).is_err(), "a recorded key lifts no denial");
}

#[test]
fn each_end_needs_its_own_usage() {
    let company = Company::new("acme");
    let roots = company.external("data", "d2").side.roots;
    let files = company.issue("d1", &Request { usages: "serverAuth", ..d1() });
    let chain = Certificate::all_of(&fs::read_to_string(&files.certificate).unwrap()).unwrap();
    let chain: Vec<_> = chain.into_iter().map(|certificate| certificate.der).collect();
    assert!(roots.verify(&chain, Usage::Server, now_ms()).is_ok());
    assert!(roots.verify(&chain, Usage::Client, now_ms()).unwrap_err().contains("clientAuth"));
}

#[tokio::test]
async fn barred_client_is_disconnected_and_then_gets_the_reason() {
    let company = Company::new("acme");
    let client = company.node("data", "d1");
    let server = company.node("data", "d2");
    for (roster, reason) in bars_of(&client) {
        server.set_roster(Arc::new(roster_in(CaPhase::External)));
        let open = connect(&client, &server).await.unwrap();
        let mut closing = Box::pin(open.until_barred());
        assert!(closing.as_mut().now_or_never().is_none());
        server.set_roster(Arc::new(roster));
        closing.await;

        let new = connect(&client, &server).await.unwrap();
        assert!(new.until_barred().now_or_never().is_none());
        let denied = server.roster().identify(&new.proof_with(None), now_ms()).unwrap_err();
        assert!(denied.to_string().contains(reason), "{denied}");
    }
}

#[tokio::test]
async fn barred_server_is_disconnected_and_then_refused() {
    let company = Company::new("acme");
    let client = company.node("control", "n1");
    let server = company.node("data", "d1");
    for (roster, reason) in bars_of(&server) {
        client.set_roster(Arc::new(roster_in(CaPhase::External)));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let https = Https::new(&client, NodeKind::Data);
        let serving = async {
            let (mut stream, _) = accept(listener.accept().await.unwrap().0, &server).await.unwrap();
            stream.read_u8().await.unwrap();
            client.set_roster(Arc::new(roster));
            // The server neither responds nor closes.
            stream
        };
        let request = reqwest::Request::new(http::Method::GET, url.parse().unwrap());
        let (_open, response) = tokio::join!(serving, https.execute(request));
        assert!(response.unwrap_err().may_be_delivered());
        let why = connect(&client, &server).await.unwrap_err();
        assert!(why.contains(reason), "{why}");
    }
}

#[tokio::test]
async fn nodes_in_adjacent_phases_of_a_move_connect() {
    use CaPhase::{BuiltIn, External, Moving};
    let company = Company::new("acme");
    let (_out, dir) = init();
    let (client, issued) = node(&dir);
    let (server, of_server) = node(&dir);
    client.install_external(company.external("data", "d1"));
    server.install_external(company.external("data", "d2"));
    let keys = [("d1".to_owned(), issued.key_sha256), ("d2".to_owned(), of_server.key_sha256)];
    let roster = |phase| Arc::new(Roster { keys: keys.clone().into(), ..roster_in(phase) });
    for (of_client, of_server) in
        [(BuiltIn, BuiltIn), (BuiltIn, Moving), (Moving, BuiltIn), (Moving, External), (External, Moving)]
    {
        client.set_roster(roster(of_client));
        server.set_roster(roster(of_server));
        let proof = connect(&client, &server).await.unwrap().proof_with(None);
        assert_eq!(proof.is_external, of_client != BuiltIn);
        assert_eq!(server.roster().identify(&proof, 0), Ok(Identity::Node("d1".to_owned())));
    }

    client.set_roster(roster(BuiltIn));
    let old = connect(&client, &server).await.unwrap();
    assert!(old.until_barred().now_or_never().is_none());
    server.set_roster(roster(External));
    old.until_barred().await;
    assert!(old.proof_with(None).certificate.unwrap().unwrap_err().contains("has moved"));
    assert!(connect(&client, &server).await.unwrap_err().contains("has moved"));
}

#[tokio::test]
async fn only_side_of_a_node_is_never_retired() {
    let (_out, dir) = init();
    let (client, _) = node(&dir);
    let (server, _) = node(&dir);
    server.set_roster(Arc::new(roster_in(CaPhase::External)));
    let proof = connect(&client, &server).await.unwrap().proof_with(None);
    assert_eq!(proof.certificate, Some(Ok(Identity::Node("d1".to_owned()))));
}

#[test]
fn chain_of_one_side_is_refused_by_the_other() {
    let (_out, dir) = init();
    let (both, _) = node(&dir);
    both.install_external(Company::new("acme").external("data", "d1"));
    let state = both.state();
    let sides: Vec<_> = state.served().collect();
    for (verifier, shown) in [(sides[0], sides[1]), (sides[1], sides[0])] {
        let chain = &shown.node.as_ref().unwrap().0.cert;
        assert!(shown.roots.verify(chain, Usage::Client, now_ms()).is_ok());
        assert!(verifier.roots.verify(chain, Usage::Client, now_ms()).is_err());
    }
}

#[tokio::test]
async fn old_access_file_is_listed_during_a_move_until_it_is_replaced() {
    let company = Company::new("acme");
    let (out, dir) = init();
    let (server, _) = node(&dir);
    server.install_external(company.external("data", "d1"));
    let tokens = SecurityDir::read(&dir, now_ms()).unwrap().tokens;
    server.set_roster(Arc::new(Roster { tokens, ..roster_in(CaPhase::Moving) }));

    let path = out.path().join("admin.json");
    let old = Access::read_file(&path).unwrap();
    let new =
        Access::new(&old.urls, company.pki.root_pem(), Trust::domain(TRUST).unwrap(), old.token.clone());
    fs::write(&path, new.to_json()).unwrap();
    let mut headers = HeaderMap::new();
    headers.insert(header::AUTHORIZATION, old.token.as_ref().unwrap().header());
    for (access, listed) in [(Access::read_file(&path).unwrap(), 0), (old, 1)] {
        let mut extensions = Extensions::new();
        extensions.insert(connect(&Credentials::of_client(&access).unwrap(), &server).await.unwrap());
        assert!(server.roster().identify(&Peer::proof(&headers, &extensions), now_ms()).is_ok());
        assert_eq!(server.audit().recent().len(), listed);
    }
}

#[test]
fn gossip_changes_to_the_generated_key_when_a_move_finishes() {
    let company = Company::new("acme");
    let (_out, dir) = init();
    let (built_in, _) = node(&dir);
    let (both, _) = node(&dir);
    both.install_external(company.external("data", "d1"));
    let external = company.node("data", "d2");
    assert_eq!(external.seal(b"hint"), None);
    let key = GossipKey::generate().unwrap();
    both.set_gossip_key(key.clone());
    external.set_gossip_key(key);
    let reaches = |from: &Credentials, to: &Credentials| to.unseal(&from.seal(b"hint").unwrap()).is_some();

    both.set_roster(Arc::new(roster_in(CaPhase::Moving)));
    assert!(reaches(&both, &built_in) && reaches(&built_in, &both) && reaches(&external, &both));
    both.set_roster(Arc::new(roster_in(CaPhase::External)));
    assert!(reaches(&both, &external) && !reaches(&built_in, &both));
    both.set_gossip_key(GossipKey::generate().unwrap());
    assert!(!reaches(&external, &both));
}
