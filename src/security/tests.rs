use std::sync::atomic::AtomicU64;

use ruvector_cluster_local::pki::{Pki, Request};
use ruvector_cluster_security::{Authority, CertificateFiles, GossipKey, Identity, Proof};

use super::*;

struct Day(AtomicU64);

impl Clock for Day {
    fn boot_ms(&self) -> u64 {
        0
    }

    fn wall_ms(&self) -> u64 {
        self.0.load(Ordering::Relaxed) * 86_400_000
    }
}

#[test]
fn the_certificate_is_renewed_at_two_thirds_and_when_the_clock_is_set_back() {
    let day = Arc::new(Day(20_000.into()));
    let dir = SecurityDir { authority: Authority::generate(day.wall_ms()).unwrap(), tokens: Vec::new() };
    let security = Security::new(&"n1".parse().unwrap(), dir.into(), day.clone()).unwrap();
    for (today, first_day) in [(20_058, 19_999), (20_059, 20_058), (20_010, 20_009)] {
        day.0.store(today, Ordering::Relaxed);
        security.reload().unwrap();
        assert_eq!(security.credentials.validity().unwrap().from_ms, first_day * 86_400_000);
    }
}

/// Returns a control node of a new built-in CA.
fn node(name: &str) -> Security {
    let dir =
        SecurityDir { authority: Authority::generate(SystemClock.wall_ms()).unwrap(), tokens: Vec::new() };
    Security::new(&name.parse().unwrap(), dir.into(), Arc::new(SystemClock)).unwrap()
}

/// Returns an unenforced roster that bars these names.
fn roster_at(revision: u64, removed: &[&str]) -> Roster {
    let mut roster = Roster::default();
    roster.revision = revision;
    roster.removed = removed.iter().map(|name| (*name).to_owned()).collect();
    roster
}

#[test]
fn newer_roster_of_another_node_lifts_a_bar_and_outlasts_the_stale_state() {
    let security = node("n2");
    security.adopt_roster(roster_at(5, &["control/n1"]));
    for not_newer in [4, 5] {
        security.adopt_roster(roster_at(not_newer, &[]));
        assert!(security.credentials.roster().removed.contains("control/n1"));
    }
    security.adopt_roster(roster_at(6, &[]));
    let roster = security.roster(&Metadata::default());
    assert_eq!(roster.revision, 6);
    assert!(roster.removed.is_empty());
}

#[test]
fn adopted_roster_never_ends_enforcement() {
    let security = node("n2");
    security.adopt_roster(roster_at(5, &[]));
    assert!(security.credentials.roster().enforced);
}

#[test]
fn gossip_key_survives_an_election_and_ends_with_its_revision() {
    let leader = node("n1");
    let follower = node("n2");
    let first = leader.lead_gossip(Revision(3)).unwrap();
    assert_eq!(leader.lead_gossip(Revision(3)), Some(first.clone()));
    follower.adopt_gossip_key(first.clone(), Revision(3));
    assert_eq!(follower.lead_gossip(Revision(3)), Some(first.clone()));

    let second = follower.lead_gossip(Revision(8)).unwrap();
    assert_ne!(second, first);
    assert_eq!(follower.credentials.gossip_key(), Some(second.clone()));
    // A request that has read an older state must not replace the key again.
    assert_eq!(follower.lead_gossip(Revision(3)), Some(second));
}

#[test]
fn late_response_does_not_bring_back_a_replaced_gossip_key() {
    let security = node("n2");
    let current = security.lead_gossip(Revision(8));
    security.adopt_gossip_key(GossipKey::generate().unwrap(), Revision(3));
    assert_eq!(security.credentials.gossip_key(), current);
}

#[test]
fn only_an_accepted_certificate_of_the_external_ca_gets_the_gossip_key() {
    let security = node("n1");
    security.adopt_roster(roster_at(5, &["data/d2"]));
    let proof_of = |id: &str| {
        let mut proof = Proof::default();
        proof.is_tls = true;
        proof.is_external = true;
        proof.certificate = Some(Ok(Identity::Node(id.to_owned())));
        proof
    };
    let state = Metadata::default();
    assert!(security.gossip_key_for(&state, &proof_of("d1")).is_some());
    assert_eq!(security.gossip_key_for(&state, &proof_of("d2")), None);
    assert_eq!(security.gossip_key_for(&state, &Proof::of_control("n2")), None);
}

#[tokio::test(start_paused = true)]
async fn clock_of_a_report_advances_until_the_report_expires() {
    let security = node("n1");
    let data_node: NodeId = "d1".parse().unwrap();
    let mut report = security.report(&Metadata::default());
    report.clock_ms = Some(1_000);
    security.observe_report(data_node.clone(), report);
    tokio::time::advance(Duration::from_secs(9)).await;
    assert_eq!(security.report_of(&data_node).unwrap().clock_ms, Some(10_000));
    tokio::time::advance(REPORT_TTL).await;
    assert_eq!(security.report_of(&data_node), None);
}

#[test]
fn directory_is_used_beside_certificate_files_until_the_move_has_finished() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    Pki::new(&path("ca"), "vec.test").issue(&Request::node("control", "n1", "vec.test"), &path("n1"));
    let files = CertificateFiles::new("vec.test", path("n1/ca.pem"), path("n1/tls.crt"), path("n1/tls.key"));
    let mut options = SecurityOptions::with_certificates(files.unwrap());
    let open = |name: &str, options: &SecurityOptions| Security::open(&name.parse().unwrap(), options);
    let state = Metadata::default();

    let refused = open("n2", &options).err().unwrap().to_string();
    assert!(refused.contains("tls.crt") && refused.contains("n1"), "{refused}");
    let alone = open("n1", &options).unwrap();
    let domain = FirstTokens { trust: Trust::domain("vec.test").unwrap(), tokens: Vec::new() };
    assert_eq!(alone.first_tokens(), domain);
    assert_eq!(alone.report(&state).stage.generation, 0);

    let dir = SecurityDir::init(&path("sec"), &["127.0.0.1:7001".to_owned()], SystemClock.wall_ms()).unwrap();
    options.dir = Some(path("sec/control"));
    let both = open("n1", &options).unwrap();
    assert_eq!(&both.first_tokens().trust, dir.authority.trust());
    let report = both.report(&state);
    assert_eq!(report.stage.generation, 1);
    assert!(report.external.is_some());

    std::fs::remove_file(path("sec/control/ca.key")).unwrap();
    assert!(both.reload().is_err());
    let mut finished = roster_at(5, &[]);
    finished.phase = CaPhase::External;
    both.adopt_roster(finished);
    assert_eq!(both.reload(), Ok(()));
    assert_eq!(both.first_tokens(), domain);
    assert_eq!(both.report(&state).stage.generation, 0);
}
