//! This build reads all data from the directories and the backup that a release wrote.
//!
//! The archive `stored` has `control` (node c1), `data` (node d1), `backup.snapshot`, and in `expected.json` what the release
//! returned for them. A release that can split also has `stored-split`: both directories after three splits and a SIGKILL.

use std::path::{Path, PathBuf};
use std::process::Command;

use ruvector_cluster::unstable::metadata::{COMMAND_VERSION, MIN_COMMAND_VERSION};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::ports::PortPair;
use crate::support::process::{Process, program};
use crate::support::{Api, DEADLINE, wait_for};
use crate::upgrade::splits::split;

/// A copy of what a release stored, and addresses for its two nodes.
pub(super) struct Stored {
    folder: TempDir,
    pub(super) control: PortPair,
    pub(super) data: PortPair,
    pub(super) expected: Value,
}

impl Stored {
    /// Unpacks one of the archives of `release`, which is a directory that is named after its commit.
    pub(super) fn unpack(release: &Path, name: &str) -> Self {
        let archive =
            Path::new(super::ARCHIVES).join(release.file_name().unwrap()).join(format!("{name}.tar.xz"));
        let folder = tempfile::tempdir().unwrap();
        let unpacked = Command::new("tar").arg("-xJf").arg(&archive).arg("-C").arg(folder.path()).status();
        assert!(unpacked.unwrap().success(), "cannot unpack {}", archive.display());
        let expected = serde_json::from_slice(&std::fs::read(folder.path().join("expected.json")).unwrap());
        Self { folder, control: PortPair::reserve(), data: PortPair::reserve(), expected: expected.unwrap() }
    }

