//! Compares a cluster with a brute-force model under random writes, updates, deletes, restarts, crashes and moves.
//!
//! PROPTEST_RNG_SEED determines the requests and the faults, but not their timing.

mod filter;

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::*;
use filter::{Fields, Filter};

/// With this many ids, a search with a small `k` and `ef` uses a shard's graph instead of scanning it.
const IDS: usize = 900;
/// The page size of the scroll that stays open. It is small enough for the scroll to outlast all faults.
const PAGE: usize = 5;
/// The rounding error that a cosine score may have. The other metrics have no ties that rounding could break.
const TOLERANCE: f64 = 1e-5;

fn pick<T: Copy>(rng: &mut StdRng, items: &[T]) -> T {
    items[rng.random_range(0..items.len())]
}

/// A point of the model.
struct Point {
    vector: Vec<f32>,
    fields: Fields,
}

/// The position of a scroll.
#[derive(Default)]
struct Scroll {
    cursor: Value,
    returned: Vec<String>,
}

/// What the cluster must contain, and the client that changes and checks it.
struct Model {
    rng: StdRng,
    metric: &'static str,
    points: BTreeMap<String, Point>,
    /// The nodes that are running.
    nodes: Vec<&'static str>,
    open_scroll: Scroll,
    /// The points that have existed since that scroll began.
    throughout: BTreeSet<String>,
    /// The number of hits of approximate searches, and how many of them an exact search could also return.
    approximate_hits: (usize, usize),
}

/// Generates random requests.
impl Model {
    fn node(&mut self) -> &'static str {
        pick(&mut self.rng, &self.nodes)
    }

    fn ids(&mut self, count: usize) -> Vec<String> {
        (0..count).map(|_| format!("p{}", self.rng.random_range(0..IDS))).collect()
    }

    /// The components are small integers, so ties are common.
    fn vector(&mut self) -> (Vec<f32>, Value) {
        let vector: Vec<f32> =
            (0..DIMENSIONS).map(|_| pick(&mut self.rng, &[-3.0, -1.0, 1.0, 2.0, 4.0])).collect();
        let encoded = if self.rng.random() { json!(vector) } else { json!(base64_of(&vector)) };
        (vector, encoded)
    }

    fn with(&mut self) -> Value {
        let choices =
            [json!(null), json!([]), json!(["metadata"]), json!(["vector"]), json!(["vector", "metadata"])];
        choices[self.rng.random_range(0..choices.len())].clone()
    }

    fn filter(&mut self) -> Filter {
        if self.rng.random_ratio(1, 3) { Filter::none() } else { Filter::random(&mut self.rng, 2) }
    }

    fn search(&mut self) -> (Vec<f32>, Filter, Value) {
        let ((vector, encoded), filter, with) = (self.vector(), self.filter(), self.with());
        let (k, ef) = (pick(&mut self.rng, &[1, 2, 5, 30]), pick(&mut self.rng, &[None, Some(4), Some(4)]));
        let exact: bool = self.rng.random();
        let body =
            json!({"vector": encoded, "k": k, "filter": filter.json, "with": with, "exact": exact, "ef": ef});
        (vector, filter, body)
    }
}

/// Changes the cluster and the model.
impl Model {
    /// Sends a change until it is acknowledged. Requires the response `expected` unless an earlier attempt may have taken effect.
    async fn change(&mut self, cluster: &Cluster, path: &str, body: Value, expected: Value) {
        let node = self.node();
        let (status, response) = cluster.post(node, path, &body).await;
        if response["code"] == "outcome_unknown" {
            cluster.query(node, path, &body).await;
        } else {
            assert_eq!((status, response), (200, expected), "{node}: {body}");
        }
    }

    async fn write(&mut self, cluster: &Cluster, ids: Vec<String>) {
        let mut points = Vec::new();
        for id in ids {
            let ((mut vector, mut encoded), fields) = (self.vector(), Fields::random(&mut self.rng));
            // An overwrite that keeps the vector also keeps its node in the graph.
            if let Some(old) = self.points.get(&id).filter(|_| self.rng.random_ratio(1, 4)) {
                (vector, encoded) = (old.vector.clone(), json!(old.vector));
            }
            points.push(json!({"id": id, "vector": encoded, "metadata": fields.metadata()}));
            self.points.insert(id, Point { vector, fields });
        }
        self.change(cluster, "/v1/vectors", json!({ "points": points }), json!({"written": points.len()}))
            .await;
    }

