//! This build's sidecar opens a release's rows, and runs its program.
//!
//! The folder `sidecar` of the archive `stored-collections` has `control` (node c1), `data` (node d1) and the program
//! `sums.py`, which responds to a query with the sum of a shard's values. The row `kN` has the value N.

use serde_json::json;

use crate::support::process::program;
use crate::support::{Api, DEADLINE};
use crate::upgrade::sidecar::{assert_rows, post, rows, spawn_sidecar};
use crate::upgrade::splits::split;
use crate::upgrade::stored_collections::archives;

const STORED_ROWS: u64 = 500;

#[tokio::test(flavor = "multi_thread")]
async fn sidecar_directories_of_each_release_open_with_their_program() {
    for stored in archives() {
        assert_eq!(stored.expected["sidecar_sum"], (0..STORED_ROWS).sum::<u64>());
        let _control = stored.spawn_control_node("sidecar/control");
        let (dir, sums) = (stored.path("sidecar/data"), stored.path("sidecar/sums.py"));
        let mut sidecar = spawn_sidecar(&program("ruvector-sidecar"), &stored.data_flags(), &dir, &sums);
        assert_rows(&stored.data, STORED_ROWS).await;

        split(&Api::new(&stored.control.addr()), 0).await;
        post(&stored.data, "/v1/rows", json!({"rows": rows(STORED_ROWS..STORED_ROWS + 20)})).await;
        assert_rows(&stored.data, STORED_ROWS + 20).await;
        sidecar.stop(DEADLINE).await;
    }
}
