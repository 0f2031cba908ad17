//! Violates each rule of the data checker once.

use ruvector_cluster_protocol::hashing::{Cut, Cuts};
use ruvector_cluster_protocol::ids::{Epoch, NodeId, Position, ShardId};

use super::super::data::{
    LOST, MALFORMED, NOT_READ_BACK, OLD_EPOCH, ORDER, PHANTOM, POSITIONS, STALE_PHANTOM, TWO_PRIMARIES,
    WRITE_ORDER, check, check_read_back, check_stale_reads, check_with_cuts,
};
use super::super::history::{DataAct, DataOp, DataRead, DataWriteOutcome, Span};
use super::super::{Violation, wgl};
use super::{assert_broken, assert_kept};

fn at(epoch: u64, n: u64) -> Position {
    Position { epoch: Epoch(epoch), n }
}

/// Returns the default primary of an epoch: `d<epoch>`.
fn primary(epoch: u64) -> NodeId {
    NodeId::new(&format!("d{epoch}")).unwrap()
}

fn op(call: u64, returned: u64, key: &str, act: DataAct) -> DataOp {
    DataOp {
        process: 1,
        span: Span::new(call, returned),
        shard: ShardId(0),
        key: String::from(key),
        writer: None,
        act,
    }
}

fn write(call: u64, returned: u64, key: &str, value: &str, outcome: DataWriteOutcome) -> DataOp {
    op(call, returned, key, DataAct::Write { value: String::from(value), outcome })
}

fn acked(call: u64, returned: u64, key: &str, value: &str, position: Position) -> DataOp {
    let by = primary(position.epoch.0);
    write(call, returned, key, value, DataWriteOutcome::Acknowledged { by, position })
}

fn read(call: u64, returned: u64, key: &str, value: Option<&str>, epoch: u64) -> DataOp {
    let value = value.map(String::from);
    let read = DataRead { by: primary(epoch), epoch: Epoch(epoch), value, position: None };
    op(call, returned, key, DataAct::Read(Some(read)))
}

fn placed(mut read: DataOp, position: Position) -> DataOp {
    if let DataAct::Read(Some(read)) = &mut read.act {
        read.position = Some(position);
    }
    read
}

fn assert_searched(ops: &[DataOp], linearizable: bool) {
    assert_eq!(wgl::check_data(ops, wgl::Bounds::default()).is_empty(), linearizable);
}

#[test]
fn writes_and_reads_across_epochs_are_accepted() {
    let ops = [
        read(1, 2, "k", None, 1),
        acked(3, 6, "k", "a", at(1, 2)),
        acked(4, 7, "l", "b", at(1, 1)),
        write(8, 9, "k", "c", DataWriteOutcome::Unknown),
        placed(read(10, 11, "k", Some("a"), 1), at(1, 2)),
        placed(read(12, 13, "k", Some("c"), 2), at(1, 3)),
        acked(14, 15, "k", "d", at(3, 4)),
        write(16, 17, "k", "e", DataWriteOutcome::NotDone),
        read(18, 19, "k", Some("d"), 3),
    ];
    assert_kept(&check(&ops));
    assert_searched(&ops, true);
}

#[test]
fn shards_are_checked_separately() {
    let mut other = acked(3, 4, "k", "b", at(1, 1));
    other.shard = ShardId(1);
    assert_kept(&check(&[acked(1, 2, "k", "a", at(2, 1)), other]));
}

#[test]
fn a_position_that_is_given_twice_is_refused() {
    assert_broken(&check(&[acked(1, 3, "k", "a", at(1, 1)), acked(2, 4, "l", "b", at(1, 1))]), &[POSITIONS]);
    // Sequence numbers continue across epochs.
    assert_broken(&check(&[acked(1, 3, "k", "a", at(1, 1)), acked(2, 4, "l", "b", at(2, 1))]), &[POSITIONS]);
    assert_broken(&check(&[acked(1, 3, "k", "a", at(2, 1)), acked(2, 4, "l", "b", at(1, 2))]), &[POSITIONS]);
}

