//! Notifies the rest of this control node when the leader or the membership changes. This module detects the changes in
//! openraft's metrics. It also reports when openraft has stopped.

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::vote::RaftLeaderId;

use super::core::Core;
use crate::error::FatalError;
use crate::member::{Leadership, LeadershipState};

/// Watches openraft's server metrics until openraft stops. They change with the cluster's state, not with every entry.
pub(super) async fn run(core: Arc<Core>) {
    let mut server = core.raft.server_metrics();
    let mut term = core.published_term.clone();
    loop {
        let published = *term.borrow_and_update();
        let next = state(&core, &server.borrow_and_update(), published);
        core.leadership.send_if_modified(|state| {
            *state != next && {
                *state = next;
                true
            }
        });
        let changed = tokio::select! {
            changed = server.changed() => changed.is_ok(),
            changed = term.changed() => changed.is_ok(),
        };
        if !changed {
            let ended = core.raft.metrics().borrow_watched().running_state.clone();
            let why =
                ended.err().map_or_else(|| "no cause was reported".to_owned(), |error| error.to_string());
            core.leadership.send_modify(|state| state.mine = None);
            core.stop_with(FatalError::Core(why));
            return;
        }
    }
}

fn state(
    core: &Core,
    server: &openraft::metrics::RaftServerMetrics<crate::types::TypeConfig>,
    published_term: u64,
) -> LeadershipState {
    let peers: BTreeMap<_, _> =
        server.membership_config.membership().nodes().map(|(id, peer)| (*id, peer.clone())).collect();
    let leader = server.current_leader.and_then(|id| peers.get(&id).map(|peer| peer.info(id)));
    core.links.set_peers(peers);
    let term = server.vote.leader_id.term();
    let leading = server.state == ServerState::Leader && server.current_leader == Some(core.raft_id);
    // The first entry of a term is its no-op, so the no-op is applied if any entry of the term is.
    let mine = (leading && published_term == term).then_some(Leadership { term });
    LeadershipState { term, leader, mine }
}
