//! Tests of a node's start, with one copy of `default` and one of a named collection.

use super::*;

/// A control node that knows only start reports. Without a response, it is of an older version.
struct Control {
    response: Option<Json>,
    reports: tokio::sync::mpsc::UnboundedSender<Json>,
}

#[async_trait]
impl Exchange for Control {
    async fn exchange(&self, request: http::Request<Bytes>) -> Result<http::Response<Body>, ExchangeError> {
        let (status, body) = match (request.uri().path(), &self.response) {
            ("/v1/cluster", _) => (200, json!({"cluster_id": "c"})),
            ("/v1/nodes/d1/starting", Some(response)) => {
                self.reports.send(serde_json::from_slice(request.body()).unwrap()).ok();
                (200, response.clone())
            }
            _ => (404, json!({})),
        };
        let body = futures::stream::iter([Ok(Bytes::from(body.to_string()))]).boxed();
        Ok(http::Response::builder().status(status).body(body).unwrap())
    }
}

fn stored_node() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let data = DataDir::open(dir.path(), &NodeId::new("d1").unwrap(), "plain").unwrap();
    data.save_cluster_id("c").unwrap();
    data.save_generation(2).unwrap();
    let files = CollectionFiles::new(dir.path());
    files.write(&record(1, &[])).unwrap();
    for path in [data.shard(0), files.copy_dir(ID, SHARD)] {
        Kept::<Rows>::unopened(path, String::new()).create().unwrap();
    }
    dir
}

async fn open(dir: &Path, control: Control) -> Vec<ShardId> {
    let options = ControlOptions::new(vec!["control.test:1".to_owned()]);
    let control = ControlClient::over(options, Arc::new(control)).unwrap();
    let config = NodeConfig::new(NodeId::new("d1").unwrap(), "d1.test:1", ["control.test:1"], dir);
    let (node, _task) = DataNode::<Rows>::open_under(control, config, "plain".to_owned()).await.unwrap();
    node.held().iter().map(|copy| copy.shard).collect()
}

/// Keeps a database of a named collection reading for as long as its data directory has the file `slow`.
pub(super) fn read_while_slow(database: &Path) {
    let Some(data_dir) = database.ancestors().find(|dir| dir.ends_with("collections")).and_then(Path::parent)
    else {
        return;
    };
    while crate::disk::read(&data_dir.join("slow")).is_ok() {
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[tokio::test]
async fn purged_collection_is_deleted_unopened_only_on_a_current_response() {
    let purged_in = |generation: u64| Some(json!({"generation": generation, "purged": [0, ID]}));
    for (response, is_kept) in [(purged_in(2), false), (purged_in(1), true), (None, true)] {
        let (dir, (reports, _)) = (stored_node(), tokio::sync::mpsc::unbounded_channel());
        let opened = open(dir.path(), Control { response, reports }).await;
        assert_eq!((opened[0], opened.contains(&SHARD)), (ShardId(0), is_kept));
        assert_eq!(dir.path().join("collections/1").exists(), is_kept);
    }
}

#[tokio::test]
async fn reported_progress_advances_within_one_copy() {
    let (dir, (reports, mut received)) = (stored_node(), tokio::sync::mpsc::unbounded_channel());
    fs::write(dir.path().join("slow"), "rows").unwrap();
    let control = Control { response: Some(json!({"generation": 2, "purged": []})), reports };
    let watching = async {
        let mut last = received.recv().await.unwrap();
        assert_eq!(last["collections"], json!([{"id": ID, "created": 1}]));
        while last["copies_opened"] != 1 {
            last = received.recv().await.unwrap();
        }
        let next = received.recv().await.unwrap();
        assert_eq!((&next["copies_opened"], &next["copies_total"]), (&json!(1), &json!(2)));
        assert_eq!(next["start_id"], last["start_id"]);
        assert!(next["bytes_processed"].as_u64() > last["bytes_processed"].as_u64());
        fs::remove_file(dir.path().join("slow")).unwrap();
    };
    let both = futures::future::join(open(dir.path(), control), watching);
    assert_eq!(tokio::time::timeout(Duration::from_secs(60), both).await.unwrap().0, [ShardId(0), SHARD]);
}