    /// Marks the control node's rows as written during this boot. After a reboot, it would discard unsealed rows and rebuild them.
    pub(super) fn without_reboot(self) -> Self {
        let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
        std::fs::write(self.path("control/rows.boot"), boot_id.trim()).unwrap();
        self
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Starts a binary of this build with the data directory `dir`.
    pub(super) fn spawn(&self, name: &str, arguments: &str, dir: &str) -> Process {
        let mut arguments: Vec<String> = arguments.split_whitespace().map(str::to_owned).collect();
        arguments.extend(["--data-dir".to_owned(), self.path(dir).to_str().unwrap().to_owned()]);
        Process::spawn(name, &program(name), &arguments, &self.path(&format!("{name}.log")))
    }

    fn control_flags(&self) -> String {
        format!("--node-id c1 --listen {}", self.control.addr())
    }

    pub(super) fn spawn_control_node(&self, dir: &str) -> Process {
        self.spawn("ruvector-cluster", &format!("server {}", self.control_flags()), dir)
    }

    pub(super) fn data_flags(&self) -> String {
        format!("--node-id d1 --listen {} --coordinators {}", self.data.addr(), self.control.addr())
    }

    fn spawn_data_node(&self, index: &str) -> Process {
        let store = self.expected["flags"].as_str().unwrap_or("--dimensions 8");
        self.spawn("vector-node", &format!("{} {store} {index}", self.data_flags()), "data")
    }

    pub(super) async fn get(&self, node: &PortPair, path: &str) -> Value {
        wait_for(path, DEADLINE, async || Api::new(&node.addr()).get_as(path).await).await
    }

    /// Requires each field of `expected[name]` in the response, apart from those in `except`.
    async fn assert_fields(&self, path: &str, name: &str, except: &[&str]) {
        let found = self.get(&self.control, path).await;
        let fields = self.expected[name].as_object().unwrap();
        for (field, value) in fields.iter().filter(|(field, _)| !except.contains(&field.as_str())) {
            assert_eq!(&found[field], value, "`{field}` of {path}");
        }
    }

    /// Requires `without_quorum` to be kept. If the release lacked it, it must be `stop`, with a notice until it is chosen.
    async fn assert_without_quorum(&self, release: &Path) {
        let api = Api::new(&self.control.addr());
        let notice = async || {
            let health = self.get(&self.control, "/v1/health").await;
            let mut reasons = health["reasons"].as_array().unwrap().iter();
            reasons.find(|reason| reason["code"] == "without_quorum_unset").cloned().ok_or(health.to_string())
        };
        if super::has_without_quorum(release) {
            assert_eq!(self.get(&self.control, "/v1/settings").await["without_quorum"], "serve");
            notice().await.unwrap_err();
            return;
        }
        assert_eq!(wait_for("the notice", DEADLINE, &notice).await["status"], "healthy");
        assert_eq!(self.get(&self.control, "/v1/settings").await["without_quorum"], "stop");
        let chosen = api.send("PATCH", "/v1/settings", &[], Some(&json!({"without_quorum": "stop"}))).await;
        assert_eq!(chosen.unwrap().status, 200);
        notice().await.unwrap_err();
    }

    async fn assert_vectors(&self) {
        let vectors = self.expected["vectors"].as_array().unwrap();
        assert!(!vectors.is_empty());
        for vector in vectors {
            let found =
                self.get(&self.data, &format!("/v1/vectors/{}", vector["id"].as_str().unwrap())).await;
            assert_eq!((&found["vector"], &found["metadata"]), (&vector["vector"], &vector["metadata"]));
        }
        let api = Api::new(&self.data.addr());
        let deleted = format!("/v1/vectors/{}", self.expected["deleted"].as_str().unwrap());
        assert_eq!(api.get(&deleted).await.unwrap().status, 404);
        let search = json!({"vector": vectors[0]["vector"], "k": 1_000});
        let hits: Value = api.post_as("/v1/search", &search).await.unwrap();
        assert_eq!(hits["results"].as_array().unwrap().len(), vectors.len());
    }

    /// Requires exactly the points of `stored-split`, and the hits of its search.
    async fn assert_points(&self) {
        let (api, points) = (Api::new(&self.data.addr()), self.expected["points"].as_array().unwrap());
        for point in points {
            assert_eq!(
                &self.get(&self.data, &format!("/v1/vectors/{}", point["id"].as_str().unwrap())).await,
                point
            );
        }
        assert_eq!(api.post_as("/v1/count", &json!({})).await, Ok(json!({"count": points.len()})));
        let found: Value = api.post_as("/v1/search", &self.expected["search"]).await.unwrap();
        let hits: Value = found["results"].as_array().unwrap().iter().map(|hit| hit["id"].clone()).collect();
        assert_eq!(hits, self.expected["hits"]);
    }

    /// Requires a count, a scroll and a search with `filter` to cover the vectors whose field `n` is at least `first`.
    async fn assert_queries(&self, filter: Value, first: u64) {
        let api = Api::new(&self.data.addr());
        let post = async |path: &str, body: Value| api.post_as::<Value>(path, &body).await.unwrap();
        let mut expected = self.expected["vectors"].as_array().unwrap().clone();
        expected.retain(|point| point["metadata"]["n"].as_u64().unwrap() >= first);
        expected.sort_by_key(|point| point["id"].as_str().unwrap().to_owned());
        assert_eq!(post("/v1/count", json!({ "filter": filter })).await, json!({"count": expected.len()}));

        let (mut scrolled, mut cursor) = (Vec::new(), Value::Null);
        loop {
            let mut page = post("/v1/scroll", json!({"filter": filter, "limit": 7, "cursor": cursor})).await;
            scrolled.append(page["points"].as_array_mut().unwrap());
            cursor = page["next_cursor"].take();
            if cursor.is_null() || scrolled.len() > expected.len() {
                break;
            }
        }
        assert_eq!(scrolled, expected);

        let squared_length = |point: &Value| {
            point["vector"].as_array().unwrap().iter().map(|x| x.as_f64().unwrap().powi(2)).sum::<f64>()
        };
        expected.sort_by(|a, b| squared_length(a).total_cmp(&squared_length(b)));
        let search =
            json!({"vector": vec![0; 8], "k": 1_000, "filter": filter, "with": ["metadata", "vector"]});
        let mut hits = post("/v1/search", search).await["results"].take();
        for hit in hits.as_array_mut().unwrap() {
            hit.as_object_mut().unwrap().remove("score");
        }
        assert_eq!(hits, json!(expected));
    }
}

/// Waits until exactly `version` is in force.
pub(super) async fn wait_for_command_version(api: &Api, version: u32) {
    wait_for("the command version", DEADLINE, async || {
        let cluster: Value = api.get_as("/v1/cluster").await?;
        if cluster["command_version"] == version { Ok(()) } else { Err(cluster.to_string()) }
    })
    .await;
}

/// Starts both nodes, and requires all that the release stored. Returns the control node's log.
async fn assert_opens_with_all_data(stored: &Stored, release: &Path) -> String {
    let control = stored.spawn_control_node("control");
    // The new leader may already have declared the absent nodes down.
    stored.assert_fields("/v1/map", "map", &["revision", "nodes"]).await;
    stored.assert_fields("/v1/rebalance/policy", "policy", &[]).await;
    stored.assert_fields("/v1/nodes/ghost", "ghost", &["revision"]).await;
    let events = stored.get(&stored.control, "/v1/events?limit=1000").await;
    let count = events["events"].as_array().unwrap().len() as u64;
    assert!(count >= stored.expected["events"].as_u64().unwrap(), "{count} events");
    let _data = stored.spawn_data_node("");
    stored.assert_vectors().await;
    stored.assert_without_quorum(release).await;
    control.log()
}

#[tokio::test(flavor = "multi_thread")]
async fn directories_of_each_release_open_with_all_data() {
    for release in super::stored_releases() {
        assert_opens_with_all_data(&Stored::unpack(&release, "stored"), &release).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_of_each_release_load_without_a_rebuild() {
    for release in super::stored_releases() {
        let stored = Stored::unpack(&release, "stored").without_reboot();
        let log = assert_opens_with_all_data(&stored, &release).await;
        assert!(log.contains("loaded the state source=sled"), "{}: {log}", release.display());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_directories_of_each_release_are_indexed_and_filtered() {
    for release in super::stored_releases() {
        let stored = Stored::unpack(&release, "stored");
        let _control = stored.spawn_control_node("control");
        let _data = stored.spawn_data_node("--index hnsw --index-threshold 1");
        let count = stored.expected["vectors"].as_array().unwrap().len();
        wait_for("the index", DEADLINE, async || {
            let info = stored.get(&stored.data, "/v1/info").await;
            if info["indexed"] == count && info["index_backlog"] == 0 { Ok(()) } else { Err(info) }
        })
        .await;
        stored.assert_vectors().await;
        stored.assert_queries(Value::Null, 0).await;
        stored.assert_queries(json!({"n": {"$gte": 40}, "t": "ä ☃"}), 40).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_stored_by_each_release_can_split() {
    for release in super::stored_releases() {
        let stored = Stored::unpack(&release, "stored");
        let _control = stored.spawn_control_node("control");
        let (api, index) = (Api::new(&stored.control.addr()), "--index hnsw --index-threshold 1");
        let data = stored.spawn_data_node(index);
        stored.assert_vectors().await;
        let mut last = 0;
        for shard in 0..stored.expected["map"]["num_shards"].as_u64().unwrap() {
            last = split(&api, shard).await;
        }
        split(&api, last).await;
        stored.assert_vectors().await;
        stored.assert_queries(Value::Null, 0).await;

        data.kill();
        let _data = stored.spawn_data_node(index);
        stored.assert_vectors().await;
        stored.assert_queries(json!({"n": {"$gte": 40}, "t": "ä ☃"}), 40).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_each_release_is_restored_with_all_data() {
    for release in super::stored_releases() {
        let stored = Stored::unpack(&release, "stored");
        let (backup, flags) = (stored.path("backup.snapshot"), stored.control_flags());
        let restore = format!("snapshot restore {} {flags}", backup.display());
        assert!(stored.spawn("ruvector-cluster", &restore, "restored").exit_status(DEADLINE).await.success());
        let _control = stored.spawn_control_node("restored");
        let _data = stored.spawn_data_node("");
        let (api, resume) = (Api::new(&stored.control.addr()), json!({"without": ["ghost"]}));
        wait_for("the resume", DEADLINE, async || api.post_as::<Value>("/v1/cluster/resume", &resume).await)
            .await;
        stored.assert_fields("/v1/rebalance/policy", "policy", &["revision"]).await;
        stored.assert_fields("/v1/nodes/ghost", "ghost", &["revision"]).await;
        stored.assert_vectors().await;
        stored.assert_without_quorum(&release).await;
    }
}

/// Only the newest version waits for the operator. This build can't lead below the minimum.
#[tokio::test(flavor = "multi_thread")]
async fn manual_upgrade_holds_each_release_at_the_minimum_version() {
    for release in super::stored_releases() {
        let stored = Stored::unpack(&release, "stored");
        let api = Api::new(&stored.control.addr());
        let flags = stored.control_flags();
        let restore = format!("snapshot restore {} {flags}", stored.path("backup.snapshot").display());
        assert!(stored.spawn("ruvector-cluster", &restore, "restored").exit_status(DEADLINE).await.success());
        let server = format!("server {flags} --upgrade manual");

        let restored = stored.spawn("ruvector-cluster", &server, "restored");
        wait_for_command_version(&api, MIN_COMMAND_VERSION).await;
        restored.kill();

        let _control = stored.spawn("ruvector-cluster", &server, "control");
        wait_for_command_version(&api, MIN_COMMAND_VERSION).await;
        let _data = stored.spawn_data_node("");
        stored.assert_vectors().await;
        wait_for_command_version(&api, MIN_COMMAND_VERSION).await;
        let upgraded: Value = api.post_as("/v1/cluster/upgrade", &json!({})).await.unwrap();
        assert_eq!(upgraded["command_version"], COMMAND_VERSION);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn split_directories_of_each_release_open_and_split_again() {
    for release in super::stored_releases().filter(|release| super::can_split(release)) {
        let stored = Stored::unpack(&release, "stored-split");
        let _control = stored.spawn_control_node("control");
        let _data = stored.spawn_data_node("");
        stored.assert_points().await;
        let settings = stored.get(&stored.control, "/v1/settings").await;
        assert_eq!(settings["split_bytes"], stored.expected["split_bytes"]);
        let shards = stored.expected["shard_of"].as_object().unwrap();
        for (key, shard) in shards {
            assert_eq!(
                &stored.get(&stored.control, &format!("/v1/route?key={key}")).await["shard"],
                shard,
                "{key}"
            );
        }
        let newest = shards.values().filter_map(Value::as_u64).max().unwrap();
        split(&Api::new(&stored.control.addr()), newest).await;
        stored.assert_points().await;
    }
}
