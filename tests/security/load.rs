//! Clients that never pause: each writes and reads at control nodes or at data nodes, one node after the other.

use std::sync::{Arc, Mutex};

use ruvector_cluster_security::{Credentials, NodeKind};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::security::world::{World, api};
use crate::support::{Api, DEADLINE, wait_for};

/// Of the client of control nodes, and of that of data nodes.
#[derive(Default)]
struct Shared {
    apis: [Vec<Api>; 2],
    done: [usize; 2],
    failed: Vec<String>,
}

pub(crate) struct Load {
    shared: Arc<Mutex<Shared>>,
    _tasks: JoinSet<()>,
}

impl Load {
    /// A request may be repeated `retries` times, at the next node.
    pub(crate) fn start(world: &World, who: Option<&Credentials>, retries: usize) -> Self {
        let shared = Arc::new(Mutex::new(Shared { apis: apis(world, who), ..Shared::default() }));
        Self { _tasks: (0..2).map(|kind| ask_on(kind, retries, shared.clone())).collect(), shared }
    }

    pub(crate) fn switch_to(&self, world: &World, who: &Credentials) {
        self.shared.lock().unwrap().apis = apis(world, Some(who));
    }

    /// Waits for some more requests of both clients. None may have failed.
    pub(crate) async fn goes_on(&self, after: &str) {
        let before = self.shared.lock().unwrap().done;
        wait_for("requests to go on", DEADLINE, async || {
            let shared = self.shared.lock().unwrap();
            assert!(shared.failed.is_empty(), "after {after}: {:#?}", shared.failed);
            (0..2).all(|kind| shared.done[kind] > before[kind] + 30).then_some(()).ok_or("too few")
        })
        .await;
        println!("{after}: {before:?} requests to control nodes and data nodes, none failed");
    }
}

fn apis(world: &World, who: Option<&Credentials>) -> [Vec<Api>; 2] {
    let control = (0..world.cluster.len()).map(|node| api(&world.cluster.addr(node), NodeKind::Control, who));
    [control.collect(), world.nodes.iter().map(|node| api(&node.addr(), NodeKind::Data, who)).collect()]
}

async fn ask_on(kind: usize, retries: usize, shared: Arc<Mutex<Shared>>) {
    for n in 0_usize.. {
        let id = format!("v{}", n / 2 % 100);
        let (method, path, body) = match (kind, n % 2) {
            (0, 0) => ("PATCH", "/v1/nodes/d1".to_owned(), Some(json!({"labels": {"n": n.to_string()}}))),
            (0, _) => ("GET", "/v1/map".to_owned(), None),
            (_, 0) => (
                "POST",
                "/v1/vectors".to_owned(),
                Some(json!({"points": [{"id": id, "vector": [n, 1, 2, 3]}]})),
            ),
            (_, _) => ("GET", format!("/v1/vectors/{id}"), None),
        };
        let apis = shared.lock().unwrap().apis[kind].clone();
        let mut errors = Vec::new();
        for api in apis.iter().cycle().skip(n % apis.len()).take(retries + 1) {
            match api.send(method, &path, &[], body.as_ref()).await.and_then(|answer| answer.ok::<Value>()) {
                Ok(read) if read["vector"][0].as_f64().is_some_and(|first| first != (n - 1) as f64) => {
                    shared.lock().unwrap().failed.push(format!("request {n} has read {read}"));
                }
                Ok(_) => break,
                Err(why) => errors.push(format!("{method} {}{path}: {why}", api.base())),
            }
        }
        let mut shared = shared.lock().unwrap();
        shared.done[kind] += 1;
        shared.failed.extend((errors.len() > retries).then(|| errors.join("; ")));
    }
}
