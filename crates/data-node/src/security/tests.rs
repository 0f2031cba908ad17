//! Tests a data node's security without a cluster.

use std::net::TcpListener;

use futures::FutureExt;
use ruvector_cluster_local::pki::{Pki, Request};
use ruvector_cluster_security::{Access, CaPhase, Digest, GossipKey, NodeKey, NodeKind, Roster, SecurityDir};
use serde_json::Value;
use tempfile::TempDir;

use super::*;

const DOMAIN: &str = "vec.test";

#[tokio::test(start_paused = true)]
async fn served_requests_never_wait_for_unreachable_control_nodes() {
    let (dir, silent) = (tempfile::tempdir().unwrap(), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let urls = [format!("https://{}", silent.local_addr().unwrap())];
    let mut roster = Roster::default();
    roster.tokens = SecurityDir::init(dir.path(), &urls, now_ms()).unwrap().tokens;
    let (config, node) = (SecurityConfig::new(dir.path().join("join.json")), NodeId::new("d1").unwrap());
    let security = NodeSecurity::open(config, &node, dir.path(), &[]).unwrap().unwrap();
    let proof = |token| {
        let mut proof = Proof::default();
        (proof.is_tls, proof.token) = (true, Some(token));
        proof
    };
    let (admin, unknown) = (proof(roster.tokens[0].sha256), proof(Digest::of(b"unknown")));
    let requests = async {
        while !security.has_failed.load(Ordering::Relaxed) {
            sleep(MIN_PAUSE).await;
        }
        security.credentials.set_roster(Arc::new(roster.clone()));
        assert_eq!(security.admit(&unknown, Need::Writer).now_or_never(), Some(Ok(None)), "not enforced");
        roster.enforced = true;
        security.credentials.set_roster(Arc::new(roster.clone()));
        assert!(matches!(security.admit(&admin, Need::Writer).now_or_never(), Some(Ok(Some(_)))));
        let denied = security.admit(&unknown, Need::Writer).await.unwrap_err();
        assert_eq!(denied.status(), http::StatusCode::SERVICE_UNAVAILABLE);
    };
    tokio::select! {
        () = security.run() => unreachable!("it never returns"),
        () = requests => {}
    }
}

/// The directory of the data node d1, which has files of an external CA. Its control node never responds.
struct Setup {
    dir: TempDir,
    pki: Pki,
    urls: Vec<String>,
    _silent: TcpListener,
}

impl Setup {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::new(&dir.path().join("pki"), "test");
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let urls = vec![format!("https://{}", silent.local_addr().unwrap())];
        let setup = Self { dir, pki, urls, _silent: silent };
        setup.issue("d1", DOMAIN);
        setup
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Replaces the node's files, and returns their configuration.
    fn issue(&self, id: &str, domain: &str) -> SecurityConfig {
        self.pki.issue(&Request::node("data", id, domain), self.dir.path());
        self.config(domain)
    }

    fn config(&self, domain: &str) -> SecurityConfig {
        let files =
            CertificateFiles::new(domain, self.path("ca.pem"), self.path("tls.crt"), self.path("tls.key"));
        SecurityConfig::with_certificates(files.unwrap())
    }

    fn open(&self, config: SecurityConfig) -> Result<Option<NodeSecurity>, SecurityError> {
        NodeSecurity::open(config, &NodeId::new("d1").unwrap(), self.dir.path(), &self.urls)
    }

    fn refusal(&self, config: SecurityConfig) -> String {
        self.open(config).err().unwrap().to_string()
    }

    /// Returns the state of a node that has joined a cluster with the built-in CA.
    fn joined(&self) -> Stored {
        let authority = SecurityDir::init(&self.path("sec"), &self.urls, now_ms()).unwrap().authority;
        let key = NodeKey::generate().unwrap();
        let issued = authority.issue(NodeKind::Data, "d1", key.public_pem(), now_ms()).unwrap();
        let mut stored = Stored::read(self.dir.path()).unwrap();
        stored.current = Some((key, issued));
        stored
    }

    /// Saves a roster as a node with the files does, and returns the content of `security.json`.
    async fn save(&self, stored: &mut Stored, phase: CaPhase) -> Value {
        let mut roster = Roster::default();
        roster.phase = phase;
        stored.roster = Some(Arc::new(roster));
        stored.follow_phase(&self.config(DOMAIN));
        stored.write().await.unwrap();
        serde_json::from_slice(&std::fs::read(self.path("security.json")).unwrap()).unwrap()
    }

    /// Writes an access file of the domain.
    fn access_file(&self) -> PathBuf {
        let access = Access::new(&self.urls, self.pki.root_pem(), Trust::domain(DOMAIN).unwrap(), None);
        std::fs::write(self.path("access.json"), access.to_json()).unwrap();
        self.path("access.json")
    }
}

#[tokio::test]
async fn node_of_an_external_ca_never_starts_without_its_files() {
    let setup = Setup::new();
    let mut stored = Stored::read(setup.dir.path()).unwrap();
    let key = GossipKey::generate().unwrap();
    stored.gossip_key = Some(key.clone());
    let file = setup.save(&mut stored, CaPhase::External).await;
    assert_eq!(file["format"], 2);
    assert_eq!(file["domain"], DOMAIN);

    let mut config = setup.config(DOMAIN);
    config.access = Some(setup.path("tls.crt"));
    let security = setup.open(config).unwrap().unwrap();
    assert_eq!(security.credentials().gossip_key(), Some(key));
    assert!(security.refresher.lock().await.has_joined());

    assert!(NodeSecurity::check_open(setup.dir.path()).is_err());
    for config in [SecurityConfig::default(), setup.issue("d1", "other.test")] {
        let why = setup.refusal(config);
        assert!(why.contains("security.json") && why.contains("--trust vec.test"), "{why}");
    }
}

#[tokio::test]
async fn move_keeps_the_built_in_certificate_until_it_is_finished() {
    let setup = Setup::new();
    let mut stored = setup.joined();
    let mut config = setup.config(DOMAIN);
    // The node may have been down while its access file was refreshed.
    config.access = Some(setup.access_file());
    for (phase, format, has_built_in) in
        [(CaPhase::BuiltIn, 1, true), (CaPhase::Moving, 2, true), (CaPhase::External, 2, false)]
    {
        let file = setup.save(&mut stored, phase).await;
        assert_eq!(file["format"], format, "{phase:?}");
        assert_eq!(!file["current"].is_null(), has_built_in, "{phase:?}");
        assert_eq!(stored.uses_built_in_ca(&config), phase.is_built_in());
        assert!(!stored.follow_phase(&config), "nothing is left to save");

        let security = setup.open(config.clone()).unwrap().unwrap();
        assert_eq!(security.credentials().validity().is_some(), has_built_in);
        assert!(security.credentials().external().is_some());
        // The files can be taken away again until the move begins.
        assert_eq!(setup.open(SecurityConfig::default()).is_ok(), phase.is_built_in());
    }
}

#[tokio::test]
async fn start_names_what_is_wrong_with_the_files() {
    let setup = Setup::new();
    let why = setup.refusal(SecurityConfig::new(setup.access_file()));
    assert!(why.contains("signs no certificates"), "{why}");
    let why = setup.refusal(setup.issue("d2", DOMAIN));
    assert!(why.contains("tls.crt") && why.contains("belongs to data node d2"), "{why}");
    assert!(!setup.path("security.json").exists());
}

#[tokio::test]
async fn renewed_files_are_installed_while_the_node_cannot_join() {
    let setup = Setup::new();
    let security = setup.open(setup.config(DOMAIN)).unwrap().unwrap();
    let key = || security.credentials().external().unwrap().key_sha256;
    let first = key();
    setup.issue("d1", DOMAIN);
    let installed = async {
        while key() == first {
            sleep(MIN_PAUSE).await;
        }
    };
    tokio::select! {
        () = security.join() => unreachable!("no control node responds"),
        installed = timeout(Duration::from_secs(60), installed) => installed.unwrap(),
    }
}
