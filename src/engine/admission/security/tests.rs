use serde_json::json;

use super::*;
use crate::engine::metadata::tests::collections::Cluster;

const DOMAIN: &str = "vec.example.com";
const BEGIN: MoveRequest = MoveRequest { finish: false, anyway: false };
const BEGIN_ANYWAY: MoveRequest = MoveRequest { finish: false, anyway: true };
const FINISH: MoveRequest = MoveRequest { finish: true, anyway: false };
const FINISH_ANYWAY: MoveRequest = MoveRequest { finish: true, anyway: true };

fn domain() -> Trust {
    Trust::domain(DOMAIN).unwrap()
}

/// Returns the status of the control node n1 and the data node d1, which are ready. The hash of each one's id is that of its key.
fn status(phase: CaPhase) -> SecurityStatus {
    let root = Digest::of(b"root");
    let node = |kind: &str, id: &str| {
        let external = json!({"trust": DOMAIN, "key_sha256": Digest::of(id.as_bytes()), "root_sha256": root, "roots": [root]});
        let report = json!({
            "stage": Stage::default(), "ca_sha256": root, "roster_revision": 1, "enforced": true, "certificates": [],
            "refused": [], "external": external, "phase": phase,
        });
        json!({"id": id, "kind": kind, "report": report})
    };
    let nodes = [node("control", "n1"), node("data", "d1")];
    serde_json::from_value(
        json!({"trust": "t1", "ca_pem": "", "enforced": true, "nodes": nodes, "findings": []}),
    )
    .unwrap()
}

fn data_report(status: &mut SecurityStatus) -> &mut SecurityReport {
    status.nodes[1].report.as_mut().unwrap()
}

fn plan(state: &Metadata, status: &SecurityStatus, request: MoveRequest) -> Result<Option<Command>, Refusal> {
    plan_move(state, Some(&domain()), status, &request)
}

fn planned(change: SecurityChange) -> Result<Option<Command>, Refusal> {
    Ok(Some(Command::Secure { change }))
}

#[track_caller]
fn assert_conflict<T: std::fmt::Debug>(result: Result<T, Refusal>, words: &str) {
    assert!(matches!(&result, Err(Refusal::Conflict(detail)) if detail.contains(words)), "{result:?}");
}

#[test]
fn steps_of_a_move_are_ordered_and_can_be_repeated() {
    let mut cluster = Cluster::with_trust("t1");
    let ready = status(CaPhase::BuiltIn);
    assert_conflict(plan(&cluster.at_version_12(), &ready, BEGIN_ANYWAY), "cluster upgrade");
    assert_conflict(plan_move(&cluster.state, None, &ready, &BEGIN_ANYWAY), "the leader has no certificate");
    assert_conflict(plan(&cluster.state, &ready, FINISH_ANYWAY), "first run");
    assert_eq!(plan(&cluster.state, &ready, BEGIN), planned(SecurityChange::Move(domain())));

    cluster.secure(SecurityChange::Move(domain()));
    assert_eq!(plan(&cluster.state, &ready, BEGIN), Ok(None));
    assert!(matches!(plan(&cluster.state, &ready, FINISH_ANYWAY), Err(Refusal::Busy(_))));
    let mut moving = status(CaPhase::Moving);
    assert_eq!(plan(&cluster.state, &moving, FINISH), planned(SecurityChange::FinishMove));
    moving.findings.push("an old access file".to_owned());
    assert_conflict(plan(&cluster.state, &moving, FINISH), "an old access file");
    assert_eq!(plan(&cluster.state, &moving, FINISH_ANYWAY), planned(SecurityChange::FinishMove));
    data_report(&mut moving).is_unsaved = true;
    assert!(matches!(plan(&cluster.state, &moving, FINISH_ANYWAY), Err(Refusal::Busy(_))));

    cluster.secure(SecurityChange::FinishMove);
    assert_eq!(plan(&cluster.state, &moving, FINISH), Ok(None));
}

#[test]
fn anyway_waives_a_silent_node_but_no_unusable_certificate() {
    let state = Cluster::with_trust("t1").state;
    let with = |edit: fn(&mut SecurityStatus), request| {
        let mut status = status(CaPhase::BuiltIn);
        edit(&mut status);
        plan(&state, &status, request)
    };
    assert_conflict(with(|status| status.nodes[1].report = None, BEGIN), "data node d1");
    assert!(with(|status| status.nodes[1].report = None, BEGIN_ANYWAY).is_ok());

    assert_conflict(
        with(|status| status.nodes[1].id = NodeId::new("D_1").unwrap(), BEGIN_ANYWAY),
        "such ids: D_1",
    );
    let lacking = "no certificate for vec.example.com: data node d1";
    assert_conflict(with(|status| data_report(status).external = None, BEGIN_ANYWAY), lacking);
    let other_domain = |status: &mut SecurityStatus| {
        data_report(status).external.as_mut().unwrap().trust = Trust::domain("other.example.com").unwrap();
    };
    assert_conflict(with(other_domain, BEGIN_ANYWAY), lacking);
    let other_root = |status: &mut SecurityStatus| {
        data_report(status).external.as_mut().unwrap().roots = vec![Digest::of(b"other")];
    };
    assert_conflict(with(other_root, BEGIN_ANYWAY), "missing from the --ca-file of data node d1");
}

#[test]
fn key_without_a_registered_node_does_not_block_a_move() {
    let mut status = status(CaPhase::BuiltIn);
    status.nodes[1].report = None;
    status.nodes[1].is_unregistered = true;
    assert!(plan(&Cluster::with_trust("t1").state, &status, BEGIN).is_ok());
}

#[test]
fn denial_refuses_an_expired_certificate_and_a_control_nodes_key() {
    let deny = |id: &str, anyway: bool, now_ms: u64| {
        let row = DeniedRow { key: Digest::of(id.as_bytes()), subject: id.to_owned(), until_ms: 1_000 };
        let request = DenyRequest { certificate_pem: String::new(), anyway };
        plan_denial(row, &status(CaPhase::External), &request, now_ms)
    };
    assert!(matches!(deny("d1", false, 1_000), Ok(Command::Secure { change: SecurityChange::Deny(_) })));
    assert!(matches!(deny("d1", true, 1_001), Err(Refusal::Invalid(_))));
    assert_conflict(deny("n1", false, 0), "control node n1 uses this key");
    assert!(deny("n1", true, 0).is_ok());
}
