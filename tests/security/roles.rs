//! Each caller against each route. The expected permissions are listed here, independently of the route table.

use std::collections::BTreeSet;

use ruvector_cluster::unstable::api::ROUTES;
use ruvector_cluster_raft::transport::RpcKind;
use ruvector_cluster_security::{Credentials, NodeKind};
use serde_json::json;

use crate::security::world::{World, api};
use crate::support::{Api, DEADLINE, wait_for};

/// `own` is the data node that the path names, and `other` another one. `nobody` has TLS alone, and `plain` not even that.
const CONTROL_NODE: &str = "
    GET    /livez                         plain nobody join reader writer operator admin own other control
    GET    /readyz                        plain nobody join reader writer operator admin own other control
    GET    /                              plain nobody join reader writer operator admin own other control
    GET    /ui                            plain nobody join reader writer operator admin own other control
    GET    /ui/                           plain nobody join reader writer operator admin own other control
    GET    /ui/{id}                       plain nobody join reader writer operator admin own other control
    GET    /openapi.json                  plain nobody join reader writer operator admin own other control
    GET    /v1/openapi.json               plain nobody join reader writer operator admin own other control
    GET    /v1/status                     reader writer operator admin control
    GET    /metrics                       reader writer operator admin control
    GET    /version                       reader writer operator admin control
    GET    /v1/map                        reader writer operator admin own other control
    GET    /v1/map/changes                reader writer operator admin own other control
    GET    /v1/watch                      reader writer operator admin own other control
    GET    /v1/route                      reader writer operator admin own other control
    POST   /v1/route                      reader writer operator admin own other control
    GET    /v1/cluster                    reader writer operator admin own other control
    GET    /v1/health                     reader writer operator admin own other control
    GET    /v1/collections/{id}           reader writer operator admin own other control
    GET    /v1/shards                     reader writer operator admin control
    GET    /v1/collections                reader writer operator admin control
    GET    /v1/shards/{id}                reader writer operator admin control
    GET    /v1/shards/{id}/explain        reader writer operator admin control
    GET    /v1/verifications/{id}         reader writer operator admin control
    GET    /v1/nodes                      reader writer operator admin control
    GET    /v1/nodes/{id}                 reader writer operator admin control
    GET    /v1/migrations                 reader writer operator admin control
    GET    /v1/migrations/{id}            reader writer operator admin control
    GET    /v1/rebalance/policy           reader writer operator admin control
    GET    /v1/settings                   reader writer operator admin own other control
    GET    /v1/cluster-file               reader writer operator admin control
    POST   /v1/cluster-file/diff          reader writer operator admin control
    GET    /v1/hotspots                   reader writer operator admin control
    GET    /v1/resources                  reader writer operator admin control
    GET    /v1/events                     reader writer operator admin control
    GET    /v1/members                    reader writer operator admin control
    GET    /v1/hello                      reader writer operator admin control
    GET    /v1/troubles                   reader writer operator admin control
    GET    /v1/statuses                   reader writer operator admin control
    PUT    /v1/nodes/{id}                 own admin control
    POST   /v1/nodes/{id}/heartbeat       own admin control
    GET    /v1/nodes/{id}/assignments     own admin control
    POST   /v1/nodes/{id}/reports         own admin control
    POST   /v1/nodes/{id}/starting        own admin control
    POST   /v1/nodes/{id}/history         own admin control
    POST   /v1/nodes/{id}/roster          own admin control
    POST   /v1/nodes/{id}/certificate     join own admin control
    PATCH  /v1/nodes/{id}                 operator admin control
    DELETE /v1/nodes/{id}                 operator admin control
    POST   /v1/nodes/{id}/drain           operator admin control
    DELETE /v1/nodes/{id}/drain           operator admin control
    POST   /v1/nodes/{id}/maintenance     operator admin control
    DELETE /v1/nodes/{id}/maintenance     operator admin control
    POST   /v1/node-set/status            reader writer operator admin control
    POST   /v1/node-set/drain             operator admin control
    POST   /v1/node-set/undrain           operator admin control
    POST   /v1/node-set/maintenance       operator admin control
    POST   /v1/node-set/end-maintenance   operator admin control
    POST   /v1/shards/{id}/split          operator admin control
    DELETE /v1/shards/{id}/split          operator admin control
    POST   /v1/verifications              operator admin control
    POST   /v1/migrations                 operator admin control
    DELETE /v1/migrations/{id}            operator admin control
    POST   /v1/rebalance                  operator admin control
    POST   /v1/rebalance/what-if          operator admin control
    PUT    /v1/rebalance/policy           operator admin control
    POST   /v1/rebalance/pause            operator admin control
    POST   /v1/rebalance/resume           operator admin control
    POST   /v1/leader/transfer            operator admin control
    POST   /v1/shards/{id}/force-primary  admin control
    POST   /v1/nodes/{id}/discard         admin control
    PATCH  /v1/settings                   manager admin control
    POST   /v1/cluster-file/apply         manager admin control
    POST   /v1/collections                manager admin control
    PATCH  /v1/collections/{id}           manager admin control
    DELETE /v1/collections/{id}           manager admin control
    POST   /v1/collections/{id}/undrop    admin control
    POST   /v1/collections/{id}/backups   reader writer operator admin control
    POST   /v1/collections/{id}/restores  writer admin control
    DELETE /v1/collections/{id}/restores  writer admin control
    POST   /v1/aliases                    manager admin control
    POST   /v1/cluster/resume             admin control
    POST   /v1/cluster/adopt              admin control
    POST   /v1/cluster/upgrade            admin control
    GET    /v1/snapshot                   admin control
    POST   /v1/members                    admin control
    DELETE /v1/members/{id}               admin control
    GET    /v1/debug                      admin control
    GET    /v1/tokens                     admin control
    POST   /v1/tokens                     admin control
    DELETE /v1/tokens/{id}                admin control
    GET    /v1/security                   admin control
    POST   /v1/security/enforce           admin control
    POST   /v1/security/move              admin control
    POST   /v1/security/deny              admin control
    POST   /v1/security/readmit           admin control
    POST   /v1/security/gossip-key        admin control
    POST   /v1/nodes/{id}/rekey           admin control
    POST   /v1/security/report            control
    POST   /v1/security/sync              control
    POST   /v1/self                       control
    POST   /v1/vector-count               control
    POST   /v1/lowered                    control
    POST   /v1/told                       control";

