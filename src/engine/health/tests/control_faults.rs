//! Tests how control nodes count that respond, but have a fault.

use std::collections::BTreeMap;

use ruvector_cluster_protocol::wire::HealthStatus::{self, Degraded, Healthy, Unavailable};

use super::voter;
use crate::engine::coordinator::tests::world::{World, id};
use crate::engine::health::cluster::{self, ControlCluster, LeaderReport};
use crate::engine::health::control_faults::{
    client_port_blocked, disk_stalled, log_stalled, peer_port_blocked,
};
use crate::engine::health::issue::Issue;
use crate::engine::leader_view::HeardOf;

/// Returns the status and the failures tolerated, with one voter for each last contact. `n1` leads.
fn assess(contacts_ms: &[u64], findings: &[Issue]) -> (HealthStatus, u64) {
    let mut world = World::founded(1, 1);
    world.join("d1", "");
    world.settle();
    let members: Vec<_> =
        contacts_ms.iter().zip(1..).map(|(ms, n)| voter(&format!("n{n}"), Some(*ms))).collect();
    let (links, tls) = (Default::default(), BTreeMap::new());
    let control =
        ControlCluster { leader: Ok(id("n1")), members: &members, links: &links, tls: &tls, findings };
    let health =
        cluster::assess(&world.metadata, control, LeaderReport::default(), HeardOf::default(), world.now_ms)
            .render();
    (health.status, health.failures_tolerated)
}

#[test]
fn voter_without_progress_counts_as_failed_once() {
    assert_eq!(assess(&[0; 3], &[]), (Healthy, 1));
    for fault in [disk_stalled, log_stalled, peer_port_blocked] {
        assert_eq!(assess(&[0; 3], &[fault(&id("n1"))]), (Degraded, 0));
        assert_eq!(assess(&[0, 9_000, 0, 0, 0], &[fault(&id("n2")), fault(&id("n2"))]), (Degraded, 1));
    }
    assert_eq!(assess(&[0; 3], &[client_port_blocked(&id("n2"))]), (Degraded, 1));
}

#[test]
fn cluster_that_cannot_commit_is_unavailable() {
    assert_eq!(assess(&[0], &[disk_stalled(&id("n1"))]), (Unavailable, 0));
    assert_eq!(assess(&[0, 0, 9_000], &[disk_stalled(&id("n2"))]), (Unavailable, 0));
    assert_eq!(assess(&[0; 5], &[disk_stalled(&id("n2")), log_stalled(&id("n3"))]), (Degraded, 0));
}
