//! Tokens from their creation to their expiry or revocation, on followers too.

use std::time::Duration;

use bytes::Bytes;
use ruvector_cluster_protocol::control::{Call, ControlClient};
use ruvector_cluster_protocol::{resolve, wire::ClusterView};
use ruvector_cluster_raft::http::HttpTransport;
use ruvector_cluster_raft::transport::{Envelope, RpcKind, Transport};
use ruvector_cluster_security::{Access, Credentials, Digest, Https, NodeKind, Token};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::security::world::{World, api, wait_for_status};
use crate::support::{DEADLINE, wait_for};

async fn open(world: &World, node: usize, who: &Credentials, path: &str) -> reqwest::Response {
    let request = world.cluster.any().http().get(format!("https://{}{path}", world.cluster.addr(node)));
    let request = request.header("accept", "text/event-stream").build().unwrap();
    Https::new(who, NodeKind::Control).execute(request).await.unwrap().error_for_status().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_and_long_polls_end_with_their_token() {
    let world = World::start(2, 0).await;
    let follower = 1 - world.cluster.wait_for_leader().await;
    let watch = format!("/v1/watch?from={}", world.cluster.map().await.revision);
    let revoked = world.create("revoked", "reader").await;
    let api = world.control(follower, &revoked);
    let poll = tokio::spawn(async move { api.get("/v1/health?wait_for=healthy&wait_ms=45000").await });
    let kept = tokio::spawn(open(&world, follower, &world.holder("admin"), &watch).await.bytes());
    let mut streams = vec![open(&world, 0, &revoked, &watch).await, open(&world, 1, &revoked, &watch).await];
    let short = world.create("short", "reader --expires 15s").await;
    streams.push(open(&world, follower, &short, &watch).await);
    assert!(!poll.is_finished());
    world.run("tokens revoke revoked").await.ok();
    assert_eq!(world.control(follower, &revoked).get("/v1/map").await.unwrap().status, 401);
    assert_eq!(poll.await.unwrap().unwrap().status, 401);
    world.wait_for_page("/v1/events?kind=token_revoked", &[r#""removed":["revoked"]"#]).await;
    for stream in streams {
        tokio::time::timeout(DEADLINE, stream.bytes()).await.unwrap().unwrap();
    }
    assert!(
        wait_for_status(&world.control(0, &short), "/v1/map", 401).await.contains("token short expired at")
    );
    assert!(!kept.is_finished());
}

#[tokio::test(flavor = "multi_thread")]
async fn new_token_is_valid_at_once_everywhere_and_no_node_stores_it() {
    let world = World::start(3, 1).await;
    let leader = world.cluster.wait_for_leader().await;
    let (follower, admin) = ((leader + 1) % 3, world.access("admin"));
    for n in 0..5 {
        let token = Token::generate().unwrap();
        let body = json!({"name": format!("t{n}"), "role": "operator", "sha256": token.digest()});
        let access = Access::new(&admin.urls, admin.ca_pem.clone(), admin.trust.clone(), Some(token));
        let who = Credentials::of_client(&access).unwrap();
        let (control, data) = (world.control(follower, &who), world.data(0, &who));
        control.get("/livez").await.unwrap();
        world.cluster.api(leader).post_as::<Value>("/v1/tokens", &body).await.unwrap();
        control.post_as::<Value>("/v1/rebalance/pause", &json!({})).await.unwrap();
        let status = data.get("/v1/stats").await.unwrap().status;
        assert!(matches!(status, 200 | 503), "{status}");
        wait_for_status(&data, "/v1/stats", 200).await;
        world.run(&format!("tokens revoke t{n}")).await.ok();
        wait_for_status(&data, "/v1/stats", 401).await;
        let refused = ControlClient::with_access(&access).unwrap().send::<Value>(&Call::get("/v1/map")).await;
        assert_eq!(refused.unwrap_err().status(), Some(401));
    }
    world
        .wait_for_page("/v1/events", &["\"token:t0\"", "\"token:admin\"", "\"token:join\"", "\"node:d1\""])
        .await;
    let backup = open(&world, 0, &world.holder("admin"), "/v1/snapshot").await.bytes().await.unwrap();
    std::fs::write(world.file("backup"), backup).unwrap();
    world.wait_for_log("n1", &["audit", "token:admin", "/v1/snapshot"]).await;
    world.wait_for_log("d1", &["audit", "refused", "a read"]).await;
    for (secret, layout) in [
        ("rvc_[0-9a-f]{64}", "n1 n1.log d1 d1.log backup control"),
        ("PRIVATE KEY", "n1 n1.log d1.log backup"),
    ] {
        let mut grep = std::process::Command::new("grep");
        let found = grep
            .args(["-rlE", secret])
            .args(layout.split(' '))
            .current_dir(world.cluster.folder())
            .output()
            .unwrap();
        assert_eq!(String::from_utf8_lossy(&found.stdout), "", "{secret}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_whose_body_arrives_after_the_revocation_is_refused() {
    let world = World::start(1, 1).await;
    let (control, data) = (world.cluster.addr(0), world.nodes[0].addr());
    for (kind, addr, path) in
        [(NodeKind::Control, control, "/v1/tokens"), (NodeKind::Data, data, "/v1/vectors")]
    {
        let slow = world.create("slow", "admin").await;
        wait_for_status(&world.data(0, &slow), "/v1/stats", 200).await;
        let mut stream =
            Https::new(&slow, kind).connect(format!("https://{addr}").parse().unwrap()).await.unwrap();
        let head = format!(
            "POST {path} HTTP/1.1\r\nhost: n\r\nauthorization: Bearer {}\r\nexpect: 100-continue\r\ncontent-length: 2\r\n\r\n",
            world.access("slow").token.unwrap().expose()
        );
        let mut response = [0; 25];
        stream.write_all(head.as_bytes()).await.unwrap();
        stream.read_exact(&mut response).await.unwrap();
        assert_eq!(&response, b"HTTP/1.1 100 Continue\r\n\r\n");
        world.run("tokens revoke slow").await.ok();
        wait_for_status(&world.data(0, &slow), "/v1/stats", 401).await;
        stream.write_all(b"{}").await.unwrap();
        stream.read_exact(&mut response).await.unwrap();
        assert!(matches!(&response[9..12], b"401" | b"503"), "{kind}: {}", response.escape_ascii());
    }
}

/// The test acts as a lagging follower that has authorized a request.
#[tokio::test(flavor = "multi_thread")]
async fn leader_authorizes_a_forwarded_request_again() {
    let world = World::start(2, 0).await;
    let leader = world.cluster.wait_for_leader().await;
    let view: ClusterView = world.cluster.view(leader).await.unwrap();
    let raft_id = |node: usize| {
        view.members.iter().find(|member| member.id.as_str() == format!("n{}", node + 1)).unwrap().raft_id
    };
    let envelope = Envelope {
        from: raft_id(1 - leader),
        to: Some(raft_id(leader)),
        cluster_id: Some(view.cluster_id.clone()),
    };
    let transport = HttpTransport::secure(resolve::shared(), &world.control_certificate()).unwrap();
    let proof = |hash: Digest| json!({"is_tls": true, "token": hash});
    let of = |name: &str| proof(world.access(name).token.unwrap().digest());
    for (proof, status) in
        [(Value::Null, 401), (proof(Digest::of(b"revoked")), 401), (of("join"), 403), (of("admin"), 200)]
    {
        let head = json!({"method": "POST", "uri": "/v1/rebalance/pause", "headers": [], "proof": proof});
        let (url, message) =
            (format!("http://{}", world.cluster.peer_addr(leader)), Bytes::from(format!("{head}\n")));
        let response = transport
            .rpc(&url, RpcKind::App, envelope.clone(), message, Duration::from_secs(20))
            .await
            .unwrap();
        assert!(response.starts_with(format!("{{\"status\":{status}").as_bytes()), "{response:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn initial_tokens_are_imported_once_and_the_directory_replaces_a_lost_admin() {
    let mut world = World::start(1, 0).await;
    world.run("tokens revoke admin --security-dir control").await.ok();
    world.cluster.process(0).stop(DEADLINE).await;
    world.cluster.forget(0);
    let without = format!("server {}", world.cluster.server_flags(0).join(" "));
    world.run(&without).await.fails(1, &["enforces security", "--security-dir"]);
    world.spawn_control(0, &[]);
    wait_for_status(&world.cluster.any(), "/v1/map", 401).await;
    world.run("tokens list").await.fails(5, &["revoked"]);
    world.create("second", "admin --security-dir control").await;
    let token = world.access("second").token.unwrap();
    let listed = world
        .run_with("tokens list --access admin.json -o name", &[("RUVECTOR_CLUSTER_TOKEN", token.expose())])
        .await;
    assert_eq!(listed.ok(), "join\nsecond\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn scoped_token_reaches_only_the_data_of_its_collections() {
    let world = World::start(1, 1).await;
    for name in ["team-a", "secret", "docs-v1"] {
        world.run(&format!("collections create {name} --dimensions 4")).await.ok();
    }
    world.run("aliases create docs docs-v1").await.ok();
    let app = world.create("app", "writer --collections docs,team-*").await;
    let (control, data) = (world.control(0, &app), api(&world.nodes[0].addr(), NodeKind::Data, Some(&app)));
    let id = async |name: &str| {
        control.get_as::<Value>(&format!("/v1/collections/{name}")).await.unwrap()["id"].clone()
    };
    let status = async |prefix: &str| {
        let points = json!({"points": [{"id": "a", "vector": [1, 2, 3, 4]}]});
        let written = data.send("POST", &format!("{prefix}/vectors"), &[], Some(&points)).await.unwrap();
        assert_eq!(
            data.get(&format!("{prefix}/vectors/a")).await.unwrap().status,
            written.status,
            "{prefix}"
        );
        written.status
    };
    for name in
        ["docs".to_owned(), "team-a".to_owned(), "te%61m-a".to_owned(), format!("@{}", id("team-a").await)]
    {
        assert_eq!(status(&format!("/v1/collections/{name}")).await, 200, "{name}");
    }
    for name in
        ["secret".to_owned(), "docs-v1".to_owned(), "default".to_owned(), format!("@{}", id("docs").await)]
    {
        assert_eq!(status(&format!("/v1/collections/{name}")).await, 403, "{name}");
    }
    assert_eq!(status("/v1").await, 403);
    assert!(world.run("tokens list").await.ok().contains("docs,team-*"));

    // The scope goes with its token, and is not inherited by the next one of that name.
    world.run("tokens revoke app").await.ok();
    wait_for_status(&data, "/v1/collections/docs/info", 401).await;
    let unscoped = world.create("app", "reader").await;
    let data = api(&world.nodes[0].addr(), NodeKind::Data, Some(&unscoped));
    assert_eq!(data.get("/v1/collections/secret/info").await.unwrap().status, 200);

    let admin = world.control(0, &world.holder("admin"));
    for (role, collections) in
        [("operator", json!(["docs"])), ("reader", json!([])), ("reader", json!(["a*b"]))]
    {
        let request =
            json!({"name": "x", "role": role, "sha256": Digest::of(b"x"), "collections": collections});
        assert_eq!(
            admin.send("POST", "/v1/tokens", &[], Some(&request)).await.unwrap().status,
            422,
            "{request}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn scoped_token_sees_no_error_of_another_collection_in_health() {
    let world = World::start(2, 1).await;
    let request = json!({"name": "staff", "num_shards": 1, "replication_factor": 1, "config": {"dimensions": 4, "metric": "secret"}});
    let admin = world.control(0, &world.holder("admin"));
    assert_eq!(admin.send("POST", "/v1/collections", &[], Some(&request)).await.unwrap().status, 202);
    let own = world.create("own", "reader --collections staff").await;
    let other = world.create("other", "reader --collections shop").await;
    for node in 0..2 {
        for path in ["/v1/health", "/v1/status"] {
            let report = async |who: &Credentials| {
                let api = world.control(node, who);
                wait_for("the collection's error", DEADLINE, async || {
                    let body = api.get(path).await?.body.to_string();
                    if body.contains("collection_error") { Ok(body) } else { Err(body) }
                })
                .await
            };
            let seen = report(&own).await;
            assert!(seen.contains("secret"), "{seen}");
            let seen = report(&other).await;
            assert!(seen.contains(": [hidden from this token])") && !seen.contains("secret"), "{seen}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn token_that_covers_only_an_alias_can_import_and_export_through_any_node() {
    let world = World::start(1, 1).await;
    world.run("collections create docs-v1 --dimensions 2").await.ok();
    world.run("aliases create docs docs-v1").await.ok();
    world.create("app", "writer --collections docs").await;
    let point = "{\"id\":\"a\",\"vector\":[1.0,2.0]}\n";
    std::fs::write(world.file("in.jsonl"), point).unwrap();
    for (action, file, url) in
        [("import", "in.jsonl", world.cluster.addr(0)), ("export", "out.jsonl", world.nodes[0].addr())]
    {
        let mut command = tokio::process::Command::new(crate::support::process::program("vector-node"));
        command.arg(action).arg(world.file(file)).args(["--collection", "docs", "--url", &url]);
        let output = command.arg("--access").arg(world.file("app.json")).output().await.unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    let exported: Value = serde_json::from_slice(&std::fs::read(world.file("out.jsonl")).unwrap()).unwrap();
    assert_eq!((&exported["id"], &exported["vector"]), (&json!("a"), &json!([1.0, 2.0])));
}
