//! An application that routes its own requests with the API of 1089ecb. tests/upgrade/clients.rs runs it with each release's client.
//!
//! Usage: `routing CONTROL_NODE PREFIX`. It prints a line after each round of requests, and panics at the first wrong result. It
//! retries only after a stale epoch.

use std::collections::BTreeMap;
use std::time::Duration;

use reqwest::{Method, StatusCode};
use ruvector_cluster_client::control::{Call, ControlClient, ControlOptions, StaleReads};
use ruvector_cluster_client::router::Router;
use ruvector_cluster_client::wire::{Route, Shard};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

const KEYS: u32 = 24;
const WAIT_MS: u64 = 10_000;

struct Application {
    control: ControlClient,
    router: Router,
    http: reqwest::Client,
    prefix: String,
    /// The first component of each vector that should exist.
    stored: BTreeMap<String, f64>,
}

impl Application {
    /// Sends a request to the primary of `key`. Returns null for a missing vector or an empty response.
    async fn send(&self, key: &str, method: Method, path: &str, body: Option<Value>) -> Value {
        loop {
            let route = self.router.route(key).unwrap().to_wire(key);
            let url = format!("http://{}{path}", route.primary.unwrap().addr);
            let mut request = self.http.request(method.clone(), url);
            if path != "/v1/search" {
                request = request.header("X-Shard-Epoch", route.epoch.0);
            }
            if let Some(body) = &body {
                request = request.json(body);
            }
            let response = request.send().await.unwrap();
            match response.status() {
                StatusCode::OK => return response.json().await.unwrap(),
                StatusCode::NO_CONTENT | StatusCode::NOT_FOUND => return Value::Null,
                StatusCode::CONFLICT if self.router.refresh(Some(route.revision), WAIT_MS).await => {}
                status => panic!("{method} {path}: {status} {:?}", response.text().await),
            }
        }
    }

    /// Reads every key. Changes a third of them, so that the others must outlast a cut.
    async fn use_keys(&mut self, round: u32) {
        for n in 0..KEYS {
            let key = format!("{}{n}", self.prefix);
            let path = format!("/v1/vectors/{key}");
            let found = self.send(&key, Method::GET, &path, None).await;
            assert_eq!(found["vector"][0].as_f64(), self.stored.get(&key).copied(), "{key}");
            if (n + round).is_multiple_of(12) {
                self.send(&key, Method::DELETE, &path, None).await;
                self.stored.remove(&key);
            } else if round == 0 || (n + round).is_multiple_of(3) {
                let body = json!({"points": [{"id": key, "vector": [round, 0, 0, 0]}]});
                assert_eq!(self.send(&key, Method::POST, "/v1/vectors", Some(body)).await["written"], 1);
                self.stored.insert(key, round.into());
            }
        }
    }

    async fn search(&self, key: &str) {
        let query = json!({"vector": [0, 0, 0, 0], "k": 1_000});
        let found = self.send(key, Method::POST, "/v1/search", Some(query)).await;
        let hits = found["results"].as_array().unwrap().iter();
        let mut own: Vec<(String, f64)> = hits
            .map(|hit| (hit["id"].as_str().unwrap().to_owned(), hit["score"].as_f64().unwrap().round()))
            .filter(|(id, _)| id.starts_with(&self.prefix))
            .collect();
        own.sort_by(|a, b| a.0.cmp(&b.0));
        assert_eq!(own, Vec::from_iter(self.stored.clone()));
    }

    /// Requires the released types to parse the responses and the events of the watch.
    async fn read_control_nodes(&self, key: &str) {
        let map = self.control.map(StaleReads::Allowed).await.unwrap();
        assert_eq!(map.shards.len(), map.num_shards as usize);
        let route: Route = self.control.send(&Call::get("/v1/route").query("key", key)).await.unwrap().body;
        let path = format!("/v1/shards/{}", route.shard);
        assert_eq!(self.control.send::<Shard>(&Call::get(path)).await.unwrap().body.id, route.shard);
        let freshness = self.router.freshness();
        assert!(freshness.last_error.is_none(), "{freshness:?}");
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let [_, seed, prefix]: [String; 3] = Vec::from_iter(std::env::args()).try_into().unwrap();
    let control = ControlClient::new(ControlOptions::new(vec![seed])).unwrap();
    let router = Router::start(control.clone(), CancellationToken::new());
    assert!(router.newer_than(None, WAIT_MS).await, "{:?}", router.freshness());
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let mut application = Application { control, router, http, prefix, stored: BTreeMap::new() };
    for round in 0..=u32::MAX {
        let key = format!("{}{}", application.prefix, round % KEYS);
        application.use_keys(round).await;
        application.search(&key).await;
        application.read_control_nodes(&key).await;
        println!("passed round {round}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
