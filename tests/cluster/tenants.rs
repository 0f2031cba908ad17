//! The routes and file commands of `vector-node` in a partitioned collection, compared with a model after random changes.
//!
//! The property: a response for a partition has all of its matching points, and no others. `PROPTEST_RNG_SEED` chooses the changes.

use std::collections::BTreeMap;
use std::path::Path;

use ruvector_cluster_effort::quick_or_full;
use ruvector_cluster_protocol::hashing::hash_of_key;
use serde_json::{Value, json};

use super::collections::{change, create, post, split};
use crate::support::process::{Process, program};
use crate::support::{ControlCluster, DEADLINE, DataNode, Options, wait_for};

/// Some are prefixes of others, and `.` and `0` are the separator's neighbours.
const TENANTS: [&str; 5] = ["a", "a.", "a0", "ab", "é 文"];
const LOCAL_IDS: [&str; 8] = ["", "/", "1", "2", "3", "a/1", "~", "\u{10ffff}"];
/// This tenant has enough points to be spread.
const LARGE: (&str, usize) = ("a-", 1_000);

struct World {
    nodes: [DataNode; 2],
    /// By id: the first component, and the field `n`.
    points: BTreeMap<String, (usize, usize)>,
    rng: u64,
}

fn ids_in(points: &Value) -> Vec<String> {
    points.as_array().unwrap().iter().map(|point| point["id"].as_str().unwrap().to_owned()).collect()
}

fn merged(mut body: Value, more: &Value) -> Value {
    body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    body
}

impl World {
    fn below(&mut self, bound: usize) -> usize {
        self.rng = hash_of_key(&self.rng.to_string());
        self.rng as usize % bound
    }

    /// Sends a request to any node, and repeats it while that is busy.
    async fn send(&mut self, route: &str, body: Value) -> Value {
        let at = self.below(2);
        let response = wait_for(route, DEADLINE, async || {
            let response = post(&self.nodes[at], "docs", route, body.clone()).await;
            if matches!(response.status, 429 | 503 | 504) {
                Err(format!("{response:?}"))
            } else {
                Ok(response)
            }
        });
        response.await.ok().unwrap_or_else(|error| panic!("{route} {body}: {error}"))
    }

    async fn write(&mut self, tenant: &str, local_ids: Vec<String>) {
        let mut points = Vec::new();
        for id in local_ids {
            let (id, x, n) = (format!("{tenant}/{id}"), self.below(1_000), self.below(1_000));
            points.push(json!({"id": id, "vector": [x, 0, 0, 0], "metadata": {"n": n}}));
            self.points.insert(id, (x, n));
        }
        self.send("vectors", json!({"partition": tenant, "points": points})).await;
    }

    /// Returns the fields that select some or all points of a tenant, and the ids of those.
    fn selection(&mut self, tenant: &str) -> (Value, Vec<String>) {
        let (least, mut fields) = (self.below(2) * self.below(1_000), json!({"partition": tenant}));
        if least > 0 {
            // A filter must not reach into another partition.
            fields["filter"] = json!({"$or": [{"n": {"$gte": least}}, {"$id": "ab/1"}]});
        }
        let own = self.points.iter().filter(|(id, _)| id.split('/').next() == Some(tenant));
        (fields, own.filter(|(id, (_, n))| *n >= least || *id == "ab/1").map(|(id, _)| id.clone()).collect())
    }

    async fn delete(&mut self, tenant: &str) {
        let (fields, ids) = self.selection(tenant);
        assert_eq!(self.send("delete?dry_run=true", fields.clone()).await["deleted"], ids.len(), "{fields}");
        self.send("delete", fields).await;
        self.points.retain(|id, _| ids.binary_search(id).is_err());
    }

    async fn change(&mut self) {
        let [written, updated, deleted] = [(); 3].map(|()| TENANTS[self.below(TENANTS.len())]);
        let ids = (0..8).map(|_| LOCAL_IDS[self.below(LOCAL_IDS.len())].to_owned()).collect();
        self.write(written, ids).await;
        let ((fields, ids), n) = (self.selection(updated), self.below(1_000));
        self.send("update", merged(json!({"set": {"n": n}}), &fields)).await;
        ids.iter().for_each(|id| self.points.get_mut(id).unwrap().1 = n);
        self.delete(deleted).await;
    }

