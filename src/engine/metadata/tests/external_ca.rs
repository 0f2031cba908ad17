//! Tests of the move to an external CA, and of the names and keys that are barred under it.

use std::sync::Arc;

use ruvector_cluster_protocol::ids::Revision;
use ruvector_cluster_protocol::wire::security::{CaPhase, Digest, NodeKind, Role, Trust};
use serde_json::json;

use super::collections::{Cluster, id};
use crate::engine::metadata::members::{SeenMember, SeenMembers};
use crate::engine::metadata::security::{MAX_DENIED_KEYS, MAX_REMOVED_NAMES};
use crate::engine::metadata::{
    Command, DeniedRow, FirstTokens, Metadata, RecordMembers, RecoveryCommand, RejectionCode, SecurityChange,
    TokenRow,
};

const DOMAIN: &str = "vec.example.com";

fn trust(text: &str) -> Trust {
    text.to_owned().try_into().unwrap()
}

fn first(text: &str) -> FirstTokens {
    FirstTokens { trust: trust(text), tokens: Vec::new() }
}

fn denied(number: usize, until_ms: u64) -> DeniedRow {
    DeniedRow { key: Digest::of(&number.to_be_bytes()), subject: format!("leak {number}"), until_ms }
}

impl Cluster {
    /// Returns a cluster that has this trust id and no tokens, and doesn't enforce security.
    pub(crate) fn with_trust(text: &str) -> Self {
        let mut cluster = Self::new();
        cluster.secure(SecurityChange::Begin(first(text)));
        cluster
    }

    pub(crate) fn secure(&mut self, change: SecurityChange) {
        self.apply(Command::Secure { change }).unwrap();
    }

    /// Returns the state as it would be before `cluster upgrade`.
    pub(crate) fn at_version_12(&self) -> Metadata {
        let mut state = self.state.clone();
        state.command_version = 12;
        state
    }

    pub(crate) fn remove_data_node(&mut self, name: &str) {
        self.apply(Command::DeleteNode { node: id(name), if_match: None }).unwrap();
    }

    fn refuses_change(&mut self, change: SecurityChange, code: RejectionCode, words: &str) {
        self.refuses_command(Command::Secure { change }, code, words);
    }

    fn add_token(&mut self, name: &str, role: Role) {
        let token =
            TokenRow { name: name.to_owned(), role, sha256: Digest::of(name.as_bytes()), expires_ms: None };
        self.secure(SecurityChange::CreateToken(token));
    }

    fn see_members(&mut self, members: &[(u64, &str)]) {
        let members = members.iter().map(|(raft_id, name)| SeenMember {
            raft_id: *raft_id,
            name: id(name),
            is_voter: true,
            client_url: String::new(),
        });
        let seen = SeenMembers { term: 1, leader: id("n1"), members: members.collect() };
        self.apply(Command::RecordMembers(RecordMembers { seen, requested: Vec::new() })).unwrap();
    }

    fn token_names(&self) -> Vec<&str> {
        self.state.security().tokens().map(|token| token.name.as_str()).collect()
    }

    fn barred(&self) -> Vec<&str> {
        self.state.removed_names().collect()
    }

    #[track_caller]
    fn assert_roster_changed(&self) {
        assert_eq!(self.state.security().revision(), self.state.revision());
    }
}

#[test]
fn move_keeps_tokens_and_its_end_revokes_only_join_tokens() {
    let mut cluster = Cluster::with_trust("t1");
    cluster.add_token("app", Role::Writer);
    cluster.add_token("join", Role::Join);
    cluster.secure(SecurityChange::RecordKey(id("a"), Digest::of(b"a")));
    assert_eq!(cluster.state.security().phase(), CaPhase::BuiltIn);
    assert!(cluster.state.security().is_secured(&id("a")) && !cluster.state.security().is_secured(&id("b")));

    cluster.secure(SecurityChange::Move(trust(DOMAIN)));
    cluster.assert_roster_changed();
    let security = cluster.state.security();
    assert_eq!(security.phase(), CaPhase::Moving);
    assert_eq!(security.trust(), Some(&trust(DOMAIN)));
    assert_eq!(security.previous_trust(), Some(&trust("t1")));
    assert!(security.is_secured(&id("b")));
    assert_eq!(cluster.token_names(), ["app", "join"]);

    cluster.secure(SecurityChange::FinishMove);
    cluster.assert_roster_changed();
    assert_eq!(cluster.state.security().phase(), CaPhase::External);
    assert_eq!(cluster.token_names(), ["app"]);
    assert!(cluster.state.security().key_of(&id("a")).is_some());

    let revision = cluster.state.revision();
    cluster.secure(SecurityChange::Move(trust(DOMAIN)));
    cluster.secure(SecurityChange::FinishMove);
    assert_eq!(cluster.state.revision(), revision, "a repeated step changed the state");
    cluster.refuses_change(SecurityChange::Move(trust("other.example.com")), RejectionCode::Conflict, DOMAIN);
}

