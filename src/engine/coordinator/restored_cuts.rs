//! Finds the cuts that the data nodes made after a backup, for a cluster that was restored from it.
//!
//! A cut counts if any reported copy has made it, with one exception. An earlier restore may have resumed without that copy, and
//! written to the undivided shard. Those writes have a higher epoch than the cut, and then the cut is void.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ruvector_cluster_protocol::hashing::{Cut, Cuts};
use ruvector_cluster_protocol::ids::{Epoch, NodeId, ShardId};
use ruvector_cluster_protocol::wire::HeldShard;

use crate::engine::leader_view::LeaderView;
use crate::engine::metadata::Metadata;

fn cuts_of_copy(view: &LeaderView, node: &NodeId, shard: ShardId) -> Cuts {
    view.report(node).splits.as_ref().and_then(|splits| splits.cuts.get(&shard)).cloned().unwrap_or_default()
}

/// Returns the cuts that `state` lacks, for [`SplitCommand::Restore`](crate::engine::metadata::SplitCommand::Restore).
pub(crate) fn cuts_to_restore(state: &Metadata, view: &LeaderView) -> Vec<Cut> {
    if mutants::is_on(mutants::Mutant::RestoreForgetsCuts) {
        return Vec::new();
    }
    // The epoch of the last write, for each shard and list of cuts.
    let mut written: BTreeMap<(ShardId, Cuts), Epoch> = BTreeMap::new();
    for (node, held) in
        view.nodes.iter().flat_map(|(node, last)| last.held.values().map(move |held| (node, held)))
    {
        let epoch = written.entry((held.id, cuts_of_copy(view, node, held.id))).or_default();
        *epoch = held.epoch.max(*epoch);
    }
    let mut newest_first: Vec<_> =
        written.iter().map(|((_, cuts), epoch)| (cuts.last_epoch().max(*epoch), cuts)).collect();
    newest_first.sort_by_key(|(epoch, _)| Reverse(*epoch));
    let (mut known, mut restored) = (BTreeMap::<ShardId, Cuts>::new(), Vec::new());
    for (_, cuts) in newest_first {
        for (made, cut) in cuts.iter().enumerate() {
            let before = known.get(&cut.from).cloned().unwrap_or_else(|| state.cuts_of(cut.from));
            let checkpoint = state.backup_checkpoint(cut.from).map(|position| position.epoch);
            let undivided_until = written.get(&(cut.from, before.clone())).copied().max(checkpoint);
            if *before == cuts[..made] && undivided_until < Some(cut.epoch) {
                known.extend([cut.from, cut.into].map(|half| (half, before.with(*cut))));
                restored.push(*cut);
            }
        }
    }
    restored
}

/// Returns the copies that `node` has, or gets by making the cuts that it lacks. Omits a copy that has made a void cut.
pub(super) fn copies_after_cuts(state: &Metadata, view: &LeaderView, node: &NodeId) -> Vec<HeldShard> {
    let mut copies = Vec::new();
    for held in view.nodes.get(node).iter().flat_map(|last| last.held.values()) {
        let (made, all) = (cuts_of_copy(view, node, held.id), state.cuts_of(held.id));
        if made == all {
            copies.push(*held);
        } else if all.starts_with(&made) {
            // A part that the node has already stays, together with its own parts.
            let later =
                all.iter().zip(1..).skip(made.len()).filter(|(cut, _)| view.held(node, cut.into).is_none());
            let parts = later
                .flat_map(|(cut, cut_count)| state.parts_of(cut.into, cut_count))
                .filter(|id| view.held(node, *id).is_none());
            // Without vectors, the copy ranks below an equal one that can serve at once.
            copies.extend(parts.chain([held.id]).map(|id| HeldShard { id, vectors: 0, ..*held }));
        }
    }
    copies
}
