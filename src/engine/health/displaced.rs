//! Reports displaced rows: those that a copy has moved into a file, because a restarted primary had continued without them.

use std::collections::BTreeSet;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::DisplacedRows;
use ruvector_cluster_protocol::wire::HealthStatus::{Degraded, Healthy};

use super::Remedy;
use super::code::Code;
use super::collections::{is_active, naming};
use super::issue::Issue;
use crate::engine::metadata::Metadata;
use crate::engine::text::{counted, some};

/// Returns the finding about `files`, if there are any.
pub(super) fn finding<'a>(
    state: &Metadata,
    files: impl Iterator<Item = (&'a NodeId, &'a DisplacedRows)>,
) -> Option<Issue> {
    let files: Vec<_> = files.collect();
    files.first()?;
    let is_serious = |rows: &DisplacedRows| is_active(state, rows.shard) && !were_in_flight(state, rows);
    let (status, likelihood) = if files.iter().any(|(_, rows)| is_serious(rows)) {
        (Degraded, "They may have been acknowledged")
    } else {
        (Healthy, "They were probably never acknowledged")
    };
    let described = files.iter().map(|(node, DisplacedRows { shard, rows, file, .. })| {
        format!("{} of shard {shard} on {node} ({file})", counted(*rows, "row"))
    });
    let detail = format!(
        "rows that copies have moved to files, because a primary restarted and continued without them: {}{}",
        some(described),
        naming(state, files.iter().map(|(_, rows)| rows.shard))
    );
    let advice = format!(
        "{likelihood}, and clients can't read them. To give them up, run `ruvector-cluster shards verify --displaced \
         discard --wait`. To write those back whose keys have not been written since"
    );
    let nodes: BTreeSet<&NodeId> = files.iter().map(|(node, _)| *node).collect();
    Some(
        Issue::new(Code::RowsDisplaced, status, detail)
            .about(nodes)
            .remedy(&advice, Remedy::RestoreDisplaced),
    )
}

/// Whether the rows are a crash's writes in flight, unless two disks were rolled back. A primary that needs a second copy continues
/// only with one that agrees.
fn were_in_flight(state: &Metadata, rows: &DisplacedRows) -> bool {
    rows.may_be_in_flight && state.min_in_sync_of(rows.shard) > 1
}