    async fn delete(&mut self, cluster: &Cluster, body: Value, ids: Vec<String>) {
        self.change(cluster, "/v1/delete", body, json!({"deleted": ids.len()})).await;
        for id in ids {
            self.points.remove(&id);
            self.throughout.remove(&id);
        }
    }

    async fn update(&mut self, cluster: &Cluster, mut ids: Vec<String>) {
        let (mut body, effect) = Fields::random_change(&mut self.rng);
        let expected = if self.rng.random() {
            body["ids"] = json!(ids);
            let mut distinct = BTreeSet::new();
            ids.retain(|id| distinct.insert(id.clone()));
            let missing: Vec<_> = ids.extract_if(.., |id| !self.points.contains_key(id)).collect();
            json!({"updated": ids.len(), "missing": missing})
        } else {
            let filter = Filter::narrow(&mut self.rng);
            ids = self.matching(&filter).map(|(id, _)| id.clone()).collect();
            body["filter"] = filter.json;
            body["allow_absent_fields"] = json!(true);
            json!({"updated": ids.len()})
        };
        self.change(cluster, "/v1/update", body, expected).await;
        ids.iter().for_each(|id| effect(&mut self.points.get_mut(id).unwrap().fields));
    }

    /// Runs three random changes, and checks every kind of query after each.
    async fn steps(&mut self, cluster: &Cluster) {
        for _ in 0..3 {
            let ids = self.ids(40);
            match self.rng.random_range(0..6) {
                0 => self.delete(cluster, json!({ "ids": ids }), ids).await,
                1 => {
                    let filter = Filter::narrow(&mut self.rng);
                    let ids = self.matching(&filter).map(|(id, _)| id.clone()).collect();
                    self.delete(cluster, json!({"filter": filter.json, "allow_absent_fields": true}), ids)
                        .await;
                }
                2 | 3 => self.update(cluster, ids).await,
                _ => self.write(cluster, ids).await,
            }
            self.check_searches(cluster).await;
            self.check_reads(cluster).await;
            assert!(self.advance_open_scroll(cluster, PAGE).await, "the scroll must outlast the faults");
        }
    }
}

/// Compares responses with the model.
impl Model {
    fn matching(&self, filter: &Filter) -> impl Iterator<Item = (&String, &Point)> {
        self.points.iter().filter(move |(_, point)| filter.matches(&point.fields))
    }

    /// Returns a point as a response has it. If `with` is null, that is the whole point.
    fn json_of(&self, id: &str, with: &Value) -> Value {
        let (point, mut json) = (&self.points[id], json!({ "id": id }));
        for (part, value) in [("vector", json!(point.vector)), ("metadata", point.fields.metadata())] {
            if with.as_array().is_none_or(|parts| parts.contains(&json!(part))) {
                json[part] = value;
            }
        }
        json
    }

    fn score(&self, a: &[f32], b: &[f32]) -> f64 {
        let dot = |a: &[f32], b: &[f32]| f64::from(a.iter().zip(b).map(|(a, b)| a * b).sum::<f32>());
        match self.metric {
            "euclidean" => (dot(a, a) - 2.0 * dot(a, b) + dot(b, b)).sqrt(),
            "cosine" => 1.0 - dot(a, b) / (dot(a, a) * dot(b, b)).sqrt(),
            _ => 0.0 - dot(a, b),
        }
    }

