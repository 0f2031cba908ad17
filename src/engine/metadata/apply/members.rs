//! Applies the command that adds Raft elections and membership changes to the cluster's event log. With an external CA, it
//! also bars the names of removed control nodes.

use std::sync::Arc;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::security::NodeKind;

use super::tx::{About, Tx, cut};
use crate::engine::metadata::members::{MemberChange, MemberEvent, MembersRow, RecordMembers};

impl Tx<'_> {
    pub(super) fn record_members(&mut self, command: &RecordMembers) {
        let actor = cut(self.actor.to_owned());
        let (row, events) = MembersRow::after(self.state.members(), command, &actor, self.log_ms());
        if events.is_empty() && command.requested.is_empty() {
            return;
        }
        let members = &command.seen.members;
        let recorded = self.state.members().into_iter().flat_map(|old| &old.seen.members);
        let departed = recorded.filter(|old| members.iter().all(|member| member.name != old.name));
        let departed: Vec<NodeId> = departed.map(|old| old.name.clone()).collect();
        let id = self.state.tables.members.put((), Arc::new(row));
        self.changed(id);
        for MemberEvent { kind, node, detail, actor, changes } in events {
            self.event(kind, About { node: Some(&node), ..About::default() }, detail);
            self.with_changes(changes);
            if let Some(event) = self.events.last_mut() {
                event.row.actor = actor;
            }
        }
        for name in &departed {
            self.bar_name(NodeKind::Control, name);
        }
        // A member may have a barred name after a restore, or if the previous record was stale.
        for member in members {
            self.unbar_name(NodeKind::Control, &member.name);
        }
        if !command.requested.is_empty() {
            let requested: Vec<String> = command.requested.iter().map(MemberChange::describe).collect();
            self.event("member_change_requested", About::default(), requested.join(", "));
        }
    }
}