    async fn scroll(&mut self, fields: &Value, limit: usize) -> Vec<String> {
        let (mut request, mut ids) = (merged(json!({"limit": limit}), fields), Vec::new());
        loop {
            let page = self.send("scroll", request.clone()).await;
            for point in page["points"].as_array().unwrap() {
                assert_eq!(point["metadata"]["n"], self.points[point["id"].as_str().unwrap()].1, "{point}");
            }
            ids.extend(ids_in(&page["points"]));
            request["cursor"] = page["next_cursor"].clone();
            if request["cursor"].is_null() {
                return ids;
            }
        }
    }

    /// Checks all reads for each of `tenants`, which has `shards` shards.
    async fn check(&mut self, tenants: &[&str], shards: usize) {
        let (mut searches, mut responses) = (Vec::new(), Vec::new());
        for tenant in tenants.iter().rev() {
            let (fields, mut ids) = self.selection(tenant);
            assert_eq!(self.send("count", fields.clone()).await["count"], ids.len(), "{fields}");
            assert_eq!(self.scroll(&fields, ids.len() / 2 + 1).await, ids, "{fields}");
            let k = 1 + self.below(10);
            ids.sort_by_key(|id| self.points[id].0);
            ids.truncate(k);
            assert_eq!(
                ids_in(&self.send("get", json!({"partition": tenant, "ids": ids})).await["points"]),
                ids
            );
            let search = merged(json!({"vector": [0, 0, 0, 0], "k": k, "with": ["metadata"]}), &fields);
            let response = self.send("search", search.clone()).await;
            assert_eq!(
                (ids_in(&response["results"]), &response["shards_searched"]),
                (ids, &json!(shards)),
                "{search}"
            );
            let stale = self.send("search?consistency=stale", search.clone()).await;
            assert!(
                ids_in(&stale["results"]).iter().all(|id| id.split('/').next() == Some(*tenant)),
                "{stale}"
            );
            searches.push(search);
            responses.push(response);
        }
        assert_eq!(
            self.send("search/batch", json!({"searches": searches})).await["searches"],
            json!(responses)
        );
        let partition = searches[0].as_object_mut().unwrap().remove("partition");
        let batch = json!({"partition": partition, "searches": [searches[0]]});
        assert_eq!(self.send("search/batch", batch).await["searches"][0], responses[0]);
        assert_eq!(self.send("count", json!({})).await["count"], self.points.len());
    }

    async fn check_refusals(&mut self) {
        let cursor =
            self.send("scroll", json!({"partition": LARGE.0, "limit": 1})).await["next_cursor"].clone();
        let refused = async |collection: &str, route: &str, body: Value, status: u16| {
            let response = post(&self.nodes[0], collection, route, body.clone()).await;
            assert_eq!(response.status, status, "{collection}/{route} {body}: {response:?}");
        };
        let search = json!({"vector": [0, 0, 0, 0], "k": 1});
        let by_id = |id: &str| {
            [
                ("vectors", json!({"points": [{"id": id, "vector": [0, 0, 0, 0]}]})),
                ("get", json!({"ids": [id]})),
                ("delete", json!({"ids": [id], "dry_run": true})),
                ("update", json!({"ids": [id], "set": {"n": 1}})),
            ]
        };
        let by_scope = [
            ("search", search.clone()),
            ("search/batch", json!({"searches": [search]})),
            ("count", json!({})),
            ("scroll", json!({})),
            ("delete", json!({"all": true})),
            ("update", json!({"all": true, "set": {"n": 1}})),
        ];
        refused("docs", "delete", json!(["a"]), 400).await;
        let in_a = json!({"partition": "a"});
        for (route, body) in by_scope.into_iter().chain(by_id("a/1")) {
            refused("plain", route, merged(body.clone(), &in_a), 422).await;
            refused("docs", route, merged(json!({"partition": null}), &body), 400).await;
            for field in [
                json!({"partition": ""}),
                json!({"partition": "a/"}),
                json!({"tenant": "a"}),
                json!({"options": in_a}),
            ] {
                refused("docs", route, merged(field, &body), 422).await;
            }
            for name in ["partition", "tenant"] {
                refused("docs", &format!("{route}?{name}=a"), body.clone(), 422).await;
            }
        }
        for (id, fields) in [("ab/1", &in_a), ("1", &json!({})), ("/1", &json!({}))] {
            for (route, body) in by_id(id) {
                refused("docs", route, merged(body, fields), 422).await;
            }
        }
        for (route, body, status) in [
            ("scroll", json!({"cursor": cursor}), 422),
            ("search/batch", json!({"searches": [merged(json!({"partition": "ab"}), &search)]}), 422),
            ("delete", json!({"filter": {}}), 422),
            ("delete", json!({"id": "a/1"}), 422),
            ("delete", json!({"filter": null}), 400),
            ("delete", json!({"ids": null}), 400),
            ("delete", json!({"all": false}), 400),
        ] {
            refused("docs", route, merged(body, &in_a), status).await;
        }
    }

