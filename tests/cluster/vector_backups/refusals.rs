//! A restore checks the backup and the cluster before its first change.

use serde_json::{Value, json};

use super::{row_files, start, url_of};
use crate::cluster::collections::{change, count, create, point_alias, settled};
use crate::support::DataNode;
use crate::support::kind::{Kind, keys};

#[tokio::test(flavor = "multi_thread")]
async fn refused_restore_changes_nothing() {
    let kind = Kind::VectorNode;
    let (cluster, nodes) = start(kind, &[0]).await;
    let (backup, url) = (cluster.folder().join("backup"), url_of(&cluster));
    create(&cluster, "first", json!({})).await;
    let id = create(&cluster, "v1", json!({})).await;
    point_alias(&cluster, None, "v1").await;
    kind.write(&nodes[0].api(), "v1", &keys(0..20), "old").await;
    kind.run(0, "backup", &backup, &format!("{url} --collection docs --collection first")).await;
    // A restore would create this collection again, if it got that far.
    change(&cluster, "DELETE", "/v1/collections/first", json!({})).await;
    for (name, config) in
        [("cosine", json!({"dimensions": 4, "metric": "cosine"})), ("wide", json!({"dimensions": 5}))]
    {
        change(&cluster, "POST", "/v1/collections", json!({"name": name, "config": config})).await;
        settled(&cluster, name).await;
    }
    let refuses = async |code, options: &str, cause: &str| {
        let output = kind.run(code, "restore", &backup, &format!("{url} {options}")).await;
        assert!(output.contains(cause), "{output}");
        let listed: Value = cluster.any().get_as("/v1/collections").await.unwrap();
        assert_eq!(listed["collections"].as_array().unwrap().len(), 4, "{listed}");
    };
    refuses(2, "--as copy", "--as renames one collection").await;
    refuses(2, "--collection wide", "it has: first, v1").await;
    refuses(
        1,
        "--collection v1 --as cosine",
        "metric cosine, but the backup has dimensions 4 and metric euclidean",
    )
    .await;
    refuses(1, "--collection v1 --as wide", "dimensions 5").await;
    refuses(1, "--collection v1 --as docs", "docs is an alias of v1").await;
    refuses(1, "--collection v1 --as default", "no data node holds `default`").await;
    kind.write(&nodes[0].api(), "v1", &keys(20..21), "new").await;
    refuses(1, "", r#"other data than the backup, such as the point "v00020""#).await;
    point_alias(&cluster, Some("v1"), "wide").await;
    for cause in ["2 obstacles", "refers to wide in the cluster", "other data than the backup"] {
        refuses(1, "", cause).await;
    }

    let file = row_files(&backup.join(id.to_string())).remove(0);
    let intact = std::fs::read(&file).unwrap();
    let mut flipped = intact.clone();
    flipped[12] ^= 1;
    for bytes in [&flipped[..], &intact[..intact.len() - 1]] {
        std::fs::write(&file, bytes).unwrap();
        refuses(1, "--collection v1 --as copy", "is damaged").await;
        assert!(kind.run(1, "backups verify", &backup, "").await.contains(file.to_str().unwrap()));
    }
    std::fs::write(&file, intact).unwrap();
    kind.run(0, "restore", &backup, &format!("{url} --collection docs --as copy")).await;
    assert_eq!((count(&nodes[0], "copy").await, count(&nodes[0], "cosine").await), (Ok(20), Ok(0)));
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_into_too_few_nodes_keeps_the_factor_and_refuses_a_minimum_that_they_cannot_meet() {
    let kind = Kind::VectorNode;
    let ((source, nodes), (target, mut others)) = tokio::join!(start(kind, &[0, 0]), start(kind, &[0]));
    let backup = source.folder().join("backup");
    let url = url_of(&target);
    create(&source, "docs", json!({"num_shards": 1, "replication_factor": 2})).await;
    create(&source, "strict", json!({"num_shards": 1, "replication_factor": 2, "min_in_sync": 2})).await;
    kind.write(&nodes[0].api(), "docs", &keys(0..20), "old").await;
    kind.run(0, "backup", &backup, &url_of(&source)).await;

    let output = kind.run(1, "restore", &backup, &url).await;
    assert!(output.contains("strict would refuse all writes") && output.contains("add nodes"), "{output}");
    assert!(target.any().get_as::<Value>("/v1/collections/docs").await.is_err(), "nothing was created");
    kind.run(0, "restore", &backup, &format!("{url} --collection docs")).await;
    let docs = settled(&target, "docs").await;
    assert_eq!((&docs["replication_factor"], &docs["health"]["status"]), (&json!(2), &json!("degraded")));
    assert_eq!(docs["min_in_sync_mode"], "auto");

    others.push(DataNode::start_for(0, &target, "d1"));
    target.wait_for_healthy(2).await;
    kind.run(0, "restore", &backup, &url).await;
    assert_eq!(settled(&target, "strict").await["min_in_sync"], 2);
}
