//! Records the Raft membership and leader in the replicated state, so that their changes appear in the cluster's event log.
//!
//! Raft itself stores the real membership and elects the leader. Only the bars of removed names follow this record. The leader proposes a
//! command that names the current members and the current leader. Each difference from the previous record becomes exactly one
//! event, even across leader changes.
//!
//! When an operator requests a change, the request is recorded before Raft executes it. So the event for that change can identify
//! the operator, even if Raft executes the change much later and under another leader.
//!
//! Caveat: if a change is reverted before the leader records it, no event appears.

use ruvector_cluster_protocol::ids::NodeId;
use serde::{Deserialize, Serialize};

use super::events::Edit;
use super::state::Metadata;

/// Maximum number of requests that wait for their events.
const MAX_REQUESTS: usize = 32;
/// An election is attributed to a requested leadership transfer for this long.
const TRANSFER_MS: u64 = 30_000;
/// The same for a membership change, which may have to wait for a new node to catch up.
const CHANGE_MS: u64 = 24 * 3_600_000;

/// A control node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SeenMember {
    pub(crate) raft_id: u64,
    pub(crate) name: NodeId,
    pub(crate) is_voter: bool,
    pub(crate) client_url: String,
}

/// The control cluster as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SeenMembers {
    pub(crate) term: u64,
    pub(crate) leader: NodeId,
    /// Ascending by Raft id.
    pub(crate) members: Vec<SeenMember>,
}

/// A change of the control cluster that an operator can request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MemberChange {
    Election,
    Add(NodeId),
    Promote(NodeId),
    Demote(NodeId),
    Remove(NodeId),
}

/// The command that records the membership that the leader observes, and the changes that its actor has requested.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RecordMembers {
    pub(crate) seen: SeenMembers,
    pub(crate) requested: Vec<MemberChange>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    change: MemberChange,
    actor: String,
    /// Log time.
    until_ms: u64,
}

/// The stored record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct MembersRow {
    pub(crate) seen: SeenMembers,
    /// The highest number of voters that the cluster has had.
    pub(crate) most_voters: u64,
    requests: Vec<Request>,
}

/// An event, before it has a revision.
pub(super) struct MemberEvent {
    pub(super) kind: &'static str,
    pub(super) node: NodeId,
    pub(super) detail: String,
    pub(super) actor: String,
    pub(super) changes: Vec<Edit>,
}

impl Metadata {
    /// Returns `None` until the first record.
    pub(crate) fn members(&self) -> Option<&MembersRow> {
        self.tables.members.row().map(AsRef::as_ref)
    }
}

impl RecordMembers {
    /// Returns the command, unless it would record nothing new.
    pub(crate) fn due(state: &Metadata, seen: SeenMembers, requested: Vec<MemberChange>) -> Option<Self> {
        let is_new = !requested.is_empty() || state.members().is_none_or(|row| row.seen != seen);
        is_new.then_some(Self { seen, requested })
    }
}

impl MemberChange {
    pub(super) fn describe(&self) -> String {
        match self {
            Self::Election => "transfer leadership".to_owned(),
            Self::Add(name) => format!("add {name}"),
            Self::Promote(name) => format!("make {name} a voter"),
            Self::Demote(name) => format!("make {name} a learner"),
            Self::Remove(name) => format!("remove {name}"),
        }
    }
}

impl SeenMembers {
    fn voters(&self) -> u64 {
        self.members.iter().filter(|member| member.is_voter).count() as u64
    }

    fn member(&self, raft_id: u64) -> Option<&SeenMember> {
        self.members.iter().find(|member| member.raft_id == raft_id)
    }
}

impl MembersRow {
    /// Returns the row for a restored cluster, which has different members. Keeps `most_voters` for health checks.
    pub(super) fn restored(&self) -> Self {
        let seen = SeenMembers { members: Vec::new(), ..self.seen.clone() };
        Self { seen, most_voters: self.most_voters, requests: Vec::new() }
    }

