//! Arrivals and lateness postpone a verdict, and neither extends a lease nor hides a node that is dead or stuck.

use ruvector_cluster_protocol::ids::{Incarnation, Revision};

use super::super::tests::{ALIVE, LEADER_LEASE_MS, LEASE_MS, beat, expired_at, id, leading_since};
use super::super::{Beat, Grant, Liveness};

fn arrive(liveness: &mut Liveness, incarnation: u64, at_ms: u64, installed: u64) {
    let node = id("a");
    let installed_revision = Revision(installed);
    let incarnation = Incarnation(incarnation);
    liveness.observe_arrival(&Beat { node: &node, incarnation, received_ms: at_ms, installed_revision });
}

#[test]
fn waiting_heartbeat_postpones_the_verdict_but_extends_no_lease() {
    let mut liveness = leading_since(0, &["a"]);
    arrive(&mut liveness, 1, 3_000, 10);
    assert!(expired_at(&mut liveness, 3_000 + LEADER_LEASE_MS - 1).is_empty());
    assert!(liveness.is_lease_over_below(&id("a"), Revision(10), LEADER_LEASE_MS));
    assert_eq!(expired_at(&mut liveness, 3_000 + LEADER_LEASE_MS), ["a"]);
}

#[test]
fn heartbeat_of_another_incarnation_or_of_an_expiring_node_postpones_nothing() {
    let mut liveness = leading_since(0, &["a"]);
    arrive(&mut liveness, 2, 3_000, 10);
    assert_eq!(expired_at(&mut liveness, LEADER_LEASE_MS), ["a"]);
    arrive(&mut liveness, 1, LEADER_LEASE_MS + 1, 10);
    assert_eq!(expired_at(&mut liveness, LEADER_LEASE_MS + 2), ["a"]);
}

#[test]
fn dead_node_expires_after_one_lease_of_timely_service_in_all() {
    let mut liveness = leading_since(0, &["a"]);
    // The leader is on time for one second in every ten.
    for start_ms in (0..40_000).step_by(10_000) {
        liveness.pause_timers(&(start_ms + 1_000..start_ms + 10_000));
        assert!(expired_at(&mut liveness, start_ms + 10_000).is_empty());
    }
    assert!(expired_at(&mut liveness, 40_199).is_empty());
    assert_eq!(liveness.next_expiry_ms(40_199), Some(40_200));
    assert_eq!(expired_at(&mut liveness, 40_200), ["a"]);
}

#[test]
fn node_that_installs_nothing_expires_after_a_timely_lease_despite_its_heartbeats() {
    let mut liveness = leading_since(0, &["a"]);
    beat(&mut liveness, 1_000, 9, ALIVE);
    liveness.pause_timers(&(2_000..12_000));
    let end_ms = 11_000 + LEASE_MS;
    arrive(&mut liveness, 1, end_ms - 1, 9);
    liveness.stop_granting(end_ms - 1);
    assert_eq!(beat(&mut liveness, end_ms - 1, 9, ALIVE), Grant::Granted(Revision(10)));
    liveness.stop_granting(end_ms);
    assert_eq!(beat(&mut liveness, end_ms, 9, ALIVE), Grant::Expiring);
}

#[test]
fn waiting_heartbeat_shows_that_the_node_has_caught_up() {
    let mut liveness = leading_since(0, &["a"]);
    beat(&mut liveness, 1_000, 9, ALIVE);
    arrive(&mut liveness, 1, 2_000, 10);
    liveness.stop_granting(1_000 + LEASE_MS);
    assert_eq!(beat(&mut liveness, 1_000 + LEASE_MS, 10, ALIVE), Grant::Granted(Revision(10)));
}
