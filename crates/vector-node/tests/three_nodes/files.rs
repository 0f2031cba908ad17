//! Runs the binary's `import` and `export` commands against a cluster.

use std::fs::{self, File};
use std::process::Stdio;

use tokio::process::Command;

use ruvector_cluster_server::raw::MissingRow;
use serde_json::json;

use super::{Cluster, IdPoint, NODES, point};

/// Runs `vector-node` in the cluster's directory, against the node `d1`. Checks the exit code, and returns stdout and stderr.
async fn run(cluster: &Cluster, args: &[&str], stdin: Stdio, code: i32) -> (String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_vector-node"));
    command.args(args).args(["--url", &cluster.url("d1", "")]).current_dir(cluster.dir.path()).stdin(stdin);
    command.env_remove("RUVECTOR_CLUSTER_ACCESS").env_remove("RUVECTOR_CLUSTER_TOKEN");
    let output = command.output().await.unwrap();
    let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    assert_eq!(output.status.code(), Some(code), "{args:?}: {stderr}");
    (stdout, stderr)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_returns_the_imported_text_and_failures_name_their_cause() {
    let cluster = Cluster::start().await;
    let path = |name| cluster.dir.path().join(name);
    let vector = "[7.038531e-26,-0.0,1e-45,0.1,1.0,2.0,3.0,4.0]";
    let line =
        |n| format!("{{\"id\":\"p{n:04}\",\"vector\":{vector},\"metadata\":{{\"z\":1.50,\"n\":{n}}}}}\n");
    // Three batches, and two pages.
    let lines: String = (0..2_001).map(line).collect();
    fs::write(path("in.jsonl"), &lines).unwrap();
    let (_, stderr) = run(&cluster, &["import", "-"], File::open(path("in.jsonl")).unwrap().into(), 0).await;
    assert!(stderr.lines().last().unwrap().starts_with("imported 2001 points in "), "{stderr}");

    run(&cluster, &["export", "out.jsonl"], Stdio::null(), 0).await;
    let (stdout, _) = run(&cluster, &["export", "-", "--filter", r#"{"n": 7}"#], Stdio::null(), 0).await;
    assert_eq!(stdout, line(7));
    let bad_filter = ["export", "out.jsonl", "--filter", r#"{"n": {"$near": 7}}"#];
    let (_, stderr) = run(&cluster, &bad_filter, Stdio::null(), 2).await;
    assert!(stderr.contains("--filter: "), "{stderr}");
    assert!(fs::read_to_string(path("out.jsonl")).unwrap() == lines, "the first export is exact and intact");

    fs::write(path("bad.jsonl"), line(0) + "\n{\"id\":\"short\",\"vector\":[1]}\n").unwrap();
    let (_, stderr) = run(&cluster, &["import", "bad.jsonl"], Stdio::null(), 1).await;
    assert!(stderr.contains("bad.jsonl: line 3") && stderr.contains("imported 0 points;"), "{stderr}");

    let row = |id: &str, year: u32| format!("{id};{vector};{year}\r\n");
    fs::write(path("in.csv"), format!("key;vector;year\r\n{}{}{}", row("a", 1), row("b", 2), row("a", 3)))
        .unwrap();
    let (_, stderr) = run(&cluster, &["import", "in.csv", "--id-column", "key"], Stdio::null(), 0).await;
    assert!(
        stderr.contains("; 1 of them had a repeated id and replaced the earlier point, first line 4"),
        "{stderr}"
    );
    assert_eq!(json!(cluster.read("d2", "a").await.unwrap().metadata), json!({"year": 3}));

    fs::write(path("index.csv"), format!(";key;vector;year\n0;{}", row("a", 1))).unwrap();
    let (_, stderr) = run(&cluster, &["import", "index.csv"], Stdio::null(), 0).await;
    assert!(stderr.contains("no `id` among `key`, `year`, so the ids are the first column's"), "{stderr}");

    let (_, stderr) = run(&cluster, &["import", "-"], Stdio::null(), 0).await;
    assert!(stderr.contains("warning: stdin contains no points"), "{stderr}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dry_run_writes_nothing_and_bad_rows_go_to_their_file() {
    let cluster = Cluster::start().await;
    let path = |name| cluster.dir.path().join(name);
    let table = b"name;zip;vector\nx;1;\nCaf\xe9;01067;1 2 3 4 5 6 7 8\ny;2;1 2\nz;10115;1 2 3 4 5 6 7 8\n";
    fs::write(path("in.csv"), table).unwrap();
    let import = async |flags: &str, code| {
        let line = format!("import in.csv --id-prefix p --encoding cp1252 {flags}");
        run(&cluster, &line.split_whitespace().collect::<Vec<_>>(), Stdio::null(), code).await.1
    };
    assert!(import("", 1).await.contains("pass --bad-rows FILE"));
    assert!(import("--bad-rows ./in.csv", 2).await.contains("names the file to import"));
    assert!(import("--bad-rows bad --column-type name=date", 1).await.contains("all rows are bad"));
    let stderr = import("--bad-rows bad --dry-run", 0).await;
    for part in ["--delimiter ';'", "`zip` text", "warning: line 3: `01067` makes", "read 2 points"] {
        assert!(stderr.contains(part), "{part}: {stderr}");
    }
    assert_eq!(run(&cluster, &["export", "-"], Stdio::null(), 0).await.0, "");

    assert!(import("--bad-rows bad", 0).await.contains("warning: left out 2 bad rows"));
    assert_eq!(
        json!(cluster.read("d2", "p1").await.unwrap().metadata),
        json!({"name": "Café", "zip": "01067"})
    );
    let listed = fs::read_to_string(path("bad")).unwrap();
    let rows = listed.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    let rows: Vec<_> = rows.map(|row| json!([row["line"], row["text"]])).collect();
    assert_eq!(rows, [json!([2, "x;1;"]), json!([4, "y;2;1 2"])]);
}

#[test]
fn cell_that_may_be_misread_gets_advice() {
    let dir = tempfile::tempdir().unwrap();
    let dry_run = |text: &str| {
        fs::write(dir.path().join("table"), text).unwrap();
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_vector-node"));
        command.args(["import", "table", "--dry-run"]).current_dir(dir.path());
        command.env_remove("RUVECTOR_CLUSTER_ACCESS").env_remove("RUVECTOR_CLUSTER_TOKEN");
        let output = command.output().unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success(), "{text}: {stderr}");
        stderr
    };
    let (number, nested) =
        ("pass --decimal-comma --column-type", "note: `2024-03-01 15:00:05` inside `metadata`");
    for (text, advice) in [
        ("id;c;0;1\na;1.200;0,1;0,2\n", number),
        ("id;c;0;1\na;1.250,5;0,1;0,2\nb;12;0,1;0,2\n", number),
        ("id\tc\t0\t1\na\t1,5\t0,1\t0,2\nb\t2\t0,1\t0,2\n", number),
        ("id,c,vector\na,\"[hr, legal team]\",[1]\nb,[],[2]\n", "save the table as JSON Lines or Parquet"),
        ("id,metadata,vector\na,{'at': '2024-03-01 15:00:05'},[1]\n", nested),
        (r#"{"id":"a","vector":[1],"metadata":{"at":"2024-03-01 15:00:05"}}"#, nested),
        ("id,c,vector\na,45352,[1]\nb,45397.5,[2]\n", "if `c` has a spreadsheet's dates"),
        (r#"{"id":"a","vector":[1],"c":"01/03/2024"}"#, "`c` is text: if it has dates"),
        (r#"{"id":"a","vector":[1],"c":"1 Mar 2024"}"#, "`c` is text: if it has dates"),
    ] {
        let stderr = dry_run(text);
        assert!(stderr.contains(advice) && !stderr.contains("c=json"), "{text}: {stderr}");
    }
    for text in [
        "id;c;0;1\na;1.200;0.1;0.2\n",
        "id,c,vector\na,45352,[1]\nb,12,[2]\n",
        r#"{"id":"a","vector":[1],"c":"2024-03-01"}"#,
        r#"{"id":"a","vector":[1],"metadata":{"at":"2024-03-01T15:00:05.000000Z","on":"2024-03-01"}}"#,
    ] {
        let stderr = dry_run(text);
        assert!(!stderr.contains("warning") && !stderr.contains("note"), "{text}: {stderr}");
    }
}

/// Changes `text` in the databases of all stopped nodes.
fn damage(cluster: &Cluster, text: &[u8]) {
    let entries = |dir: std::path::PathBuf| fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let files =
        NODES.iter().flat_map(|node| entries(cluster.dir.path().join(node).join("shards"))).flat_map(entries);
    for file in files.filter(|file| file.file_name().unwrap().to_string_lossy().starts_with("database-")) {
        let mut bytes = fs::read(&file).unwrap();
        while let Some(at) = bytes.windows(text.len()).position(|window| window == text) {
            bytes[at] ^= 1;
        }
        fs::write(file, bytes).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_points_are_named_by_scrolls_and_exports_until_they_are_deleted() {
    let mut cluster = Cluster::start().await;
    let doomed = |n| IdPoint { metadata: Some([("note".to_owned(), json!("needle"))].into()), ..point(n) };
    cluster.write("d1", (0..2).map(doomed).chain((2..9).map(point)).collect()).await;
    run(&cluster, &["export", "out.jsonl"], Stdio::null(), 0).await;
    cluster.nodes.values_mut().for_each(super::Process::stop);
    damage(&cluster, b"needle");
    NODES.into_iter().for_each(|node| cluster.restart(node));
    let is_ready = async || reqwest::get(cluster.url("d1", "/readyz")).await.is_ok_and(|r| r.status() == 200);
    while !is_ready().await {
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }

    let lost = async |body| cluster.query("d1", "/v1/scroll", &body).await["lost"].take();
    assert_eq!(lost(json!({})).await, json!([point(0).id, point(1).id]));
    assert_eq!(lost(json!({"filter": {"n": 7, "$id": {"$ne": point(0).id}}})).await, json!([point(1).id]));
    let exported = || fs::read_to_string(cluster.dir.path().join("out.jsonl")).unwrap().lines().count();
    let (_, stderr) = run(&cluster, &["export", "out.jsonl"], Stdio::null(), 1).await;
    assert!(stderr.contains(&point(1).id) && stderr.contains("--skip-lost") && exported() == 9, "{stderr}");
    run(&cluster, &["export", "out.jsonl", "--skip-lost"], Stdio::null(), 0).await;
    assert_eq!(exported(), 7);

    let deleted = async |body| cluster.query("d1", "/v1/delete", &body).await["deleted"].take();
    assert_eq!(deleted(json!({"filter": {"n": {"$exists": false}}})).await, 0, "their metadata are unknown");
    assert_eq!(deleted(json!({"filter": {"$id": point(0).id}})).await, 1);
    assert_eq!(deleted(json!({"all": true, "dry_run": true})).await, 8);
    assert_eq!(deleted(json!({"all": true})).await, 8);
    assert_eq!(lost(json!({})).await, json!(null));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_file_without_ids_does_not_replace_the_first() {
    let cluster = Cluster::start().await;
    let import = async |name: &str, text: String, flags: &[&str], code| {
        fs::write(cluster.dir.path().join(name), text).unwrap();
        run(&cluster, &[&["import", name], flags].concat(), Stdio::null(), code).await.1
    };
    // Two batches. The files differ only in their last row.
    let rows =
        |last: usize| json!(Vec::from_iter((0..1_001).chain([last]).map(|n| point(n).vector))).to_string();
    let stored = async |id| cluster.read("d2", id).await.unwrap().vector;
    for _ in 0..2 {
        import("first.json", rows(1), &[], 0).await;
    }
    let stderr = import("second.json", rows(2), &[], 1).await;
    assert!(stderr.contains(r#"row 1001: the file has no ids, and the id "1001""#), "{stderr}");
    let numbers = "9.5,9,9,9,9,9,9,9\n".to_owned();
    let indexed = |index: &str| format!(",vector\n{index},9 9 9 9 9 9 9 9\n");
    let concatenated = indexed("new") + "new,8 8 8 8 8 8 8 8\n";
    for text in [numbers, indexed("7"), concatenated] {
        assert!(import("table.csv", text, &[], 1).await.contains("belongs to another point"));
    }
    assert_eq!(stored("1001").await, point(1).vector);
    assert_eq!(cluster.query("d1", "/v1/count", &json!({})).await["count"], 1_002);

    import("second.json", rows(2), &["--first-id", "0"], 0).await;
    assert_eq!(stored("1001").await, point(2).vector);
    import("table.csv", indexed("7"), &["--id-column", ""], 0).await;
    assert_eq!(stored("7").await, [9.0; 8]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_that_serde_json_reserves_is_read_like_any_other() {
    let cluster = Cluster::start().await;
    let metadata = r#"{"$serde_json::private::RawValue":"[1]","n":1.50}"#;
    let line = format!("{{\"id\":\"a\",\"vector\":{},\"metadata\":{metadata}}}\n", json!(vec![1.0; 8]));
    fs::write(cluster.dir.path().join("in.jsonl"), &line).unwrap();
    run(&cluster, &["import", "in.jsonl"], Stdio::null(), 0).await;
    assert_eq!(run(&cluster, &["export", "-"], Stdio::null(), 0).await.0, line);

    // As a backup and its restore do.
    let page = cluster.read_page("d1", super::shard_of_key("a", super::SHARDS as u32).0, None).await;
    let restored = MissingRow { key: "b".into(), value: page.rows[0].1.clone(), lost_at: None };
    assert_eq!(cluster.write_missing("d2", vec![restored]).await.1["written"], 1);

    let assert_read = async |metadata: &str| {
        let vector = [1.0; 8];
        for (path, body) in [
            ("/v1/get", json!({"ids": ["a", "b"]})),
            ("/v1/scroll", json!({"filter": {"n": 1.5}})),
            ("/v1/search", json!({"vector": vector, "k": 2, "with": ["metadata"]})),
            ("/v1/search", json!({"vector": vector, "k": 2, "with": ["metadata"], "filter": {"n": 1.5}})),
        ] {
            let response = cluster.http.post(cluster.url("d3", path)).json(&body).send().await.unwrap();
            let text = response.text().await.unwrap();
            assert_eq!(text.matches(metadata).count(), 2, "{path}: {text}");
        }
    };
    assert_read(metadata).await;
    cluster.query("d2", "/v1/update", &json!({"ids": ["a", "b"], "set": {"m": 2}})).await;
    assert_read(&metadata.replace('}', r#","m":2}"#)).await;
}