    /// Returns the row after `command`, and the resulting events. The first record produces only an election event.
    pub(super) fn after(
        old: Option<&Self>,
        command: &RecordMembers,
        actor: &str,
        log_ms: u64,
    ) -> (Self, Vec<MemberEvent>) {
        let RecordMembers { seen, requested } = command;
        let mut row = Self {
            seen: seen.clone(),
            most_voters: seen.voters().max(old.map_or(0, |old| old.most_voters)),
            requests: old
                .iter()
                .flat_map(|old| &old.requests)
                .filter(|it| it.until_ms > log_ms)
                .cloned()
                .collect(),
        };
        let mut events = Vec::new();
        let before = old.map(|old| &old.seen).filter(|seen| !seen.members.is_empty());
        if before.is_none_or(|before| (before.term, &before.leader) != (seen.term, &seen.leader)) {
            let detail = format!("control node {} leads in term {}", seen.leader, seen.term);
            let changes = Edit::of("leader", before.map(|before| &before.leader), Some(&seen.leader));
            events.push(row.event(&MemberChange::Election, detail, changes));
        }
        events.extend(before.map(|before| row.differences(before, seen)).unwrap_or_default());
        row.requests.retain(|request| !requested.contains(&request.change));
        row.requests.extend(requested.iter().map(|change| {
            let lasts_ms = if *change == MemberChange::Election { TRANSFER_MS } else { CHANGE_MS };
            Request {
                change: change.clone(),
                actor: actor.to_owned(),
                until_ms: log_ms.saturating_add(lasts_ms),
            }
        }));
        row.requests.drain(..row.requests.len().saturating_sub(MAX_REQUESTS));
        (row, events)
    }

    fn differences(&mut self, before: &SeenMembers, now: &SeenMembers) -> Vec<MemberEvent> {
        let mut events = Vec::new();
        let voters = || Edit::of("voters", Some(before.voters()), Some(now.voters()));
        // Removals come first, since a new node may have the name of a removed one.
        for SeenMember { name, is_voter, .. } in
            before.members.iter().filter(|old| now.member(old.raft_id).is_none())
        {
            let detail = format!("control node {name} was removed");
            events.push(self.event(
                &MemberChange::Remove(name.clone()),
                detail,
                voters().filter(|_| *is_voter),
            ));
        }
        for SeenMember { raft_id, name, is_voter, client_url } in &now.members {
            let old = before.member(*raft_id);
            match old {
                None => {
                    let detail = format!("control node {name} at {client_url} has joined");
                    events.push(self.event(&MemberChange::Add(name.clone()), detail, None));
                }
                Some(old) if old.client_url != *client_url => events.push(MemberEvent {
                    kind: "member_moved",
                    node: name.clone(),
                    detail: format!("control node {name} has another address"),
                    actor: format!("control:{name}"),
                    changes: vec![Edit("client_url".to_owned(), old.client_url.clone(), client_url.clone())],
                }),
                Some(_) => {}
            }
            let (change, what) = match (old.is_some_and(|old| old.is_voter), is_voter) {
                (false, true) => (MemberChange::Promote(name.clone()), "votes"),
                (true, false) => (MemberChange::Demote(name.clone()), "no longer votes"),
                (false, false) | (true, true) => continue,
            };
            events.push(self.event(&change, format!("control node {name} {what}"), voters()));
        }
        events
    }

    /// Builds the event for `change`, consuming a matching request if there is one.
    fn event(&mut self, change: &MemberChange, detail: String, edit: Option<Edit>) -> MemberEvent {
        let (kind, node) = match change {
            MemberChange::Election => ("leader_elected", &self.seen.leader),
            MemberChange::Add(name) => ("member_added", name),
            MemberChange::Promote(name) => ("member_promoted", name),
            MemberChange::Demote(name) => ("member_demoted", name),
            MemberChange::Remove(name) => ("member_removed", name),
        };
        let actor = match self.requests.iter().position(|request| request.change == *change) {
            Some(at) => self.requests.remove(at).actor,
            None if matches!(change, MemberChange::Add(_)) => format!("control:{node}"),
            None => "coordinator".to_owned(),
        };
        MemberEvent { kind, node: node.clone(), detail, actor, changes: edit.into_iter().collect() }
    }
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_protocol::ids::Revision;

    use super::MemberChange::{Demote, Election, Promote, Remove};
    use super::*;
    use crate::engine::metadata::{Command, LogEntry, RowId, Settings, apply_log_entry};

    fn id(number: u64) -> NodeId {
        format!("n{number}").parse().unwrap()
    }

    /// Records the members in `term`, in which the node of that number leads. Returns each event as "kind node actor".
    fn record(
        row: &mut Option<MembersRow>,
        (term, voters, learners): (u64, &[u64], &[u64]),
        (actor, requested): (&str, &[MemberChange]),
        log_ms: u64,
    ) -> Vec<String> {
        let member = |&raft_id: &u64| SeenMember {
            raft_id,
            name: id(raft_id),
            is_voter: voters.contains(&raft_id),
            client_url: String::new(),
        };
        let seen = SeenMembers {
            term,
            leader: id(term),
            members: voters.iter().chain(learners).map(member).collect(),
        };
        let command = RecordMembers { seen, requested: requested.to_vec() };
        let (after, events) = MembersRow::after(row.as_ref(), &command, actor, log_ms);
        *row = Some(after);
        events.iter().map(|event| format!("{} {} {}", event.kind, event.node, event.actor)).collect()
    }

