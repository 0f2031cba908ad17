//! Tests that a shell which was written for the released interface still works.

use ruvector_cluster_protocol::ids::ShardId;
use ruvector_cluster_protocol::wire::{CopyInfo, Role};

use super::*;
use crate::replica::Limits;
use crate::replica::cutting::Local;

fn node(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

fn replica(name: &str, shard: u32, found: Option<StoreState>) -> Replica {
    Replica::new(node(name), ShardId(shard), Limits::default(), found).fenced_by_copies(0, Incarnation(1))
}

fn empty_copy(adopted: u64) -> StoreState {
    StoreState { adopted: Epoch(adopted), full: true, ..StoreState::default() }
}

/// Returns the primary `a` of epoch 1, which serves with the replica `b` in sync.
fn primary() -> Replica {
    let copy = |(name, role)| CopyInfo {
        node: node(name),
        addr: format!("{name}:1"),
        incarnation: Incarnation(1),
        role,
        down: false,
    };
    let assignment = Assignment {
        shard: ShardId(0),
        epoch: Epoch(1),
        founding: false,
        role: Role::Primary,
        in_sync_version: 1,
        min_in_sync: None,
        complete: None,
        in_sync: vec![node("a"), node("b")],
        copies: [("a", Role::Primary), ("b", Role::Replica)].map(copy).into(),
        migration: None,
    };
    let mut primary = replica("a", 0, Some(empty_copy(0)));
    primary.step(1_000, Event::LeaseUntil(9_000));
    let effects = primary.step(1_000, Event::Assigned(Box::new(assignment)));
    let [Effect::Store { op, .. }, Effect::Send { call, .. }] = effects[..] else { panic!("{effects:?}") };
    primary.step(1_000, Event::Stored { op, result: StoreResult::Done });
    let last = Position::default();
    let answer = Answer::Adopted { epoch: Epoch(1), last, full: true, common: Some(last), tail: Vec::new() };
    primary.step(1_000, Event::Answer { call, answer });
    assert!(primary.status().serving);
    primary
}

fn client(operation: Operation) -> Event {
    Event::Client { ticket: Ticket(1), epoch: None, operation }
}

#[test]
fn confirmation_request_is_retained_until_it_is_taken() {
    let (mut primary, mut other) = (primary(), replica("b", 0, Some(empty_copy(1))));
    assert_eq!(primary.step(1_000, client(Operation::Read)), []);
    assert_eq!(primary.step(1_000, Event::Tick), []);
    let [request] = &primary.take_confirmation_requests()[..] else { panic!("not one request") };
    assert_eq!(primary.take_confirmation_requests(), []);
    let confirmation = other.confirm(1_000, (&node("a"), Incarnation(1)), request.epoch);
    let result = ConfirmationResult::Response { sent_ms: 1_000, confirmation };
    let reply = Effect::Reply { ticket: Ticket(1), reply: Reply::ReadAt { epoch: Epoch(1) } };
    assert_eq!(primary.confirmed(1_000, request.call, result), [reply]);
}

#[test]
fn effects_of_a_method_without_a_result_come_with_the_next_step() {
    let mut primary = primary();
    primary.step(1_000, client(Operation::Write { key: "k".into(), value: None }));
    primary.require(Position { epoch: Epoch(1), n: 5 });
    assert_eq!(primary.take_confirmation_requests(), []);
    let reply = Effect::Reply { ticket: Ticket(1), reply: Reply::Refused(Refusal::OutcomeUnknown) };
    assert_eq!(primary.step(1_000, Event::Tick).first(), Some(&reply));
}

#[test]
fn cut_passes_its_inheritance_to_the_split_off_shard() {
    let (mut whole, mut half) = (replica("a", 0, Some(empty_copy(1))), replica("a", 1, None));
    let cut = Cut::new(ShardId(0), ShardId(1), Epoch(2));
    let request = Request::Adopt { epoch: Epoch(3), marks: Vec::new() };
    assert!(!whole.admits(cut.epoch, &request));
    let effects = whole.close_for(1_000, cut, Epoch(3));
    let [Effect::Store { op, .. }] = effects[..] else { panic!("{effects:?}") };
    whole.step(1_000, Event::Stored { op, result: StoreResult::Done });
    assert_eq!(whole.due_cut(), Some(cut));
    half.inherit(whole.cut_made(cut), empty_copy(2));
    assert!(whole.admits(cut.epoch, &request));
    assert_eq!(half.local(), Local::Copy(Cuts::default().with(cut)));
}
