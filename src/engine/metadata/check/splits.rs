//! Checks invariants 16 and 17 of `metadata/check.rs`, which concern splits.

use ruvector_cluster_protocol::ids::ShardId;

use super::Findings;
use crate::engine::metadata::{Metadata, ShardRow};

pub(super) fn check_cuts(state: &Metadata, row: &ShardRow, findings: &mut Findings) {
    let (id, cuts) = (row.id, state.cuts_of(row.id));
    let path: Vec<ShardId> = cuts.iter().map(|cut| cut.from).chain([id]).collect();
    let is_shared = cuts.iter().enumerate().all(|(n, cut)| {
        let halves = [cut.from, cut.into];
        halves.contains(&path[n + 1])
            && state.fits_collection(cut)
            && halves
                .iter()
                .all(|half| state.shard(*half).is_some() && state.cuts_of(*half).starts_with(&cuts[..=n]))
    });
    let rises = cuts.is_sorted_by(|a, b| a.into < b.into && a.epoch < b.epoch);
    let first = state
        .named_collection_of(id)
        .map_or(0..state.num_shards(), |row| row.id.0..row.id.0 + row.num_shards);
    let holds = is_shared && rises && first.contains(&path[0].0) && id.0 < state.shard_id_bound();
    findings.require(holds, 16, || format!("shard {id} has the cuts {cuts:?}"));
}

pub(super) fn check_change(before: &Metadata, after: &Metadata, id: ShardId, findings: &mut Findings) {
    let (Some(now), old, new) = (after.shard(id), before.cuts_of(id), after.cuts_of(id)) else { return };
    check_cuts(after, now, findings);
    findings.require(new.starts_with(&old), 17, || format!("shard {id}: {old:?} became {new:?}"));
    if let Some(queued) = before.split_of(id) {
        let active = after.split_of(id).filter(|split| split.into == queued.into).map(|split| split.spread);
        let spread = active.or(after.origin_of(queued.into).map(|cut| cut.spread));
        findings.require(spread.is_none_or(|spread| spread == queued.spread), 17, || {
            format!("{queued:?} now spreads {spread:?}")
        });
    }
    if let Some(cut) = new.last().filter(|_| new != old && !after.is_suspended()) {
        let was = before.shard(cut.from);
        let is_same = |was: &ShardRow| {
            was.copies().eq(now.copies()) && was.in_sync == now.in_sync && was.epoch < cut.epoch
        };
        findings.require(was.is_some_and(is_same) && cut.epoch < now.epoch, 17, || {
            format!("{cut:?} made {now:?} of {was:?}")
        });
    }
}