    const UNASKED: (&str, &[MemberChange]) = ("coordinator", &[]);

    #[test]
    fn duplicate_entry_adds_one_event_and_record_is_stored() {
        let json = r#"{"version":5,"actor":"coordinator","extension":{"record_members":{"requested":[],
            "seen":{"term":2,"leader":"n1","members":[{"raft_id":7,"name":"n1","is_voter":true,"client_url":"http://a:1"}]}}}}"#;
        let (entry, mut state): (LogEntry, _) = (serde_json::from_str(json).unwrap(), Metadata::new());
        let settings = Settings {
            num_shards: 1,
            replication_factor: 1,
            failure_timeout_ms: 5_000,
            lease_ms: 4_000,
            heartbeat_interval_ms: 1_000,
        };
        let command = Command::Bootstrap { cluster_id: "c".to_owned(), settings, first_tokens: None };
        apply_log_entry(&mut state, 1, 0, &LogEntry::new("coordinator", None, command));
        assert!(
            apply_log_entry(&mut state, 2, 0, &entry).rows.contains(&RowId::Table("members", Vec::new()))
        );
        apply_log_entry(&mut state, 3, 0, &entry);
        let elections = state.events(Revision(0), usize::MAX).filter(|event| event.kind == "leader_elected");
        assert_eq!(
            (elections.count(), state.revision(), state.policy_revision()),
            (1, Revision(2), Revision(1))
        );
        let request = json.replace("[],", r#"[{"remove":"n1"},"election"],"#);
        apply_log_entry(&mut state, 4, 0, &serde_json::from_str::<LogEntry>(&request).unwrap());
        assert_eq!(state.events(Revision(3), 1).next().unwrap().detail, "remove n1, transfer leadership");
        assert_eq!(Metadata::from_rows(state.to_rows()).unwrap().members(), Some(state.members().unwrap()));
    }

    #[test]
    fn replacement_names_operator_across_leader_change() {
        let row = &mut None;
        assert_eq!(record(row, (1, &[1, 2, 3], &[]), UNASKED, 0), ["leader_elected n1 coordinator"]);
        let request = ("token:ann", &[Promote(id(4)), Remove(id(1))][..]);
        assert_eq!(record(row, (1, &[1, 2, 3], &[4]), request, 1), ["member_added n4 control:n4"]);
        assert_eq!(
            record(row, (2, &[2, 3, 4], &[]), UNASKED, 2),
            ["leader_elected n2 coordinator", "member_removed n1 token:ann", "member_promoted n4 token:ann"]
        );
        assert!(record(row, (2, &[2, 3, 4], &[]), UNASKED, 3).is_empty());
    }

    #[test]
    fn a_restored_cluster_does_not_report_the_old_members_as_removed() {
        let row = &mut None;
        record(row, (1, &[1, 2, 3], &[]), ("token:ann", &[Election]), 0);
        *row = row.as_ref().map(MembersRow::restored);
        assert_eq!(record(row, (1, &[1], &[]), UNASKED, 1), ["leader_elected n1 coordinator"]);
        assert_eq!(row.as_ref().unwrap().most_voters, 3);
    }

    #[test]
    fn request_matches_one_event_and_expires() {
        let (row, voters) = (&mut None, &[1, 2, 3, 4][..]);
        record(row, (1, voters, &[]), ("token:ann", &[Election]), 0);
        record(row, (1, voters, &[]), ("token:bob", &[Election]), 1);
        assert_eq!(record(row, (2, voters, &[]), UNASKED, 2), ["leader_elected n2 token:bob"]);
        assert_eq!(
            record(row, (3, voters, &[]), ("token:ann", &[Election]), 3),
            ["leader_elected n3 coordinator"]
        );
        assert_eq!(
            record(row, (4, voters, &[]), UNASKED, 3 + TRANSFER_MS),
            ["leader_elected n4 coordinator"]
        );
    }

    #[test]
    fn the_most_voters_are_remembered_and_requests_are_bounded() {
        let row = &mut None;
        let requests: Vec<_> = (0..100).rev().map(|number| Demote(id(number))).collect();
        record(row, (1, &[1, 2, 3], &[]), ("client", &requests), 0);
        assert_eq!(record(row, (1, &[1, 2], &[3]), UNASKED, 1), ["member_demoted n3 client"]);
        let row = row.as_ref().unwrap();
        assert_eq!((row.most_voters, row.requests.len()), (3, MAX_REQUESTS - 1));
    }
}
