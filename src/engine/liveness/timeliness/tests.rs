//! Which time counts as late, and what that does to the nodes' timers.

use super::*;

/// Lets a probe arrive at `boot_ms`, and returns the lateness that it ends.
fn probe(timeliness: &mut Timeliness, boot_ms: u64) -> Option<Range<u64>> {
    let late = timeliness.take_lateness(boot_ms);
    timeliness.observe_probe(boot_ms);
    late
}

/// Lets `count` probes take `took_ms` each. Returns for how long the nodes' timers ran.
fn timely_ms(count: u64, took_ms: u64, hears_nodes: bool) -> u64 {
    let mut timeliness = Timeliness::new(0);
    let cycle_ms = PROBE_EVERY_MS + took_ms;
    let mut late_ms = 0;
    for number in 1..=count {
        if hears_nodes {
            timeliness.observe_arrival();
        }
        late_ms += probe(&mut timeliness, number * cycle_ms).map_or(0, |late| late.end - late.start);
    }
    count * cycle_ms - late_ms
}

#[test]
fn probe_is_late_only_beyond_the_tolerance() {
    let mut timeliness = Timeliness::new(1_000);
    assert_eq!(probe(&mut timeliness, 1_250), None);
    assert_eq!(probe(&mut timeliness, 1_501), Some(1_350..1_501));
}

#[test]
fn lateness_is_known_before_the_probe_arrives_and_counts_once() {
    let mut timeliness = Timeliness::new(0);
    assert_eq!(timeliness.take_lateness(400), Some(100..400));
    assert_eq!(timeliness.take_lateness(400), None);
    assert_eq!(probe(&mut timeliness, 450), Some(400..450));
    assert_eq!(probe(&mut timeliness, 550), None);
}

#[test]
fn endless_overload_slows_the_timers_and_stops_them_only_if_nobody_is_heard() {
    assert_eq!(timely_ms(50, 3_000, true), 50 * PROBE_EVERY_MS);
    assert_eq!(timely_ms(50, 3_000, false), PROBE_EVERY_MS);
    // A timely leader needs no heartbeat to see that all nodes are dead.
    assert_eq!(timely_ms(50, 0, false), 50 * PROBE_EVERY_MS);
}

#[test]
fn overload_takes_a_second_of_lateness_and_ends_within_two_timely_ones() {
    let mut timeliness = Timeliness::new(0);
    probe(&mut timeliness, 900);
    assert!(!timeliness.is_overloaded());
    probe(&mut timeliness, 60_000);
    assert!(timeliness.is_overloaded());
    for boot_ms in (60_100..=62_000).step_by(100) {
        probe(&mut timeliness, boot_ms);
        assert_eq!(timeliness.is_overloaded(), boot_ms < 61_900, "{boot_ms}");
    }
}

#[test]
fn timer_keeps_the_time_that_it_ran_before_a_pause() {
    let pause = 1_000..5_000;
    assert_eq!(
        [400, 1_000, 3_000, 5_000, 6_000].map(|ms| paused(ms, &pause)),
        [4_400, 5_000, 5_000, 5_000, 6_000]
    );
}
