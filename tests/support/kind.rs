//! The same requests and backup commands for both kinds of data node. A *row* is a point or a sidecar's row.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use ruvector_cluster_local::skip;
use serde_json::{Value, json};

use super::process::{Process, program};
use super::{Api, DEADLINE, wait_for};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    VectorNode,
    Sidecar,
}

impl Kind {
    /// Returns the sidecar, or reports the test as skipped if its program can't run.
    pub fn sidecar() -> Option<Self> {
        (!skip::if_missing(&["python3"])).then_some(Self::Sidecar)
    }

    pub fn both() -> impl Iterator<Item = Self> {
        [Self::VectorNode].into_iter().chain(Self::sidecar())
    }

    pub fn binary(self) -> &'static str {
        self.choose("vector-node", "ruvector-sidecar")
    }

    fn choose(self, vector_node: &'static str, sidecar: &'static str) -> &'static str {
        if self == Self::VectorNode { vector_node } else { sidecar }
    }

    /// Starts a command such as `backups list`. Its log and its temporary files are beside `target`.
    pub fn spawn(self, verb: &str, target: &Path, options: &str) -> Process {
        static RUNS: AtomicUsize = AtomicUsize::new(0);
        let log = target.with_extension(format!("{}.log", RUNS.fetch_add(1, Ordering::Relaxed)));
        let words = verb.split(' ').chain([target.to_str().unwrap()]).chain(options.split_whitespace());
        let mut args: Vec<String> = words.map(str::to_owned).collect();
        if verb == "restore" {
            args.extend(["--work-dir".to_owned(), target.with_extension("work").display().to_string()]);
        }
        Process::spawn(verb, &program(self.binary()), &args, &log)
    }

    /// Runs a command, requires the exit `code`, and returns the output.
    pub async fn run(self, code: i32, verb: &str, target: &Path, options: &str) -> String {
        ends_with(code, self.spawn(verb, target, options)).await
    }

    /// Writes a row for each key. It has the `tag` and its position in `keys`, and takes about 50 bytes in a backup.
    pub async fn write(self, node: &Api, collection: &str, keys: &[String], tag: &str) {
        let row = |(n, key): (usize, &String)| match self {
            Self::VectorNode => json!({"id": key, "vector": [n, 0.1, -0.0, 1e-40], "metadata": {"tag": tag}}),
            Self::Sidecar => json!({"key": key, "value": {"n": [n, -0.0, 1e-40], "tag": tag}}),
        };
        let rows: Vec<Value> = keys.iter().enumerate().map(row).collect();
        for batch in rows.chunks(4_000) {
            let body = json!({self.choose("points", "rows"): batch});
            post(node, collection, self.choose("vectors", "rows"), &body).await;
        }
    }

    pub async fn delete(self, node: &Api, collection: &str, keys: &[String]) {
        post(node, collection, "delete", &json!({self.choose("ids", "keys"): keys})).await;
    }

    /// Returns the JSON of each row by its key.
    pub async fn read_all(self, node: &Api, collection: &str) -> BTreeMap<String, String> {
        let (mut rows, mut request) = (BTreeMap::new(), json!({"limit": 10_000}));
        let entry =
            |row: &Value| (row[self.choose("id", "key")].as_str().unwrap().to_owned(), row.to_string());
        loop {
            let page = post(node, collection, "scroll", &request).await;
            rows.extend(page[self.choose("points", "rows")].as_array().unwrap().iter().map(entry));
            request["cursor"] = page["next_cursor"].clone();
            if request["cursor"].is_null() {
                return rows;
            }
        }
    }

    /// Counts the rows. At a sidecar, those are the rows that have reached its program.
    pub async fn count(self, node: &Api, collection: &str) -> usize {
        let counts = match self {
            Self::VectorNode => json!([post(node, collection, "count", &json!({})).await["count"]]),
            Self::Sidecar => post(node, collection, "query", &json!({"query": {}})).await["results"].take(),
        };
        serde_json::from_value::<Vec<usize>>(counts).unwrap().iter().sum()
    }
}

/// Returns keys whose order is that of their numbers.
pub fn keys(numbers: Range<usize>) -> Vec<String> {
    numbers.map(|n| format!("v{n:05}")).collect()
}

/// Waits for the exit `code`, and returns the output.
pub async fn ends_with(code: i32, mut command: Process) -> String {
    let status = command.exit_status(DEADLINE * 2).await;
    assert_eq!(status.code(), Some(code), "{}", command.log());
    command.log()
}

/// Repeats a request until it succeeds.
pub async fn post(node: &Api, collection: &str, route: &str, body: &Value) -> Value {
    let path = format!("/v1/collections/{collection}/{route}");
    wait_for(&path, DEADLINE, async || node.post_as(&path, body).await).await
}
