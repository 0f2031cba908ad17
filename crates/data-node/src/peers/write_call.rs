//! Defines the call by which a node forwards its clients' writes to a primary.
//!
//! Writes of missing rows travel in the field `if_missing` instead of `writes`.
//!
//! A marker travels as a call without writes, so a node of 0.1.17 does nothing, and returns no outcome.

use ruvector_cluster_protocol::ids::Epoch;
use ruvector_cluster_protocol::write_id::WriteId;
use serde::{Deserialize, Serialize};

use super::LayoutHash;
use super::name_fence::NameFence;
use crate::authority::Authority;
use crate::replica::input::ClientWrite;
use crate::replica::origins::Origin;

/// `POST /peer/v1/shards/{id}/writes`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "WireCall", into = "WireCall")]
pub(crate) struct WriteCall {
    /// The database layout of the forwarding node; `None` if it holds only named collections.
    pub(crate) layout: Option<LayoutHash>,
    /// The kind of the forwarding node, if it has one.
    pub(crate) kind: Option<String>,
    /// The epoch that the writes were routed by.
    pub(crate) epoch: Option<Epoch>,
    /// The writes, in order. All have the same `if_missing`, `id`, `origin` and `is_selected`. A marker is the only write of its call.
    pub(crate) writes: Vec<ClientWrite>,
    /// The name that the client used. Absent for `default`, unless that was an alias.
    pub(crate) fence: Option<NameFence>,
    /// On whose authority the call runs. Absent in an open cluster, and from 0.1.17.
    pub(crate) authority: Option<Authority>,
}

/// Has either `writes` or `if_missing`.
#[derive(Serialize, Deserialize)]
struct WireCall {
    layout: Option<LayoutHash>,
    kind: Option<String>,
    epoch: Option<Epoch>,
    #[serde(skip_serializing_if = "Option::is_none")]
    writes: Option<Vec<ClientWrite>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    if_missing: Option<Vec<ClientWrite>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fence: Option<NameFence>,
    #[serde(skip_serializing_if = "Option::is_none")]
    authority: Option<Authority>,
    id: Option<WriteId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    origin: Option<Origin>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    selected: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    marker_cuts: Option<usize>,
}

impl WriteCall {
    pub(crate) fn is_marker(&self) -> bool {
        self.writes.first().is_some_and(|write| write.marker_cuts.is_some())
    }

    fn is_for_missing_rows(&self) -> bool {
        self.writes.iter().any(|write| write.if_missing)
    }
}

impl From<WriteCall> for WireCall {
    fn from(call: WriteCall) -> Self {
        let is_for_missing_rows = call.is_for_missing_rows();
        let WriteCall { layout, kind, epoch, mut writes, fence, authority } = call;
        debug_assert!(writes.iter().all(|write| write.if_missing == is_for_missing_rows));
        let id = writes.first().and_then(|write| write.id);
        let origin = writes.first().and_then(|write| write.origin);
        let selected = writes.first().is_some_and(|write| write.is_selected);
        let marker_cuts =
            writes.pop_if(|write| write.marker_cuts.is_some()).and_then(|marker| marker.marker_cuts);
        let (writes, if_missing) =
            if is_for_missing_rows { (None, Some(writes)) } else { (Some(writes), None) };
        Self { layout, kind, epoch, writes, if_missing, fence, authority, id, origin, selected, marker_cuts }
    }
}

impl TryFrom<WireCall> for WriteCall {
    type Error = &'static str;

    fn try_from(wire: WireCall) -> Result<Self, Self::Error> {
        let WireCall {
            layout,
            kind,
            epoch,
            writes,
            if_missing,
            fence,
            authority,
            id,
            origin,
            selected,
            marker_cuts,
        } = wire;
        let mut writes: Vec<ClientWrite> = match (writes, if_missing) {
            (Some(writes), None) => writes,
            (None, Some(writes)) => {
                writes.into_iter().map(|write| ClientWrite { if_missing: true, ..write }).collect()
            }
            (None, None) | (Some(_), Some(_)) => {
                return Err("the call must have either `writes` or `if_missing`");
            }
        };
        writes.extend(marker_cuts.map(ClientWrite::marker));
        for write in &mut writes {
            write.id = id;
            write.origin = origin;
            write.is_selected = selected;
        }
        Ok(Self { layout, kind, epoch, writes, fence, authority })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::wire::Write;

    #[test]
    fn writes_of_missing_rows_have_a_field_of_their_own() {
        #[derive(Deserialize)]
        struct PlainCall {
            writes: Vec<Write>,
        }
        for if_missing in [false, true] {
            let writes = vec![ClientWrite { if_missing, ..ClientWrite::new("k".into(), Some("v".into())) }];
            let call =
                WriteCall { layout: None, kind: None, epoch: None, writes, fence: None, authority: None };
            let json = serde_json::to_string(&call).unwrap();
            let plain = serde_json::from_str::<PlainCall>(&json).ok().map(|call| call.writes.len());
            assert_eq!(plain, (!if_missing).then_some(1), "{json}");
            assert_eq!(serde_json::from_str::<WriteCall>(&json).unwrap().writes, call.writes);
        }
    }

    #[test]
    fn marker_is_a_call_without_writes() {
        let writes = vec![ClientWrite { id: Some(WriteId::new(1, 2, 3)), ..ClientWrite::marker(4) }];
        let call = WriteCall { layout: None, kind: None, epoch: None, writes, fence: None, authority: None };
        let json = serde_json::to_value(&call).unwrap();
        assert_eq!(json["writes"], serde_json::json!([]));
        assert_eq!(serde_json::from_value::<WriteCall>(json).unwrap().writes, call.writes);
    }
}
