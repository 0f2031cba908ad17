//! Certificates and files of an external CA that must be refused.

use std::path::Path;

use ruvector_cluster_local::pki::{Pki, Request};
use ruvector_cluster_security::{Https, NodeKind, files, send};
use serde_json::json;

use crate::security::external::{TRUST, request_for};
use crate::security::world::{World, api, wait_for_status};
use crate::support::process::program;
use crate::support::{Api, DEADLINE, DataNode, wait_for};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Port {
    Control,
    Raft,
    Data,
}

/// A certificate that no port may accept from a caller that poses as d1, or as a control node.
struct Wrong {
    /// The name of its directory.
    name: &'static str,
    request: Request,
    /// A part of the response and of the log line.
    reason: &'static str,
}

fn wrong_certificates() -> Vec<Wrong> {
    let valid = || request_for("n9");
    let named = |prefixes: &[&str]| Request {
        names: prefixes.iter().map(|prefix| format!("DNS:{prefix}.{TRUST}")).collect(),
        ..valid()
    };
    let web_server = Request { names: vec!["DNS:www.acme.test".to_owned()], ..valid() };
    let uri = Request { names: vec![format!("URI:ruvector://{TRUST}/control/n9")], ..valid() };
    let case = |name, request, reason| Wrong { name, request, reason };
    vec![
        case("service", web_server, "another service"),
        case("uri", uri, "another service"),
        case("cluster", Request::node("control", "n1", "other.acme.test"), "another cluster"),
        case("wildcard", named(&["*", "*.control"]), "wildcard"),
        case("beside-wildcard", named(&["control", "n9.control", "*.data"]), "wildcard"),
        case("two-ids", named(&["control", "n8.control", "n9.control"]), "more than one identity"),
        case("two-kinds", named(&["control", "n9.control", "data", "d1.data"]), "more than one identity"),
        case("usage", Request { usages: "serverAuth", ..valid() }, "extended key usage clientAuth"),
        case("expired", Request { from_s: -7_200, until_s: -3_600, ..valid() }, "expired at"),
        case("denied", valid(), "an admin has denied the certificate of control:n9"),
        case("gone", request_for("gone"), "node:gone was removed from the cluster"),
        // A valid certificate of a data node: at the Raft port, and under another node's name at the other two.
        case("other", request_for("other"), "node:other"),
    ]
}