const DATA_NODE: &str = "
    GET    /livez                         plain nobody join reader writer operator admin own other control
    GET    /readyz                        plain nobody join reader writer operator admin own other control
    GET    /metrics                       reader writer operator admin control
    GET    /v1/debug                      admin control
    GET    /v1/coordinators               reader writer operator admin own other control
    GET    /v1/stats                      reader writer operator admin control
    GET    /v1/vectors/{id}               reader writer operator admin control
    POST   /v1/search                     reader writer operator admin control
    POST   /v1/search/batch               reader writer operator admin control
    POST   /v1/get                        reader writer operator admin control
    POST   /v1/count                      reader writer operator admin control
    POST   /v1/scroll                     reader writer operator admin control
    GET    /v1/info                       reader writer operator admin control
    GET    /v1/openapi.json               reader writer operator admin control
    GET    /openapi.json                  reader writer operator admin control
    POST   /v1/vectors                    writer admin control
    POST   /v1/delete                     writer admin control
    POST   /v1/update                     writer admin control
    DELETE /v1/vectors/{id}               writer admin control
    GET    /v1/collections/{collection}/vectors/{id}  reader writer operator admin control
    POST   /v1/collections/{collection}/search        reader writer operator admin control
    POST   /v1/collections/{collection}/search/batch  reader writer operator admin control
    POST   /v1/collections/{collection}/get           reader writer operator admin control
    POST   /v1/collections/{collection}/count         reader writer operator admin control
    POST   /v1/collections/{collection}/scroll        reader writer operator admin control
    GET    /v1/collections/{collection}/info          reader writer operator admin control
    POST   /v1/collections/{collection}/vectors       writer admin control
    POST   /v1/collections/{collection}/delete        writer admin control
    POST   /v1/collections/{collection}/update        writer admin control
    DELETE /v1/collections/{collection}/vectors/{id}  writer admin control
    GET    /v1/raw/pieces                reader writer operator admin control
    POST   /v1/raw/read                  reader writer operator admin control
    POST   /v1/raw/states                reader writer operator admin control
    POST   /v1/raw/write-missing         writer admin control
    GET    /v1/collections/{collection}/raw/pieces   reader writer operator admin control
    POST   /v1/collections/{collection}/raw/read     reader writer operator admin control
    POST   /v1/collections/{collection}/raw/states   reader writer operator admin control
    POST   /v1/collections/{collection}/raw/write-missing writer admin control
    POST   /peer/v1/{*path}               own other control";

/// The value that replaces `{*path}`.
const PEER_CALLS: [&str; 6] =
    ["hello", "search", "shards/0/messages", "shards/0/writes", "shards/0/reads", "at/c/d1/hello"];

/// Method, path and callers. A manager may use every route that an operator may.
fn rows(table: &str) -> impl Iterator<Item = (&str, &str, Vec<&str>)> {
    table.trim().lines().map(|line| {
        let mut words = line.split_whitespace();
        let method = words.next().unwrap();
        let path = words.next().unwrap();
        let mut callers: Vec<&str> = words.collect();
        if callers.contains(&"operator") {
            callers.push("manager");
        }
        (method, path, callers)
    })
}

