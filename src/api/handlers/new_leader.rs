//! Delays the responses that rest on the leader's memory, until a new leader has heard from the nodes.
//!
//! A healthy cluster then looks the same before and after an election. The wait is short, and no response relies on it: a node
//! that stays silent counts as unheard ([`unheard`]). Reads of the map, of shards and of single nodes never wait.

use std::time::Duration;

use ruvector_cluster_protocol::ids::NodeId;

use crate::api::app::App;
use crate::api::handlers::members;
use crate::engine::health::unheard;

/// How long after the election a response waits for data nodes. A heartbeat at the default interval is late by then, and the
/// clients' default timeouts are longer.
const DATA_NODES_MS: u64 = 1_250;
/// The same for control nodes, which need one round trip and one sync.
const CONTROL_NODES_MS: u64 = 300;
const POLL_MS: u64 = 25;

/// Waits until this leader has heard from all nodes, or is no longer new. Returns at once on a follower.
pub(crate) async fn wait_for_contact(app: &App) {
    for _ in 0..DATA_NODES_MS / POLL_MS {
        if !app.leads() || !expects_contact(app) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(POLL_MS)).await;
    }
}

fn expects_contact(app: &App) -> bool {
    let state = app.published();
    // The coordinator starts a moment after the election, and not before the bootstrap.
    let Some(led_for_ms) = app.coordinator.led_for_ms() else { return state.founded().is_some() };
    // A node's first heartbeat lists only the copies that have changed. Plans need the sizes of all.
    let lacks_data_node = || {
        app.with_leader_view(|view| {
            unheard::data_nodes(&state, view).next().is_some()
                || view.nodes.values().any(|last| !last.complete)
        })
    };
    let lacks_control_node = |own| unheard::of_control_nodes(&own, &members::members(app)).is_some();
    (led_for_ms < DATA_NODES_MS && lacks_data_node() == Some(true))
        || (led_for_ms < CONTROL_NODES_MS && NodeId::new(app.node.name()).is_ok_and(lacks_control_node))
}