/// Sends a request with `curl`, since our own client refuses to load a wrong certificate. Returns the status, which is 0 without a
/// response, and the body. `from` is the caller's address.
async fn call(world: &World, port: Port, files: &Path, from: &str) -> (u16, String) {
    let (kind, addr, path) = match port {
        Port::Control => ("control", world.cluster.addr(0), "/v1/nodes/d1/assignments"),
        Port::Raft => ("control", world.cluster.peer_addr(0), "/peer/v1/hello"),
        Port::Data => ("data", world.nodes[0].addr(), "/peer/v1/shards/99/messages"),
    };
    let mut curl = tokio::process::Command::new("curl");
    curl.current_dir(files).kill_on_drop(true);
    curl.args("-q -s --http1.1 --noproxy * --max-time 20 -w \n%{http_code}".split(' '));
    curl.args("--cacert ca.pem --cert tls.crt --key tls.key".split(' '));
    curl.args(["--interface", from, "--connect-to", &format!("::{addr}")]);
    if port != Port::Control {
        // Nobody has this shard, so the message is harmless if it is accepted.
        let message = json!({"from": "d1", "request": {"type": "adopt", "epoch": 9, "marks": []}});
        curl.args(["-H", "Content-Type: application/json", "-d", &message.to_string()]);
    }
    let output = curl.arg(format!("https://{kind}.{TRUST}{path}")).output().await.unwrap();
    let output = String::from_utf8_lossy(&output.stdout);
    let (body, status) = output.rsplit_once('\n').unwrap();
    (status.parse().unwrap(), body.to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn each_port_refuses_each_wrong_certificate_and_logs_why() {
    let (world, pki) = World::start_external(1, 1).await;
    let cases = wrong_certificates();
    for case in &cases {
        pki.issue(&case.request, &world.tls_dir(case.name));
    }
    world.run("security deny tls/denied/tls.crt").await.ok();
    world.register_and_remove("gone").await;
    wait_for_status(&world.control(0, &world.certificate_of("gone")), "/v1/map", 401).await;
    world.wait_for_roster().await;

    for (column, port) in [Port::Control, Port::Raft, Port::Data].into_iter().enumerate() {
        let rightful = world.tls_dir(if port == Port::Raft { "n1" } else { "d1" });
        let (status, body) = call(&world, port, &rightful, "127.0.0.1").await;
        let is_accepted = status != 0 && (port == Port::Raft || ![401, 403].contains(&status));
        assert!(is_accepted, "{port:?} refuses a valid certificate: {status} {body}");

        for (row, Wrong { name, reason, .. }) in cases.iter().enumerate() {
            // The log has one line a minute for each caller, so each cell calls from its own loopback address.
            let from = format!("127.0.{}.{}", column + 1, row + 10);
            let (status, body) = call(&world, port, &world.tls_dir(name), &from).await;
            let expected = match port {
                Port::Raft => 0,
                Port::Control | Port::Data if *name == "other" => 403,
                Port::Control | Port::Data => 401,
            };
            assert_eq!(status, expected, "{name} at {port:?}: {body}");
            // A data node compares the sender's name only after the authorization, and logs no address then.
            let is_sender = port == Port::Data && *name == "other";
            let logged =
                if is_sender { [*reason, "names d1 as its sender"] } else { [from.as_str(), *reason] };
            assert!(port == Port::Raft || body.contains(logged[1]), "{name} at {port:?}: {body}");
            world.wait_for_log(if port == Port::Data { "d1" } else { "n1" }, &logged).await;
        }
    }
}

/// Opens a watch with the certificate of `id`.
async fn open_watch(world: &World, id: &str) -> reqwest::Response {
    let tls = Https::new(&world.certificate_of(id), NodeKind::Control);
    let api = world.cluster.any();
    let request = api.http().get(format!("{}/v1/watch", api.base())).header("Accept", "text/event-stream");
    let watch = send(Some(&tls), request).await.unwrap();
    assert_eq!(watch.status(), 200);
    assert_eq!(watch.headers()["content-type"], "text/event-stream");
    watch
}

async fn assert_ends(mut watch: reqwest::Response) {
    let reading = async { while let Ok(Some(_)) = watch.chunk().await {} };
    tokio::time::timeout(DEADLINE / 3, reading).await.expect("the watch stays open");
}

#[tokio::test(flavor = "multi_thread")]
async fn denial_and_removal_end_open_connections_until_a_renewal_or_a_readmission() {
    let (world, pki) = World::start_external(1, 0).await;
    for id in ["n9", "gone"] {
        world.issue_to(&pki, id);
    }
    let raft = api(&world.cluster.peer_addr(0), NodeKind::Control, Some(&world.certificate_of("n9")));
    raft.get("/").await.unwrap();
    let watch = open_watch(&world, "n9").await;
    world.run("security deny tls/n9/tls.crt").await.ok();
    assert_ends(watch).await;
    wait_for("the Raft port to close", DEADLINE, async || raft.get("/").await.err().ok_or("it responds"))
        .await;
    world.issue_to(&pki, "n9");
    wait_for_status(&world.control(0, &world.certificate_of("n9")), "/v1/map", 200).await;
    world.run("security deny tls/n1/tls.crt").await.fails(1, &["n1", "--anyway"]);

    let watch = open_watch(&world, "gone").await;
    world.register_and_remove("gone").await;
    assert_ends(watch).await;
    world.issue_to(&pki, "gone");
    let renewed = world.control(0, &world.certificate_of("gone"));
    assert!(wait_for_status(&renewed, "/v1/map", 401).await.contains("security readmit data gone"));
    world.run("security readmit data gone").await.ok();
    wait_for_status(&renewed, "/v1/map", 200).await;
}

/// The node that was down still bars the leader's name, so it can't learn of the readmission from the log.
#[tokio::test(flavor = "multi_thread")]
async fn control_node_that_missed_a_readmission_follows_the_readmitted_leader() {
    let (mut world, _pki) = World::start_external(3, 0).await;
    world.run_until_ok("leader transfer --to n1").await;
    // A voter that is down would keep the leader from promoting n2 again.
    world.run_until_ok("members add n3 --learner-only").await;
    world.run_until_ok("members remove n2").await;
    world.cluster.kill(1);
    std::fs::remove_dir_all(world.cluster.data_dir(1)).unwrap();
    let n2_at_n3 = world.control(2, &world.certificate_of("n2"));
    let refusal = wait_for_status(&n2_at_n3, "/v1/cluster?consistency=stale", 401).await;
    assert!(refusal.contains("security readmit control n2"), "{refusal}");

    world.cluster.kill(2);
    world.run_until_ok("security readmit control n2").await;
    world.spawn_external_control(1, &[]);
    wait_for_status(&Api::new(&world.cluster.addr(1)), "/readyz", 200).await;
    world.run_until_ok("members add n2").await;
    world.run_until_ok("leader transfer --to n2").await;

    world.spawn_external_control(2, &[]);
    world.cluster.wait_for_leader().await;
    wait_for_status(&n2_at_n3, "/v1/map", 200).await;
}

/// A way to damage a node's files.
#[derive(Clone, Copy, Debug)]
enum Damage {
    Missing(&'static str),
    Truncated(&'static str),
    AnotherKey,
    AnotherRoot,
    AnotherNode,
}

const DAMAGES: [Damage; 9] = [
    Damage::Missing("ca.pem"),
    Damage::Missing("tls.crt"),
    Damage::Missing("tls.key"),
    Damage::Truncated("ca.pem"),
    Damage::Truncated("tls.crt"),
    Damage::Truncated("tls.key"),
    Damage::AnotherKey,
    Damage::AnotherRoot,
    Damage::AnotherNode,
];

impl Damage {
    /// Replaces the files of `id` with a damaged copy of those in `tls/ID-intact`. Returns the file that the error must name, and
    /// its reason.
    fn apply(self, world: &World, id: &str) -> [String; 2] {
        let dir = world.tls_dir(id);
        let copy = |from: &str, file: &str| {
            let text = std::fs::read_to_string(world.tls_dir(from).join(file)).unwrap();
            files::write_private(&dir.join(file), &text).unwrap();
        };
        for file in ["ca.pem", "tls.crt", "tls.key"] {
            copy(&format!("{id}-intact"), file);
        }
        let (file, reason) = match self {
            Self::Missing(file) => {
                std::fs::remove_file(dir.join(file)).unwrap();
                (file, "can't be read")
            }
            Self::Truncated(file) => {
                let text = std::fs::read_to_string(dir.join(file)).unwrap();
                files::write_private(&dir.join(file), &text[..100]).unwrap();
                (file, "truncated")
            }
            Self::AnotherKey => {
                copy("other", "tls.key");
                ("tls.key", "is not the private key")
            }
            Self::AnotherRoot => {
                copy("foreign", "ca.pem");
                ("ca.pem", "is not signed by")
            }
            Self::AnotherNode => {
                copy("other", "tls.crt");
                copy("other", "tls.key");
                ("tls.crt", "belongs to data node other")
            }
        };
        [dir.join(file).display().to_string(), reason.to_owned()]
    }
}

/// Issues the files that [`Damage::apply`] copies.
fn prepare_damages(world: &World, pki: &Pki) {
    for id in ["n1", "d1"] {
        pki.issue(&request_for(id), &world.tls_dir(&format!("{id}-intact")));
    }
    world.issue_to(pki, "other");
    world.issue_to(&world.new_pki("foreign"), "foreign");
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_files_stop_a_start_with_an_error_that_names_the_file() {
    let mut world = World::without_ca(1);
    let pki = world.new_pki("company");
    prepare_damages(&world, &pki);
    world.nodes.push(DataNode::prepare(&world.cluster, "d1"));
    let control = format!("server {}", world.cluster.server_flags(0).join(" "));
    let data = format!(
        "--node-id d1 --data-dir d1 --dimensions 4 --listen {} --coordinators {}",
        world.nodes[0].addr(),
        world.cluster.addrs()
    );
    for (id, binary, start) in [("n1", "ruvector-cluster", control), ("d1", "vector-node", data)] {
        world.issue_to(&pki, id);
        for damage in DAMAGES {
            let [file, reason] = damage.apply(&world, id);
            let line = format!("{start} {}", world.flags_of(id));
            // systemd restarts a node after 1, but not after 2, and the issuer may still deliver.
            world.run_program(&program(binary), &line, &[]).await.fails(1, &[&file, &reason]);
            let check = world.run_with(&format!("security check {}", world.flags_of(id)), &[]).await;
            // The command doesn't know which node the files are meant for.
            let is_valid = matches!(damage, Damage::AnotherNode);
            assert_eq!(check.code, i32::from(!is_valid), "{damage:?}: {check:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn running_nodes_keep_their_old_files_while_the_new_ones_are_bad() {
    let (world, pki) = World::start_external(1, 1).await;
    prepare_damages(&world, &pki);
    let admin = world.holder("admin");
    // Each step takes two rounds of reloading, so this takes one damage of each kind.
    for damage in [Damage::AnotherKey, Damage::Truncated("tls.crt"), Damage::Missing("ca.pem")] {
        let expected = ["n1", "d1"].map(|id| damage.apply(&world, id));
        let is_expected = |fault: &String| {
            expected.iter().any(|parts| parts.iter().all(|part| fault.contains(part.as_str())))
        };
        world.wait_for_all("the fault", |report| report.fault.as_ref().is_some_and(is_expected)).await;
        // These clients are new, so each needs a handshake.
        assert_eq!(world.control(0, &admin).get("/v1/map").await.unwrap().status, 200, "{damage:?}");
        assert_eq!(world.data(0, &admin).get("/v1/stats").await.unwrap().status, 200, "{damage:?}");
        world.wait_for_page("/v1/health", &["security_files", &expected[0][0]]).await;
        for id in ["n1", "d1"] {
            world.issue_to(&pki, id);
        }
        world.wait_for_all("no fault", |report| report.fault.is_none()).await;
    }
    for id in ["n1", "d1"] {
        world.wait_for_log(id, &["cannot reload the certificate files"]).await;
        world.wait_for_log(id, &["installed new certificate files"]).await;
    }
}
