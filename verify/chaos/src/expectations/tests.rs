use std::time::Duration;

use ruvector_cluster_protocol::ids::{Epoch, NodeId};
use ruvector_cluster_witness::requests::{FailedAttempt, Kind, RequestLog, Sample};

use super::Expected::{NotServed, Served};
use super::*;

/// Returns a cluster with one shard, whose primary is d1 and whose replicas are d2 and d3.
fn serving() -> Expectations {
    let nodes = ["d1", "d2", "d3"].map(|name| NodeId::new(name).unwrap());
    let (primary, replicas) = (Some(nodes[0].clone()), nodes[1..].to_vec());
    let shards =
        [(ShardId(0), MapShard { epoch: Epoch(1), primary, replicas, in_sync: nodes.to_vec() })].into();
    Expectations {
        setting: Some(WithoutQuorum::Serve),
        shards,
        changing: Vec::new(),
        other_build: Vec::new(),
    }
}

fn probe(gateway: &str) -> Probe {
    Probe { gateway: gateway.to_owned(), shard: ShardId(0), kind: Kind::Read, log: RequestLog::default() }
}

/// Returns the rules that requests violate. Each request is its start and end in seconds, and whether it succeeded.
fn violated(expectations: &Expectations, requests: &[(u64, u64, bool)]) -> Vec<&'static str> {
    let zero = Instant::now();
    let at = |seconds| zero + Duration::from_secs(seconds);
    let probe = probe("d4");
    for &(sent, ended, is_ok) in requests {
        let (sent, ended) = (at(sent), at(ended));
        if is_ok {
            probe.log.record_success(Sample { ended, ..Sample::new(Kind::Read, sent) });
        } else {
            probe
                .log
                .record_failure(FailedAttempt { ended, ..FailedAttempt::new(Kind::Read, "d4", sent, "503") });
        }
    }
    let data_plane = DataPlane::Intact;
    let phase =
        Phase { data_plane, start: at(2), fenced_from: Some(at(4)), progress_from: at(6), end: at(9) };
    expectations.check(&phase, &[probe]).iter().map(|violation| violation.rule).collect()
}

#[test]
fn shard_serves_while_all_its_copies_respond() {
    let of = |gateway, data_plane| serving().of(&probe(gateway), &data_plane);
    assert_eq!(of("d4", DataPlane::Intact), Some(Served));
    assert_eq!(of("d2", DataPlane::Without("d4".into())), Some(Served));
    assert_eq!(of("d4", DataPlane::Without("d4".into())), None);
    assert_eq!(of("d4", DataPlane::Without("d2".into())), Some(NotServed));
    assert_eq!(of("d4", DataPlane::Restarted("d2".into())), Some(Served));
    assert_eq!(of("d2", DataPlane::Restarted("d2".into())), None);
    assert_eq!(of("d4", DataPlane::Restarted("d1".into())), Some(NotServed));
}

#[test]
fn other_build_must_serve_only_as_a_running_replica() {
    let of = |other: &str, data_plane| {
        Expectations { other_build: vec![other.to_owned()], ..serving() }.of(&probe("d4"), &data_plane)
    };
    assert_eq!(of("d2", DataPlane::Intact), Some(Served));
    assert_eq!(of("d2", DataPlane::Restarted("d2".into())), None);
    assert_eq!(of("d1", DataPlane::Intact), None);
    assert_eq!(of("d4", DataPlane::Intact), None);
}

#[test]
fn failure_during_outage_is_found() {
    assert_eq!(violated(&serving(), &[(3, 3, false), (7, 7, true)]), [NO_FAILURE]);
    assert!(violated(&serving(), &[(1, 3, false), (7, 7, true), (8, 10, false)]).is_empty());
    assert!(violated(&Expectations { changing: vec![ShardId(0)], ..serving() }, &[(3, 3, false)]).is_empty());
}

#[test]
fn request_that_hangs_until_the_control_nodes_return_is_found() {
    assert_eq!(violated(&serving(), &[(5, 5, true), (7, 10, true)]), [PROGRESS]);
}

#[test]
fn request_served_after_the_lease_is_found_with_stop() {
    let stopping = Expectations { setting: Some(WithoutQuorum::Stop), ..serving() };
    assert_eq!(violated(&stopping, &[(5, 5, true)]), [FENCED]);
    assert!(violated(&stopping, &[(3, 3, true), (5, 6, false), (7, 10, true)]).is_empty());
}
