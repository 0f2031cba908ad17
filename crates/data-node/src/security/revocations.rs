//! Tells a restored cluster about revocations that its backup lacks. Access tokens and data nodes' public keys may have been
//! revoked after the backup was taken, and the restored cluster doesn't know of those revocations. The data node finds the
//! revocations by comparing its cached roster with the restored cluster's roster.

use ruvector_cluster_protocol::control::{ControlClient, ControlError};
use ruvector_cluster_protocol::ids::{NodeId, Revision};
use ruvector_cluster_protocol::wire::{FormerRoster, Lineage, NodeHistory};
use ruvector_cluster_security::{Digest, Roster};

/// Reports the entries of the new roster that the current one lacks, if a restore happened between the two.
///
/// # Errors
/// If the report did not reach the leader. The node then keeps its current roster.
pub(super) async fn report(
    control: &ControlClient,
    node: &NodeId,
    held: &Roster,
    new: &Roster,
) -> Result<(), ControlError> {
    let start = control.cluster_id().map_or(0, |id| Lineage::of(&id).start);
    if start == 0 || held.revision == 0 || (start..=new.revision).contains(&held.revision) {
        return Ok(());
    }
    let had: Vec<Digest> = hashes(held).collect();
    let lacked = hashes(new).filter(|hash| !had.contains(hash)).collect();
    let mut history = NodeHistory::default();
    history.roster = Some(FormerRoster::new(Revision(held.revision), lacked));
    control.send_history(node, &history).await.map(drop)
}

fn hashes(roster: &Roster) -> impl Iterator<Item = Digest> {
    let tokens = roster.tokens.iter().chain(roster.scoped_tokens.iter().map(|scoped| &scoped.token));
    tokens.map(|token| token.sha256).chain(roster.keys.values().copied())
}