#[test]
fn built_in_ca_bars_nothing_and_keeps_its_row_format() {
    let mut cluster = Cluster::with_trust("t1");
    cluster.secure(SecurityChange::Enforce(true));
    cluster.remove_data_node("b");
    cluster.see_members(&[(1, "n1"), (2, "n2")]);
    cluster.see_members(&[(1, "n1")]);
    assert!(cluster.barred().is_empty());
    for change in
        [SecurityChange::FinishMove, SecurityChange::Deny(denied(1, 9_000)), SecurityChange::ReplaceGossipKey]
    {
        cluster.refuses_change(change, RejectionCode::Conflict, "requires an external CA");
    }
    cluster.refuses_change(SecurityChange::Move(trust("t2")), RejectionCode::Invalid, "not a domain");
    let row = String::from_utf8(cluster.state.local_row(b"security").unwrap()).unwrap();
    assert!(!row.contains("previous") && !row.contains("gossip"), "{row}");
}

#[test]
fn removed_data_node_is_barred_until_it_is_readmitted() {
    let mut cluster = Cluster::with_trust(DOMAIN);
    cluster.remove_data_node("b");
    cluster.assert_roster_changed();
    assert_eq!(cluster.barred(), ["data/b"]);
    let of_other_kind = SecurityChange::Readmit(NodeKind::Control, id("b"));
    cluster.refuses_change(of_other_kind, RejectionCode::NotFound, "control node b");
    cluster.secure(SecurityChange::Readmit(NodeKind::Data, id("b")));
    cluster.assert_roster_changed();
    assert!(cluster.barred().is_empty());
}

#[test]
fn control_node_is_barred_only_while_no_member_has_its_name() {
    let mut cluster = Cluster::with_trust(DOMAIN);
    cluster.see_members(&[(1, "n1"), (2, "n2"), (3, "n3")]);
    cluster.see_members(&[(1, "n1"), (4, "n3")]);
    cluster.assert_roster_changed();
    assert_eq!(cluster.barred(), ["control/n2"]);

    let mut restored = Cluster::restored(&cluster);
    restored.see_members(&[(9, "n1")]);
    assert_eq!(restored.barred(), ["control/n2"], "the lost members must be able to rejoin");
    restored.see_members(&[(9, "n1"), (10, "n2")]);
    restored.assert_roster_changed();
    assert!(restored.barred().is_empty());
}

#[test]
fn oldest_removal_is_forgotten_at_the_limit() {
    let mut full = Cluster::with_trust(DOMAIN);
    let revision_of = |number: usize| Revision(if number == 7 { 1 } else { 2 });
    let names = (0..MAX_REMOVED_NAMES).map(|number| (format!("data/d{number}"), revision_of(number)));
    full.state.tables.removed_names.fill(names);
    // The restore stores the rows that were filled in.
    let mut cluster = Cluster::restored(&full);
    cluster.see_members(&[(1, "n1"), (2, "n2")]);
    cluster.see_members(&[(1, "n1")]);
    let barred = cluster.barred();
    assert_eq!(barred.len(), MAX_REMOVED_NAMES);
    assert!(barred.contains(&"control/n2") && !barred.contains(&"data/d7"));
    let mut events = cluster.state.events(Revision(0), usize::MAX);
    assert!(events.any(|event| event.kind == "name_forgotten" && event.detail.contains("data/d7")));
}

#[test]
fn denial_lasts_until_the_last_certificate_of_its_key_expires() {
    let mut cluster = Cluster::with_trust(DOMAIN);
    for until_ms in [5_000, 9_000, 7_000] {
        cluster.secure(SecurityChange::Deny(denied(1, until_ms)));
    }
    assert!(cluster.state.denied_keys().eq([&denied(1, 9_000)]));
    cluster.now_ms = 9_001;
    cluster.secure(SecurityChange::Deny(denied(2, 20_000)));
    cluster.assert_roster_changed();
    assert!(cluster.state.denied_keys().eq([&denied(2, 20_000)]));
}

