//! This build opens the directories of a release's three control nodes, each with a snapshot and a log behind it.
//!
//! The archive `stored-three` has `c1`, `c2` and `c3` after a SIGKILL. c1 was restored from the backup in `stored`, and sent its
//! snapshot to the others. `expected.json` has their `addrs`, which the membership contains, and what the release returned.

use ruvector_cluster::unstable::metadata::{COMMAND_VERSION, MIN_COMMAND_VERSION};
use serde_json::Value;

use crate::support::{Api, DEADLINE, loaded_state, wait_for, wait_for_equal_state_hashes};
use crate::upgrade::stored::{Stored, wait_for_command_version};

/// The releases that have this archive. The first one's snapshots have the layout before command version 8.
const RELEASES: [&str; 2] = ["296cfed", "8619dec"];

#[tokio::test(flavor = "multi_thread")]
async fn three_control_nodes_with_snapshots_open_with_equal_states() {
    for release in RELEASES {
        let stored = Stored::unpack(release.as_ref(), "stored-three");
        let addrs: Vec<String> = serde_json::from_value(stored.expected["addrs"].clone()).unwrap();
        let apis: Vec<Api> = addrs.iter().map(|addr| Api::new(addr)).collect();
        // Without its rows, c3 has to load the snapshot and replay the log.
        std::fs::remove_dir_all(stored.path("c3/rows")).unwrap();
        let spawn = |at: usize| {
            let name = format!("c{}", at + 1);
            stored.spawn(
                "ruvector-cluster",
                &format!("server --node-id {name} --listen {}", addrs[at]),
                &name,
            )
        };
        // A silent member delays the newest command version, but not the minimum.
        let _majority = [spawn(0), spawn(1)];
        wait_for_command_version(&apis[0], MIN_COMMAND_VERSION).await;
        let _last = spawn(2);
        assert_eq!(loaded_state(&addrs[2]).await.0, "snapshot");

        for api in &apis {
            for (path, name) in
                [("/v1/map", "map"), ("/v1/nodes/ghost", "ghost"), ("/v1/rebalance/policy", "policy")]
            {
                let found: Value = wait_for(path, DEADLINE, async || api.get_as(path).await).await;
                // The new leader may already have declared the absent data node down.
                let fields = stored.expected[name].as_object().unwrap();
                for (field, value) in
                    fields.iter().filter(|(field, _)| !["revision", "nodes"].contains(&field.as_str()))
                {
                    assert_eq!(&found[field], value, "`{field}` of {path} in {release}");
                }
            }
        }
        wait_for_command_version(&apis[0], COMMAND_VERSION).await;
        wait_for_equal_state_hashes(&apis).await;
    }
}
