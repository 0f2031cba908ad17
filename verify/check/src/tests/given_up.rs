//! Tests histories in which an attempt of a write arrives late.

use ruvector_cluster_protocol::ids::{Epoch, NodeId, Position, ShardId};

use super::super::given_up::LATE;
use super::super::history::{DELETED, DataAct, DataOp, DataRead, DataWriteOutcome, Span};
use super::super::{data, wgl};
use super::{assert_broken, assert_kept};

const WRITER: Option<u64> = Some(1);

/// Returns an operation that returns at the event after `call`.
fn op(call: u64, writer: Option<u64>, act: DataAct) -> DataOp {
    DataOp { process: 1, span: Span::new(call, call + 1), shard: ShardId(0), key: "k".into(), writer, act }
}

fn write(call: u64, writer: Option<u64>, value: &str, outcome: DataWriteOutcome) -> DataOp {
    op(call, writer, DataAct::Write { value: value.into(), outcome })
}

fn acked(call: u64, writer: Option<u64>, value: &str) -> DataOp {
    let by = NodeId::new("d1").unwrap();
    let position = Position { epoch: Epoch(1), n: call };
    write(call, writer, value, DataWriteOutcome::Acknowledged { by, position })
}

fn given_up(call: u64, writer: Option<u64>, value: &str) -> DataOp {
    write(call, writer, value, DataWriteOutcome::Unknown)
}

fn read(call: u64, value: Option<&str>) -> DataOp {
    let by = NodeId::new("d1").unwrap();
    let read = DataRead { by, epoch: Epoch(1), value: value.map(String::from), position: None };
    op(call, None, DataAct::Read(Some(read)))
}

fn has_linearization(ops: &[DataOp]) -> bool {
    wgl::check_data(ops, wgl::Bounds::default()).is_empty()
}

#[test]
fn late_attempt_of_an_acknowledged_write_is_a_violation() {
    let ops = [acked(1, None, "old"), acked(3, None, "new"), read(5, Some("old"))];
    assert_broken(&data::check(&ops), &[data::LOST, data::ORDER]);
    assert!(!has_linearization(&ops));
}

#[test]
fn late_attempt_of_a_refused_write_is_a_violation() {
    let ops = [write(1, None, "old", DataWriteOutcome::NotDone), acked(3, None, "new"), read(5, Some("old"))];
    assert_broken(&data::check(&ops), &[data::PHANTOM, data::ORDER]);
    assert!(!has_linearization(&ops));
}

#[test]
fn given_up_write_after_its_successor_is_a_violation() {
    let ops = [given_up(1, WRITER, "old"), acked(3, WRITER, "new"), read(5, Some("old"))];
    assert_broken(&data::check(&ops), &[LATE]);
    assert!(!has_linearization(&ops));
}

#[test]
fn given_up_delete_after_its_successor_is_a_violation() {
    let ops = |writer| [given_up(1, writer, DELETED), acked(3, writer, "new"), read(5, None)];
    assert!(!has_linearization(&ops(WRITER)));
    assert!(has_linearization(&ops(None)));
}

#[test]
fn given_up_write_may_precede_its_successor_or_have_no_effect() {
    let never = [given_up(1, WRITER, "old"), acked(3, WRITER, "new"), read(5, Some("new"))];
    let slow_successor = DataOp { span: Span::new(3, 6), ..acked(3, WRITER, "new") };
    let before = [given_up(1, WRITER, "old"), slow_successor, read(4, Some("old")), read(7, Some("new"))];
    for ops in [&never[..], &before[..]] {
        assert_kept(&data::check(ops));
        assert!(has_linearization(ops));
    }
}

#[test]
fn only_a_later_acknowledged_write_of_the_same_writer_and_key_is_a_successor() {
    let old = DataOp { span: Span::new(1, 4), ..given_up(1, WRITER, "old") };
    let other_key = DataOp { key: "l".into(), ..acked(5, WRITER, "new") };
    let concurrent = acked(2, WRITER, "new");
    for new in
        [other_key, concurrent, acked(5, Some(2), "new"), acked(5, None, "new"), given_up(5, WRITER, "new")]
    {
        let ops = [old.clone(), new, read(7, Some("old"))];
        assert_kept(&data::check(&ops));
        assert!(has_linearization(&ops));
    }
}