#[test]
fn a_later_write_at_an_earlier_position_is_refused() {
    assert_broken(
        &check(&[acked(1, 2, "k", "a", at(1, 2)), acked(3, 4, "l", "b", at(1, 1))]),
        &[WRITE_ORDER],
    );
}

#[test]
fn an_acknowledged_write_that_is_lost_is_refused() {
    let writes = [acked(1, 2, "k", "a", at(1, 1)), acked(3, 4, "k", "b", at(1, 2))];
    for value in [Some("a"), None] {
        let ops = [&writes[..], &[read(5, 6, "k", value, 2)]].concat();
        assert_broken(&check(&ops), &[LOST, ORDER]);
        assert_searched(&ops, false);
    }
}

#[test]
fn read_implies_earlier_writes_of_other_keys() {
    // `l` was read at position 2 by event 5. The write of `k` at position 1 is not acknowledged yet, but precedes it.
    let writes = [acked(1, 20, "k", "a", at(1, 1)), acked(2, 21, "l", "b", at(1, 2))];
    let ops = |value| [&writes[..], &[read(3, 5, "l", Some("b"), 1), read(6, 7, "k", value, 1)]].concat();
    assert_kept(&check(&ops(Some("a"))));
    assert_broken(&check(&ops(None)), &[LOST]);
}

#[test]
fn a_write_of_unknown_outcome_that_was_read_does_not_vanish() {
    let ops = [
        acked(1, 2, "k", "a", at(1, 1)),
        write(3, 4, "k", "b", DataWriteOutcome::Unknown),
        read(5, 6, "k", Some("b"), 1),
        read(7, 8, "k", Some("a"), 2),
    ];
    assert_broken(&check(&ops), &[ORDER]);
    assert_searched(&ops, false);
    let mut with_position = ops.clone();
    with_position[2] = placed(with_position[2].clone(), at(1, 2));
    assert_broken(&check(&with_position), &[ORDER, LOST]);
}

#[test]
fn a_value_that_was_not_written_is_refused() {
    let reading = |write: DataOp| check(&[write, read(5, 6, "k", Some("a"), 1)]);
    assert_broken(&reading(write(1, 2, "k", "a", DataWriteOutcome::NotDone)), &[PHANTOM, ORDER]);
    assert_broken(&reading(write(1, 2, "k", "b", DataWriteOutcome::Unknown)), &[PHANTOM, ORDER]);
    assert_broken(&reading(write(7, 8, "k", "a", DataWriteOutcome::Unknown)), &[ORDER]);
}

#[test]
fn read_with_wrong_position_is_refused() {
    let reading =
        |position| check(&[acked(1, 2, "k", "a", at(1, 1)), placed(read(3, 4, "k", Some("a"), 2), position)]);
    assert_kept(&reading(at(1, 1)));
    assert_broken(&reading(at(1, 2)), &[PHANTOM]);
    let early = placed(read(3, 4, "k", Some("a"), 1), at(2, 1));
    assert_broken(&check(&[write(1, 2, "k", "a", DataWriteOutcome::Unknown), early]), &[PHANTOM]);
}

#[test]
fn response_under_old_epoch_is_refused() {
    let first = read(1, 2, "k", None, 2);
    assert_broken(&check(&[first.clone(), read(3, 4, "k", None, 1)]), &[OLD_EPOCH]);
    // Even on another key, and for writes.
    assert_broken(&check(&[first, acked(3, 4, "l", "a", at(1, 1))]), &[OLD_EPOCH]);
    // A request that was called before the new epoch may return late.
    assert_kept(&check(&[read(1, 5, "k", None, 1), read(2, 3, "k", None, 2)]));
}

#[test]
fn two_primaries_of_one_epoch_are_refused() {
    let mut other = read(3, 4, "k", None, 1);
    if let DataAct::Read(Some(read)) = &mut other.act {
        read.by = primary(9);
    }
    assert_broken(&check(&[read(1, 2, "k", None, 1), other]), &[TWO_PRIMARIES]);
}