    fn check_hits(&mut self, (query, filter, body): &(Vec<f32>, Filter, Value), response: &Value) {
        let context = format!("{body} got {response}");
        let scored = self.matching(filter).map(|(id, point)| (self.score(query, &point.vector), id.as_str()));
        let mut expected: Vec<(f64, &str)> = scored.collect();
        expected.sort_by(|a, b| a.partial_cmp(b).unwrap());
        let count = expected.len().min(body["k"].as_u64().unwrap() as usize);
        let hits = response["results"].as_array().unwrap();
        assert_eq!((hits.len(), &response["shards_searched"]), (count, &json!(SHARDS)), "{context}");

        let with = if body["with"].is_null() { json!([]) } else { body["with"].clone() };
        let (mut found, mut near) = (Vec::new(), 0);
        for hit in hits {
            let (score, id) = (hit["score"].as_f64().unwrap(), hit["id"].as_str().unwrap());
            let known = expected.iter().find(|(_, other)| *other == id);
            assert!(
                known.is_some_and(|known| (known.0 - score).abs() < TOLERANCE),
                "{id}: {known:?}; {context}"
            );
            let mut point = self.json_of(id, &with);
            point["score"] = hit["score"].clone();
            assert_eq!(*hit, point, "{context}");
            near += usize::from(score < expected[count - 1].0 + TOLERANCE);
            found.push((score, id));
        }
        assert!(found.is_sorted_by(|a, b| a < b), "{context}");
        if body["exact"] == false {
            self.approximate_hits = (self.approximate_hits.0 + count, self.approximate_hits.1 + near);
            return;
        }
        for (found, expected) in found.iter().zip(&expected) {
            let is_rounded_tie = self.metric == "cosine" && (found.0 - expected.0).abs() < TOLERANCE;
            assert!(found.1 == expected.1 || is_rounded_tie, "{found:?} instead of {expected:?}; {context}");
        }
    }

    async fn check_searches(&mut self, cluster: &Cluster) {
        let search = self.search();
        let response = cluster.query(self.node(), "/v1/search", &search.2).await;
        self.check_hits(&search, &response);

        let searches: Vec<_> = (0..self.rng.random_range(1..6)).map(|_| self.search()).collect();
        let bodies: Vec<&Value> = searches.iter().map(|search| &search.2).collect();
        let response = cluster.query(self.node(), "/v1/search/batch", &json!({ "searches": bodies })).await;
        for (at, search) in searches.iter().enumerate() {
            self.check_hits(search, &response["searches"][at]);
        }
    }

    async fn check_reads(&mut self, cluster: &Cluster) {
        let (mut ids, with, filter) = (self.ids(60), self.with(), self.filter());
        let response = cluster.query(self.node(), "/v1/get", &json!({"ids": ids, "with": with})).await;
        let mut distinct = BTreeSet::new();
        ids.retain(|id| distinct.insert(id.clone()));
        let (present, missing): (Vec<_>, Vec<_>) = ids.iter().partition(|id| self.points.contains_key(*id));
        let points: Vec<Value> = present.iter().map(|id| self.json_of(id, &with)).collect();
        assert_eq!(response, json!({"points": points, "missing": missing}));

        let response = cluster.query(self.node(), "/v1/count", &json!({"filter": filter.json})).await;
        assert_eq!(response, json!({"count": self.matching(&filter).count()}), "{}", filter.json);

        let (mut scroll, limit) = (Scroll::default(), self.rng.random_range(100..400));
        while self.check_page(cluster, &mut scroll, &filter, limit).await {}
    }

    /// Reads and checks the next page of a scroll. Returns whether the scroll continues.
    async fn check_page(
        &mut self,
        cluster: &Cluster,
        scroll: &mut Scroll,
        filter: &Filter,
        limit: usize,
    ) -> bool {
        let with = self.with();
        let body = json!({"cursor": scroll.cursor, "limit": limit, "filter": filter.json, "with": with});
        let mut page = cluster.query(self.node(), "/v1/scroll", &body).await;
        let rest = self.matching(filter).map(|(id, _)| id).filter(|id| Some(*id) > scroll.returned.last());
        let rest: Vec<&String> = rest.collect();
        let expected: Vec<Value> = rest.iter().take(limit).map(|id| self.json_of(id, &with)).collect();
        assert_eq!(page["points"], json!(expected), "{body}");
        scroll.cursor = page["next_cursor"].take();
        // After exactly `limit` remaining points, an empty page may follow.
        assert!(rest.len() == limit || scroll.cursor.is_null() == (rest.len() < limit), "{body}");
        scroll.returned.extend(ids_in(&page["points"]).into_iter().map(str::to_owned));
        !scroll.cursor.is_null()
    }

