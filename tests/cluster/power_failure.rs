//! All machines of a cluster lose power at once. Each control node then recovers at its first start.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;

use serde_json::{Value, json};

use crate::support::{ControlCluster, DEADLINE, wait_for};

const NODES: usize = 40;

#[tokio::test(flavor = "multi_thread")]
async fn control_nodes_recover_their_rows_at_the_first_start_after_a_power_failure() {
    let mut cluster = ControlCluster::start(3).await;
    for n in 0..NODES {
        let body = json!({"addr": "127.0.0.1:1", "store_id": format!("s{n}")});
        let path = format!("/v1/nodes/d{n}");
        wait_for("a registration", DEADLINE, async || cluster.any().put_as::<Value>(&path, &body).await)
            .await;
    }
    for node in 0..3 {
        cluster.kill(node);
        let rows = cluster.data_dir(node).join("rows");
        // Unsynced data is lost, and the boot id differs from the one that wrote the remaining data.
        let db = OpenOptions::new().write(true).open(rows.join("db")).unwrap();
        db.write_all_at(&[0; 4_096], db.metadata().unwrap().len() / 2).unwrap();
        std::fs::write(rows.with_extension("boot"), "00000000-0000-0000-0000-000000000000").unwrap();
    }
    (0..3).for_each(|node| cluster.spawn(node));
    cluster.wait_for_leader().await;
    for node in 0..3 {
        let api = cluster.api(node);
        let registered = async || api.get_as::<Value>("/v1/nodes?limit=1000").await;
        let registered = wait_for("the nodes", DEADLINE, registered).await;
        assert_eq!(registered["nodes"].as_array().unwrap().len(), NODES);
        cluster.process(node).wait_for_log("the machine rebooted without a graceful stop").await;
        cluster.process(node).wait_for_log("rebuilding the stored state from the snapshot and the log").await;
        let log = cluster.process(node).log();
        assert!(!log.contains("panicked"), "{log}");
    }
}
