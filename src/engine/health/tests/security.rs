//! Tests of the findings about certificates of an external CA, and about a rotation of the built-in one.

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::HealthStatus;
use ruvector_cluster_protocol::wire::operator::Finding;
use ruvector_cluster_protocol::wire::security::{
    CaPhase, CertificateEnd, Digest, ExternalReport, SecurityReport, Stage, Trust,
};
use serde_json::json;

use crate::engine::health::issue::Issue;
use crate::engine::health::restore;
use crate::engine::health::security::{ControlSecurity, of_control_node, of_roots};
use crate::engine::metadata::tests::collections::Cluster;
use crate::engine::metadata::view;

const DAY_MS: u64 = 86_400_000;
const SETTLED: ControlSecurity = ControlSecurity {
    stage: Stage { generation: 0, finished: true },
    ca_valid_from_ms: 0,
    is_enforced: true,
    is_moving: false,
};

fn report() -> SecurityReport {
    let report = json!({
        "stage": Stage::default(), "ca_sha256": Digest::of(b"ca"), "roster_revision": 1, "enforced": true,
        "certificates": [], "refused": [],
    });
    serde_json::from_value(report).unwrap()
}

fn report_with(kind: &str, warn_ms: Option<u64>, until_ms: u64) -> SecurityReport {
    let mut report = report();
    let end = CertificateEnd {
        kind: kind.to_owned(),
        expires_at: view::time(until_ms),
        warn_at: warn_ms.map(view::time),
    };
    report.certificates.push(end);
    report
}

fn findings(report: &SecurityReport, setup: &ControlSecurity, day_ms: u64) -> Vec<Finding> {
    of_control_node("n1", report, setup, day_ms).iter().map(Issue::render).collect()
}

#[test]
fn expiry_is_reported_from_the_certificates_own_warning_time() {
    // The lifetimes are 2 minutes and 90 days.
    for (kind, warn_ms, until_ms) in [("external", 100_000, 120_000), ("issuer", 76 * DAY_MS, 90 * DAY_MS)] {
        let report = report_with(kind, Some(warn_ms), until_ms);
        assert!(findings(&report, &SETTLED, warn_ms - 1).is_empty(), "{kind}");
        let found = findings(&report, &SETTLED, warn_ms + 1);
        assert_eq!(found[0].code, "certificate_ends");
        assert!(found[0].advice.contains("issuer"), "{found:?}");
        assert_eq!(found[0].status, HealthStatus::Healthy);
        assert_eq!(findings(&report, &SETTLED, until_ms + 1)[0].status, HealthStatus::Degraded);
    }
    let built_in = report_with("node", None, 90 * DAY_MS);
    assert_eq!([75, 77].map(|day| findings(&built_in, &SETTLED, day * DAY_MS).len()), [0, 1]);
}

#[test]
fn unfinished_move_names_its_next_step() {
    let moving = ControlSecurity { is_moving: true, ..SETTLED };
    for (phase, command) in [(CaPhase::BuiltIn, "security move"), (CaPhase::Moving, "security move --finish")]
    {
        let mut report = report();
        report.phase = phase;
        let found = findings(&report, &moving, 0);
        assert_eq!(found[0].code, "ca_move_unfinished");
        assert_eq!(found[0].remedy, format!("ruvector-cluster {command}"));
    }
}

#[test]
fn rotation_remedy_names_the_directory_that_the_manual_creates() {
    let rotating = ControlSecurity { stage: Stage { generation: 2, finished: false }, ..SETTLED };
    let found = findings(&report_with("ca", None, DAY_MS), &rotating, 0);
    assert_eq!(found.len(), 2);
    for finding in found {
        assert!(finding.remedy.ends_with("--security-dir sec/control"), "{finding:?}");
        assert!(finding.advice.contains("the path of your copy of the security directory"), "{finding:?}");
    }
}

#[test]
fn root_is_reported_only_if_it_is_used_and_missing_somewhere() {
    let node = |root: &str, roots: &[&str]| ExternalReport {
        trust: Trust::domain("vec.example.com").unwrap(),
        key_sha256: Digest::of(b"key"),
        root_sha256: Digest::of(root.as_bytes()),
        roots: roots.iter().map(|root| Digest::of(root.as_bytes())).collect(),
    };
    let compare = |n1: ExternalReport, d1: ExternalReport| {
        of_roots([("n1", &n1), ("d1", &d1)].into_iter()).map(|issue| issue.render())
    };
    assert!(compare(node("old", &["old", "new"]), node("old", &["old"])).is_none());
    assert!(compare(node("new", &["old", "new"]), node("old", &["old", "new"])).is_none());
    let finding = compare(node("new", &["old", "new"]), node("old", &["old"])).unwrap();
    assert_eq!(finding.code, "cas_differ");
    assert_eq!(finding.detail, "the root CA of n1 is missing from the --ca-file of d1");
}

#[test]
fn refused_node_of_an_external_ca_is_not_told_to_rekey() {
    let mut cluster = Cluster::with_trust("vec.example.com");
    cluster.remove_data_node("b");
    let remedy =
        |name: &str| restore::refused(&cluster.state, &[NodeId::new(name).unwrap()]).unwrap().render().remedy;
    assert_eq!(remedy("b"), "ruvector-cluster security readmit data b");
    assert_eq!(remedy("a"), "ruvector-cluster security status");
}