#[test]
fn tables_cover_every_route() {
    let known: BTreeSet<_> = rows(CONTROL_NODE).map(|(method, path, _)| (method, path)).collect();
    assert_eq!(known, ROUTES.iter().map(|route| (route.method, route.path)).collect());
    let mut served = BTreeSet::new();
    let routers = [
        include_str!("../../crates/vector-node/src/api.rs"),
        include_str!("../../crates/server/src/http.rs"),
    ];
    for line in routers.into_iter().flat_map(str::lines).filter(|line| line.contains(".route(")) {
        let has = |method: &&str| line.contains(&format!("{}(", method.to_lowercase()));
        let path = line.split('"').nth(1).unwrap();
        // The operations of a collection are served under two prefixes.
        let prefixes: &[&str] =
            if path.starts_with('/') { &[""] } else { &["/v1/", "/v1/collections/{collection}/"] };
        for method in ["GET", "PUT", "POST", "PATCH", "DELETE", "ANY"].into_iter().filter(has) {
            served.extend(prefixes.iter().map(|prefix| (method, format!("{prefix}{path}"))));
        }
    }
    assert_eq!(served, rows(DATA_NODE).map(|(method, path, _)| (method, path.to_owned())).collect());
}

/// A write has a body that no route accepts, so it reaches its handler on the leader but has no effect.
async fn try_all(table: &str, api: &Api, caller: &str) {
    for (method, path, allowed) in rows(table) {
        let query = if matches!(path, "/v1/watch" | "/v1/map/changes") { "?from=0&wait_ms=1" } else { "" };
        let path = path.replace("{collection}", "default");
        let paths = PEER_CALLS.map(|call| path.replace("{id}", "7").replace("{*path}", call) + query);
        let methods = [method].into_iter().chain((method == "GET").then_some("HEAD"));
        for (method, path) in
            methods.flat_map(|method| BTreeSet::from_iter(&paths).into_iter().map(move |path| (method, path)))
        {
            let body = (!matches!(method, "GET" | "HEAD")).then(|| json!("no object"));
            let response = wait_for("a decision", DEADLINE, async || {
                let response = api.send(method, path, &[], body.as_ref()).await?;
                if response.status >= 503 { Err(format!("{response:?}")) } else { Ok(response) }
            })
            .await;
            let is_right = match caller {
                _ if allowed.contains(&caller) => {
                    matches!(response.status, 200 | 204 | 307 | 400 | 404 | 410 | 421)
                }
                "plain" | "nobody" => {
                    response.status == 401
                        && response.header("www-authenticate") == Some(r#"Bearer realm="ruvector-cluster""#)
                }
                _ => response.status == 403 && (method == "HEAD" || response.body["code"] == "forbidden"),
            };
            assert!(is_right, "{caller}: {method} {}{path}: {response:?}", api.base());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_caller_gets_its_routes_and_no_other_on_every_port() {
    let world = World::start(2, 1).await;
    let mut callers: Vec<(&str, Option<Credentials>)> = vec![
        ("plain", None),
        ("nobody", Some(world.nobody())),
        ("join", Some(world.holder("join"))),
        ("admin", Some(world.holder("admin"))),
        ("own", Some(world.join("7").await.1)),
        ("other", Some(world.join("8").await.1)),
        ("control", Some(world.control_certificate())),
    ];
    for role in ["reader", "writer", "operator", "manager"] {
        callers.push((role, Some(world.create(role, role).await)));
    }
    for (caller, who) in &callers {
        // The leader and a follower.
        for node in world.cluster.running() {
            try_all(CONTROL_NODE, &api(&world.cluster.addr(node), NodeKind::Control, who.as_ref()), caller)
                .await;
        }
        try_all(DATA_NODE, &api(&world.nodes[0].addr(), NodeKind::Data, who.as_ref()), caller).await;
        for kind in RpcKind::ALL {
            assert_eq!(
                world.peer_port_responds(kind.name(), who.as_ref()).await,
                *caller == "control",
                "{caller}: {kind:?}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn probes_get_the_status_alone_and_scrapers_need_a_flag() {
    let mut world = World::prepare(1).await;
    world.spawn_control(0, &["--open-metrics"]);
    let plain = world.cluster.any();
    crate::security::world::wait_for_status(&plain, "/readyz", 200).await;
    let ready = plain.get("/readyz").await.unwrap();
    assert_eq!((ready.body.as_str(), ready.header("x-cluster-id")), (Some("OK"), None));
    world.wait_for_page("/metrics", &["certificate_end_timestamp_seconds{kind=\"ca\"}"]).await;
    let bearer = format!("Bearer {}", world.access("admin").token.unwrap().expose());
    let in_plain = plain.send("GET", "/v1/map", &[("authorization", &bearer)], None).await.unwrap();
    assert!(in_plain.status == 401 && in_plain.body.to_string().contains("without TLS"), "{in_plain:?}");
}
