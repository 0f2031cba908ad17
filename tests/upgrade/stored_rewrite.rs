//! A control node rewrites the rows that a release stored in the combined layout, and loses nothing if it is killed meanwhile.

use std::path::Path;

use crate::support::{DEADLINE, wait_for};
use crate::upgrade::stored::Stored;

/// The last release whose settings, splits and checkpoints have no rows of their own.
const RELEASE: &str = "296cfed";

/// The node logs these lines before its first entry, soon after that entry, and once it has raised the command version.
const KILL_POINTS: [&str; 3] = ["source=sled", "leader elected", "the cluster now uses command version"];

/// Requires the settings and the cuts that the release stored.
async fn assert_tables(stored: &Stored) {
    let settings = stored.get(&stored.control, "/v1/settings").await;
    assert_eq!(settings["split_bytes"], stored.expected["split_bytes"]);
    assert_eq!(settings["without_quorum"], "serve");
    for (key, shard) in stored.expected["shard_of"].as_object().unwrap() {
        let route = stored.get(&stored.control, &format!("/v1/route?key={key}")).await;
        assert_eq!(&route["shard"], shard, "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn kill_during_the_rewrite_of_combined_rows_loses_nothing() {
    for line in KILL_POINTS {
        let stored = Stored::unpack(Path::new(RELEASE), "stored-split").without_reboot();
        let control = stored.spawn_control_node("control");
        control.wait_for_log(line).await;
        control.kill();

        let mut control = stored.spawn_control_node("control");
        wait_for("a version with separate rows", DEADLINE, async || {
            let cluster = stored.get(&stored.control, "/v1/cluster").await;
            if cluster["command_version"].as_u64() >= Some(8) { Ok(()) } else { Err(cluster) }
        })
        .await;
        assert_tables(&stored).await;
        control.stop(DEADLINE).await;

        // A graceful shutdown has written all rows, so the next start depends on the rewritten ones alone.
        let control = stored.spawn_control_node("control");
        assert_tables(&stored).await;
        let log = control.log();
        let loaded = log.lines().rfind(|line| line.contains("loaded the state")).unwrap();
        assert!(loaded.contains("source=sled"), "{loaded}");
    }
}