    async fn advance_open_scroll(&mut self, cluster: &Cluster, limit: usize) -> bool {
        let mut scroll = std::mem::take(&mut self.open_scroll);
        let continues = self.check_page(cluster, &mut scroll, &Filter::none(), limit).await;
        self.open_scroll = scroll;
        continues
    }
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Restart,
    Crash,
    Move,
}

/// Injects a fault at a random node or shard. Requests continue while a node is down after a crash, and during a move.
async fn inject(fault: Fault, cluster: &mut Cluster, model: &mut Model) {
    let is_settled = |c: &Cluster| {
        let mut held = NODES.iter().flat_map(|node| c.coordinator.assignments(&id(node)));
        held.all(|copy| copy.role != Role::Retiring)
            && (0..SHARDS).all(|shard| c.shard(shard).in_sync.len() == 2)
    };
    cluster.until("two in-sync copies of each shard", is_settled).await;
    let (node, shard) = (model.node(), model.rng.random_range(0..SHARDS));
    println!("{fault:?} (node {node}, shard {shard})");
    match fault {
        Fault::Restart => {
            cluster.nodes.get_mut(node).unwrap().stop();
            let index = pick(&mut model.rng, &["", HNSW, HNSW]);
            let quantization = pick(&mut model.rng, &["none", "f16", "i8", "i8"]);
            cluster
                .flags
                .insert(node, format!("--metric {} {index} --quantization {quantization}", model.metric));
            cluster.restart(node);
        }
        Fault::Crash => {
            cluster.nodes.get_mut(node).unwrap().kill();
            cluster.coordinator.declare_down(&id(node));
            model.nodes.retain(|other| *other != node);
            model.steps(cluster).await;
            cluster.restart(node);
            model.nodes = NODES.to_vec();
        }
        Fault::Move => {
            let copies = cluster.shard(shard).in_sync;
            let from = &copies[model.rng.random_range(0..2)];
            let to = NODES.map(id).into_iter().find(|node| !copies.contains(node)).unwrap();
            tokio::join!(cluster.migrate(shard, &to, Some(from)), model.steps(cluster));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queries_equal_the_model_under_restarts_crashes_and_moves() {
    let seed = std::env::var("PROPTEST_RNG_SEED")
        .map_or_else(|_| getrandom::u64().unwrap(), |seed| seed.parse().unwrap());
    let mut rng = StdRng::seed_from_u64(seed);
    let metric = pick(&mut rng, &["euclidean", "cosine", "dot"]);
    println!("PROPTEST_RNG_SEED={seed}, --metric {metric}");
    let mut faults = [Fault::Restart, Fault::Crash, Fault::Move].repeat(2);
    rand::seq::SliceRandom::shuffle(&mut faults[..], &mut rng);

    let mut cluster = Cluster::start_indexed(metric).await;
    let (points, open_scroll, throughout, approximate_hits) = Default::default();
    let mut model =
        Model { rng, metric, points, nodes: NODES.to_vec(), open_scroll, throughout, approximate_hits };
    model.write(&cluster, (0..IDS * 9 / 10).map(|n| format!("p{n}")).collect()).await;
    model.throughout = model.points.keys().cloned().collect();
    model.steps(&cluster).await;
    for (at, fault) in faults.into_iter().enumerate() {
        // Otherwise the latest changes are still unflushed at the fault.
        if at.is_multiple_of(2) {
            cluster.until_indexed().await;
        }
        inject(fault, &mut cluster, &mut model).await;
        model.steps(&cluster).await;
    }

    while model.advance_open_scroll(&cluster, 200).await {}
    let mut returned = model.open_scroll.returned;
    returned.retain(|id| model.throughout.contains(id));
    assert_eq!(returned, Vec::from_iter(model.throughout), "each lasting point appears exactly once");
    let (hits, near) = model.approximate_hits;
    assert!(hits > 0 && near * 10 >= hits * 9, "the recall is {near} of {hits}");
    assert!(cluster.has_lost_nothing());
}