#[test]
fn denials_are_bounded_and_expired_ones_make_room() {
    let mut full = Cluster::with_trust(DOMAIN);
    let rows = (0..MAX_DENIED_KEYS).map(|number| denied(number, 1 << 40));
    full.state.tables.denied_keys.fill(rows.map(|row| (String::from(row.key), Arc::new(row))));
    // The restore stores the rows that were filled in.
    let mut cluster = Cluster::restored(&full);
    let another = SecurityChange::Deny(denied(MAX_DENIED_KEYS, 1 << 42));
    cluster.refuses_change(another.clone(), RejectionCode::Invalid, "at most 1000");
    cluster.secure(SecurityChange::Deny(denied(0, 1 << 42)));
    cluster.now_ms = 1 << 41;
    cluster.secure(another);
    assert_eq!(cluster.state.denied_keys().count(), 2);
}

#[test]
fn gossip_key_is_outdated_by_enforcement_denial_and_request() {
    let mut cluster = Cluster::with_trust(DOMAIN);
    assert_eq!(cluster.state.security().gossip_revision(), Revision(0));
    for change in [
        SecurityChange::Enforce(true),
        SecurityChange::Deny(denied(1, 9_000)),
        SecurityChange::ReplaceGossipKey,
    ] {
        cluster.secure(change);
        cluster.assert_roster_changed();
        assert_eq!(cluster.state.security().gossip_revision(), cluster.state.revision());
    }
    cluster.secure(SecurityChange::Enforce(false));
    assert!(cluster.state.security().gossip_revision() < cluster.state.revision());
}

#[test]
fn bars_survive_a_restore_but_not_another_trust_id() {
    let mut cluster = Cluster::with_trust(DOMAIN);
    cluster.remove_data_node("b");
    cluster.secure(SecurityChange::Deny(denied(1, 9_000)));

    let mut restored = Cluster::restored(&cluster);
    restored.apply(Command::Recovery(RecoveryCommand::Secure(first(DOMAIN)))).unwrap();
    assert!(restored.state.security().is_enforced());
    assert_eq!(restored.barred(), ["data/b"]);
    assert!(restored.state.denied_keys().eq([&denied(1, 9_000)]));
    assert!(
        restored.state.recovery.uncompared.iter().eq([&id("a"), &id("old")]),
        "these have no recorded key"
    );

    cluster.secure(SecurityChange::Begin(first("t1")));
    assert!(cluster.barred().is_empty());
    assert_eq!(cluster.state.denied_keys().count(), 0);
}

#[test]
fn restore_with_only_certificates_moves_a_built_in_backup() {
    for is_enforced in [false, true] {
        let mut backup = Cluster::with_trust("t1");
        backup.add_token("app", Role::Writer);
        backup.add_token("join", Role::Join);
        backup.secure(SecurityChange::Enforce(is_enforced));
        let mut restored = Cluster::restored(&backup);
        restored.apply(Command::Recovery(RecoveryCommand::Secure(first(DOMAIN)))).unwrap();
        assert_eq!(restored.state.security().phase(), CaPhase::External);
        assert!(restored.state.security().is_enforced());
        assert_eq!(restored.token_names(), ["app"]);
    }
}

#[test]
fn commands_for_an_external_ca_need_version_13() {
    let changes = [
        json!({"begin": {"trust": DOMAIN, "tokens": []}}),
        json!({"move": DOMAIN}),
        json!("finish_move"),
        json!({"deny": {"key": Digest::of(b"key"), "subject": "d1", "until_ms": 1}}),
        json!({"readmit": ["data", "d1"]}),
        json!("replace_gossip_key"),
    ];
    for change in changes {
        assert_eq!(
            super::decode_command(&json!({"type": "secure", "change": change})).since(),
            13,
            "{change}"
        );
    }
    let settings = Cluster::new().state.founded().unwrap().settings.clone();
    let versions = |text: &str| {
        let bootstrap = Command::Bootstrap {
            cluster_id: "c".to_owned(),
            settings: settings.clone(),
            first_tokens: Some(first(text)),
        };
        [bootstrap.since(), Command::Recovery(RecoveryCommand::Secure(first(text))).since()]
    };
    assert_eq!(versions("t1"), [3, 5]);
    assert_eq!(versions(DOMAIN), [13, 13]);
}
