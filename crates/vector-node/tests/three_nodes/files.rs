//! Runs the binary's `import` and `export` commands against a cluster.

use std::fs::{self, File};
use std::process::Stdio;

use tokio::process::Command;

use super::Cluster;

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

    let (_, stderr) = run(&cluster, &["import", "-"], Stdio::null(), 0).await;
    assert!(stderr.contains("warning: stdin contains no points"), "{stderr}");
}
