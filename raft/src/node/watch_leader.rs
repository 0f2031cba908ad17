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
use crate::timeouts::{Observation, Role};

type ServerMetrics = openraft::metrics::RaftServerMetrics<crate::types::TypeConfig>;

/// Watches openraft's server metrics until openraft stops.
pub(super) async fn run(core: Arc<Core>) {
    let mut server = core.raft.server_metrics();
    let mut term = core.published_term.clone();
    let mut oldest_live_term = core.oldest_live_term.subscribe();
    let mut previous = None;
    loop {
        let published = *term.borrow_and_update();
        // The last contact changes with every message from the leader, and matters to nothing here.
        let mut metrics = ServerMetrics { last_leader_contact: None, ..server.borrow_and_update().clone() };
        if metrics.vote.leader_id.term() < *oldest_live_term.borrow_and_update() {
            metrics.current_leader = None;
        }
        if previous.as_ref().is_none_or(|(seen, seen_term)| (seen, *seen_term) != (&metrics, published)) {
            core.links.timeouts.observe(observation(&metrics, published));
            let next = state(&core, &metrics, published);
            core.leadership.send_if_modified(|state| std::mem::replace(state, next) != *state);
            previous = Some((metrics, published));
        }
        let changed = tokio::select! {
            changed = server.changed() => changed.is_ok(),
            changed = term.changed() => changed.is_ok(),
            changed = oldest_live_term.changed() => changed.is_ok(),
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

fn state(core: &Core, server: &ServerMetrics, published_term: u64) -> LeadershipState {
    let peers: BTreeMap<_, _> =
        server.membership_config.membership().nodes().map(|(id, peer)| (*id, peer.clone())).collect();
    let leader = server.current_leader.and_then(|id| peers.get(&id).map(|peer| peer.info(id)));
    core.fitness()
        .set_members(server.membership_config.voter_ids().collect(), &peers.keys().copied().collect());
    core.links.set_peers(peers);
    let term = server.vote.leader_id.term();
    let leading = server.state == ServerState::Leader && server.current_leader == Some(core.raft_id);
    // The first entry of a term is its no-op, so the no-op is applied if any entry of the term is.
    let mine = (leading && published_term == term).then_some(Leadership { term });
    LeadershipState { term, leader, mine }
}

fn observation(server: &ServerMetrics, published_term: u64) -> Observation {
    let (term, membership) = (server.vote.leader_id.term(), server.membership_config.membership());
    let role = match server.current_leader {
        Some(leader) if leader == server.id => Role::Leader,
        Some(leader) => Role::Follower { leader },
        None => Role::Electing,
    };
    Observation::State {
        term,
        is_established: published_term == term,
        role,
        voters: membership.voter_ids().collect(),
        members: membership.nodes().map(|(id, _)| *id).collect(),
    }
}