    /// Without their partition, the ids would spare no point.
    async fn check_short_ids(&mut self) {
        self.write("a", LOCAL_IDS.map(str::to_owned).to_vec()).await;
        let filters = [json!({"$id": {"$nin": ["2"]}}), json!({"$not": {"$id": "2"}})];
        for (filter, fields) in filters.into_iter().zip([json!({"partition": "a"}), json!({})]) {
            for (route, body) in [("delete", json!({})), ("update", json!({"set": {"n": 1}}))] {
                let body = merged(merged(json!({"filter": filter}), &fields), &body);
                let response = post(&self.nodes[0], "docs", route, body).await;
                assert_eq!(response.status, 422, "{route} {filter}: {response:?}");
            }
        }
        let whole =
            json!({"partition": "a", "filter": {"$id": {"$nin": ["a/2", "unused"]}}, "dry_run": true});
        assert_eq!(self.send("delete", whole).await["deleted"], LOCAL_IDS.len() - 1);
    }

    /// A short id with the separator looks like a whole one. It counts as whole only if it spares a point.
    async fn check_short_ids_that_are_paths(&mut self) {
        self.write("site", ["guide/1", "guide/2", "site/3", "blog/4"].map(str::to_owned).to_vec()).await;
        self.write("guide", vec!["1".to_owned()]).await;
        self.send("update", json!({"partition": "site", "set": {"tenant": "site"}})).await;
        for fields in [
            json!({"filter": {"$id": {"$ne": "guide/2"}}}),
            // These filters would not select the point `guide/1` anyway.
            json!({"filter": {"tenant": "site", "$id": {"$nin": ["guide/1"]}}}),
            json!({"filter": {"$id": {"$gte": "site/", "$nin": ["guide/1"]}}}),
            json!({"partition": "site", "filter": {"$not": {"$id": "site/3"}}}),
            // There is no partition `blog`.
            json!({"filter": {"tenant": "site", "$not": {"$id": {"$gte": "blog/", "$lt": "blog0"}}}}),
            json!({"filter": {"tenant": "site", "$id": {"$gt": "blog/4"}}}),
        ] {
            for (route, body) in [("delete", json!({})), ("update", json!({"set": {"n": 1}}))] {
                let response = post(&self.nodes[0], "docs", route, merged(body, &fields)).await;
                assert_eq!(response.status, 422, "{route} {fields}: {response:?}");
            }
        }
        let ambiguous = json!({"filter": {"tenant": "site", "$id": {"$ne": "guide/1"}}});
        let response = format!("{:?}", post(&self.nodes[0], "docs", "delete", ambiguous).await);
        assert!(response.contains("where it spares no point"), "{response}");
        for (filter, deleted) in [
            (json!({"tenant": "site", "$id": {"$nin": ["site/guide/1", "site/gone"]}}), 3),
            (json!({"$id": {"$gte": "site/", "$lt": "site0"}}), 4),
            (json!({"$id": {"$ne": "guide/1"}}), self.points.len() - 1),
        ] {
            let response = self.send("delete", json!({"filter": filter, "dry_run": true})).await;
            assert_eq!(response["deleted"], deleted, "{filter}");
        }
    }