#[test]
fn duplicate_value_is_malformed() {
    let again = write(3, 4, "k", "a", DataWriteOutcome::NotDone);
    assert_broken(&check(&[acked(1, 2, "k", "a", at(1, 1)), again]), &[MALFORMED]);
}

#[test]
fn key_without_read_back_is_reported() {
    let ops = [acked(1, 4, "k", "a", at(1, 1)), read(3, 5, "k", Some("a"), 1)];
    assert_broken(&check_read_back(&ops), &[NOT_READ_BACK]);
    assert_kept(&check_read_back(&[&ops[..], &[read(6, 7, "k", Some("a"), 1)]].concat()));
}

#[test]
fn stale_read_returns_only_values_written_to_its_key() {
    let writes = [
        acked(1, 2, "k", "old", at(1, 1)),
        acked(3, 4, "k", "new", at(1, 2)),
        write(5, 6, "k", "unknown", DataWriteOutcome::Unknown),
        write(7, 8, "k", "rejected", DataWriteOutcome::NotDone),
        acked(9, 10, "l", "other key", at(1, 4)),
        acked(13, 14, "k", "later", at(1, 5)),
    ];
    let stale = |value| read(11, 12, "k", value, 1);
    for value in [None, Some("old"), Some("new"), Some("unknown")] {
        assert_kept(&check_stale_reads(&writes, &[stale(value)]));
    }
    for value in ["rejected", "other key", "later", "never written"] {
        assert_broken(&check_stale_reads(&writes, &[stale(Some(value))]), &[STALE_PHANTOM]);
    }
    assert_kept(&check_stale_reads(&writes, &[placed(stale(Some("old")), at(1, 1))]));
    assert_broken(&check_stale_reads(&writes, &[placed(stale(Some("old")), at(1, 2))]), &[STALE_PHANTOM]);
}

/// Keys of the shards 0, 1 and 2 of [`check_split`].
const STAYS: &str = "vector-74";
const MOVES: &str = "vector-297";
const MOVES_TWICE: &str = "vector-123";

/// Checks a history in which shard 1 is split off from shard 0 at epoch 2, and shard 2 from shard 1 at epoch 5.
fn check_split(ops: &[DataOp]) -> Vec<Violation> {
    let first = Cuts::default().with(Cut::new(ShardId(0), ShardId(1), Epoch(2)));
    let second = first.with(Cut::new(ShardId(1), ShardId(2), Epoch(5)));
    check_with_cuts(ops, &(0..).map(ShardId).zip([first, second.clone(), second]).collect())
}

#[test]
fn halves_have_their_own_positions_and_epochs() {
    let ops = [
        acked(1, 2, MOVES, "a", at(1, 1)),
        acked(3, 4, MOVES_TWICE, "b", at(7, 2)),
        acked(5, 6, MOVES, "c", at(6, 2)),
        acked(7, 8, STAYS, "d", at(3, 2)),
    ];
    assert_kept(&check_split(&ops));
    assert_broken(&check(&ops), &[POSITIONS, OLD_EPOCH, WRITE_ORDER]);
}

#[test]
fn write_that_a_cut_loses_is_refused() {
    assert_broken(
        &check_split(&[acked(1, 2, MOVES, "a", at(1, 1)), read(3, 4, MOVES, None, 6)]),
        &[LOST, ORDER],
    );
}

#[test]
fn halves_share_the_log_before_their_cut() {
    let reused = [acked(1, 3, MOVES, "a", at(4, 1)), acked(2, 4, MOVES_TWICE, "b", at(6, 1))];
    assert_broken(&check_split(&reused), &[POSITIONS]);
    let undivided = [acked(1, 3, STAYS, "a", at(1, 1)), acked(2, 4, MOVES, "b", at(1, 1))];
    assert_eq!(check_split(&undivided).len(), 1);
}

#[test]
fn undivided_shard_must_not_serve_after_either_half() {
    for half in [STAYS, MOVES] {
        assert_broken(&check_split(&[read(1, 2, half, None, 3), read(3, 4, MOVES, None, 1)]), &[OLD_EPOCH]);
    }
}
