//! Tests of wall-clock offsets, and of nodes that change their zone or rack.

use ruvector_cluster_protocol::ids::{NodeId, Revision};

use super::super::*;
use super::script::Runner;

fn set_day(state: &mut Metadata, from_ms: u64, ahead_ms: i64) -> Result<Answer, Rejection> {
    let command = Command::SetDay(DayOffset { from_ms, ahead_ms, uncounted: false });
    let index = state.revision().0 + 1;
    apply_log_entry(state, index, 1_000_000, &LogEntry::new("coordinator", None, command)).outcome.result
}

fn after(lines: &[&str]) -> Metadata {
    let mut runner = Runner::default();
    lines.iter().for_each(|line| drop(runner.line(line)));
    runner.state
}

#[test]
fn displayed_times_use_stored_offsets() {
    let mut state = after(&["found shards=1 rf=1"]);
    set_day(&mut state, 500_000, -100).unwrap();
    set_day(&mut state, 700_000, 50).unwrap();
    let days = |state: &Metadata| [400_000, 500_000, 700_000, 900_000].map(|ms| state.day_ms(ms));
    assert_eq!(days(&state), [400_000, 500_100, 699_950, 899_950]);
    for rows in [state.to_rows().collect::<Vec<_>>(), state.local_rows().collect()] {
        assert_eq!(days(&Metadata::from_rows(rows).unwrap()), days(&state));
    }
    set_day(&mut state, 600_000, -100).unwrap();
    assert_eq!(
        days(&state),
        [400_000, 500_100, 700_100, 900_100],
        "what was thought of later times is replaced"
    );
    assert!(set_day(&mut state, 1_000_001, 7).is_err());
    assert_eq!(view::event_in(&state, state.events(Revision(0), 1).next().unwrap()).at, view::time(1));
}

#[test]
fn offsets_are_bounded() {
    let mut state = after(&["found shards=1 rf=1"]);
    for step in 1..100 {
        set_day(&mut state, step, i64::try_from(step).unwrap()).unwrap();
    }
    assert_eq!((state.day_ms(50), state.day_ms(99)), (50, 0));
}

/// A mistyped rack can move half of the copies, so it must be reported.
#[test]
fn rack_change_is_reported_while_it_moves_copies() {
    let mut lines = vec![
        "found shards=2 rf=2",
        "register a rack=r0",
        "register b rack=r1",
        "register c rack=r0",
        "assign 0 a b; assign 1 a b",
        "report a 0 set=a,b",
        "report a 1 set=a,b",
    ];
    assert_eq!(after(&lines).places_that_move_copies(), [""; 0]);
    lines.push("register b rack=r0");
    assert_eq!(after(&lines).places_that_move_copies(), [""; 0], "there is no other rack");
    lines.pop();
    lines.push("register a rack=r1");
    let state = after(&lines);
    let [told] = &state.places_that_move_copies()[..] else { panic!("one is named") };
    assert!(
        told.contains("a was in no zone, rack r0, and is in no zone, rack r1: of its 2 copies 2"),
        "{told}"
    );
    assert_eq!(state.crowded_copies(&NodeId::new("b").unwrap()), 2);
    let mut back = lines.clone();
    back.push("patch a rack=r0");
    assert_eq!(after(&back).places_that_move_copies(), [""; 0], "set right");
    lines.push("wait 90000000");
    lines.push("pause");
    assert_eq!(after(&lines).places_that_move_copies(), [""; 0], "a day later");
}