    async fn check_round_trip(&mut self) {
        self.write("a", LOCAL_IDS.map(str::to_owned).to_vec()).await;
        let (dir, addr) = (tempfile::tempdir().unwrap(), self.nodes[0].addr());
        let file = dir.path().join("a.jsonl");
        let run = async |verb: &str, collection: &str, code: i32| {
            let args = [
                verb,
                file.to_str().unwrap(),
                "--collection",
                collection,
                "--partition",
                "a",
                "--url",
                &addr,
            ];
            let mut command = Process::spawn(
                verb,
                &program("vector-node"),
                &args.map(str::to_owned),
                &dir.path().join(verb),
            );
            assert_eq!(command.exit_status(DEADLINE).await.code(), Some(code), "{}", command.log());
            std::fs::read_to_string(&file).unwrap()
        };
        let exported = run("export", "docs", 0).await;
        assert_eq!(exported.lines().count(), LOCAL_IDS.len());
        self.send("delete", json!({"partition": "a"})).await;
        assert_eq!(self.send("count", json!({"partition": "a"})).await["count"], 0);
        for (verb, collection, code) in
            [("export", "plain", 2), ("import", "plain", 2), ("import", "docs", 0), ("export", "docs", 0)]
        {
            assert_eq!(run(verb, collection, code).await, exported);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_route_covers_exactly_the_points_of_its_partition() {
    let cluster = ControlCluster::start_with(Options { count: 1, ..Options::default() }).await;
    let nodes = ["d1", "d2"].map(|name| DataNode::start_for(0, &cluster, name));
    cluster.wait_for_healthy(2).await;
    let layout = json!({"num_shards": 1, "replication_factor": 1});
    let shard = create(&cluster, "docs", merged(json!({"partition_separator": "/"}), &layout)).await;
    create(&cluster, "plain", layout).await;
    let rng = hash_of_key(&std::env::var("PROPTEST_RNG_SEED").unwrap_or_default());
    let mut world = World { nodes, points: BTreeMap::new(), rng };
    world.write(LARGE.0, (0..LARGE.1).map(|n| n.to_string()).collect()).await;
    for shards in [1, 2] {
        if shards == 2 {
            wait_for("the report of the large tenant", DEADLINE, async || {
                let details: Value = cluster.any().get_as(&format!("/v1/shards/{shard}")).await?;
                if details["vectors"] == world.points.len() { Ok(()) } else { Err(details.to_string()) }
            })
            .await;
            split(&cluster, "docs", shard).await;
            for node in &world.nodes {
                let search = json!({"partition": LARGE.0, "vector": [0, 0, 0, 0], "k": 1});
                wait_for("the cut", DEADLINE, async || {
                    let found: Value = post(node, "docs", "search", search.clone()).await.ok()?;
                    if found["shards_searched"] == 2 { Ok(()) } else { Err(found.to_string()) }
                })
                .await;
            }
        }
        for tenant in TENANTS {
            world.write(tenant, LOCAL_IDS.map(str::to_owned).to_vec()).await;
        }
        for _ in 0..quick_or_full(2, 5) {
            world.change().await;
            world.check(&TENANTS, 1).await;
        }
        world.check(&[LARGE.0], shards).await;
    }
    world.check_refusals().await;
    world.check_short_ids().await;
    world.check_short_ids_that_are_paths().await;
    world.check_round_trip().await;
    world.delete(LARGE.0).await;
    let all: Vec<String> = world.points.keys().cloned().collect();
    assert_eq!(world.scroll(&json!({}), 500).await, all);
}

/// Whether a file below `path` has `text`. The node may remove files meanwhile.
fn is_in_files(path: &Path, text: &str) -> bool {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| is_in_files(&entry.path(), text)),
        Err(_) => std::fs::read(path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(text)),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_removes_a_deleted_tenant_from_the_files_of_all_copies() {
    let cluster = ControlCluster::start_with(Options { count: 1, ..Options::default() }).await;
    let nodes = ["d1", "d2"].map(|name| DataNode::start_for(0, &cluster, name));
    cluster.wait_for_healthy(2).await;
    let layout = json!({"num_shards": 1, "replication_factor": 2, "partition_separator": "/"});
    let shard = create(&cluster, "docs", layout).await;
    cluster.wait_for_healthy(2).await;
    let mut world = World { nodes, points: BTreeMap::new(), rng: 1 };
    let point = |tenant: &str| json!({"id": format!("{tenant}/1"), "vector": [0, 0, 0, 0], "metadata": {"text": format!("text of {tenant}")}});
    world.send("vectors", json!({"points": [point("acme"), point("globex")]})).await;
    let copies_with = |world: &World, text: &str| {
        world.nodes.iter().filter(|node| is_in_files(node.folder(), text)).count()
    };
    wait_for("both copies to flush", DEADLINE, async || {
        let copies = copies_with(&world, "text of acme");
        if copies == 2 { Ok(()) } else { Err(format!("{copies} of 2 have the text")) }
    })
    .await;
    world.send("delete", json!({"partition": "acme"})).await;

    let started =
        change(&cluster, "POST", "/v1/verifications", json!({"shard": shard, "compact": true})).await;
    let ended = wait_for("the verification", DEADLINE, async || {
        let now: Value = cluster.any().get_as(&format!("/v1/verifications/{}", started["id"])).await?;
        if now["status"] == "running" { Err(now.to_string()) } else { Ok(now) }
    })
    .await;
    assert_eq!((&ended["status"], &ended["compact"]), (&json!("intact"), &json!(true)), "{ended}");
    assert_eq!(["text of acme", "text of globex"].map(|text| copies_with(&world, text)), [0, 2]);
    assert_eq!(world.send("count", json!({})).await["count"], 1);
}
