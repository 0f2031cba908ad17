//! Tests of names and files from an external CA, whose certificates `openssl` issues.

mod connections;

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use ruvector_cluster_local::pki::{KeyType, Pki, Request};
use tempfile::TempDir;

use super::DAY_MS;
use crate::certificate::Certificate;
use crate::*;

const TRUST: &str = "vec.acme.test";

/// A CA, and a directory for the files that it issues.
struct Company {
    dir: TempDir,
    pki: Pki,
}

impl Company {
    fn new(name: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::new(&dir.path().join(name), "acme.test");
        Self { dir, pki }
    }

    fn issue(&self, folder: &str, request: &Request) -> CertificateFiles {
        let out = self.dir.path().join(folder);
        self.pki.issue(request, &out);
        files_in(&out)
    }

    fn external(&self, kind: &str, id: &str) -> External {
        self.issue(id, &Request::node(kind, id, TRUST)).read(Expected::Any, now_ms()).unwrap()
    }

    fn node(&self, kind: &str, id: &str) -> Credentials {
        Credentials::of_external(self.external(kind, id))
    }
}

fn files_in(dir: &Path) -> CertificateFiles {
    CertificateFiles::new(TRUST, dir.join("ca.pem"), dir.join("tls.crt"), dir.join("tls.key")).unwrap()
}

fn d1() -> Request {
    Request::node("data", "d1", TRUST)
}

/// Asserts that the check finds one problem for each of `parts`, in that order.
#[track_caller]
fn assert_problems(files: &CertificateFiles, parts: &[&str]) {
    let problems = files.check(Expected::Node(NodeKind::Data, "d1"), now_ms()).unwrap_err();
    assert_eq!(problems.len(), parts.len(), "{problems:?}");
    for (problem, part) in problems.iter().zip(parts) {
        assert!(problem.to_string().contains(part), "{problem} lacks {part}");
    }
}

/// Runs the two rounds after which changed files count.
fn reload(files: &CertificateFiles, credentials: &Credentials, now_ms: u64) {
    let seen = files.reload(credentials, None, now_ms);
    files.reload(credentials, Some(seen), now_ms);
}

#[test]
fn domain_is_normalized_or_refused() {
    assert_eq!(Trust::domain(" Vec.ACME.test. ").unwrap().to_string(), TRUST);
    assert!(Trust::try_from(TRUST.to_owned()).unwrap().is_domain());
    assert!(!Trust::try_from("t0a".to_owned()).unwrap().is_domain());
    let long = format!("{}test", "abcdefghi.".repeat(18));
    for text in ["", "test", "test.", "a..test", "*.a.test", "a_b.test", "-a.test", "10.0.0.1", long.as_str()]
    {
        assert!(Trust::domain(text).unwrap_err().to_string().contains("--trust is not a domain"), "{text}");
    }
    let trust = Trust::domain(TRUST).unwrap();
    assert_eq!(
        trust.names_of(NodeKind::Data, "d-1").unwrap(),
        ["data.vec.acme.test", "d-1.data.vec.acme.test"]
    );
    for id in ["", "D1", "d.1", "d_1", "d-", "d".repeat(64).as_str()] {
        assert!(trust.names_of(NodeKind::Data, id).is_err(), "{id}");
    }
}

#[test]
fn identity_needs_the_kind_and_exactly_one_id() {
    let trust = Trust::domain(TRUST).unwrap();
    let judge = |names: &str| {
        let names: Vec<String> = names.split(' ').map(|name| name.replace('T', TRUST)).collect();
        trust.node_named(&names).map(|(kind, id)| kind.qualified(id))
    };
    for (names, node) in [
        ("control.T n1.control.T", "control/n1"),
        ("d1.data.T data.T d1.data.T", "data/d1"),
        ("data.T control.data.T", "data/control"),
        ("data.T d1.data.T ui.T host.acme.test *.acme.test", "data/d1"),
    ] {
        assert_eq!(judge(names).unwrap(), node);
    }
    for (names, why) in [
        ("www.acme.test", "another service"),
        ("data.xT d1.data.xT", "another cluster"),
        ("data.sub.T d1.data.sub.T", "another cluster"),
        ("d1.data.T", "lacks the DNS name data."),
        ("data.T", "lacks the DNS name ID.data."),
        ("data.T a.d1.data.T", "lacks the DNS name ID.data."),
        ("data.T *.data.T", "wildcard"),
        ("data.T d1.data.T *.T", "wildcard"),
        ("data.T d1.data.T d2.data.T", "more than one identity"),
        ("data.T d1.data.T control.T", "more than one identity"),
        ("data.T n1.control.T", "more than one identity"),
    ] {
        assert!(judge(names).unwrap_err().contains(why), "{names}");
    }
}

#[test]
fn warning_is_in_proportion_to_the_lifetime() {
    assert_eq!(Validity { from_ms: 0, until_ms: 120_000 }.warn_ms(), 100_000);
    assert_eq!(Validity { from_ms: 0, until_ms: 90 * DAY_MS }.warn_ms(), 76 * DAY_MS);
}

#[test]
fn partial_options_name_the_missing_ones() {
    assert_eq!(CertificateFiles::from_options(None, None, None, None), Ok(None));
    let error = CertificateFiles::from_options(Some(TRUST), None, Some(Path::new("a")), None).unwrap_err();
    assert!(error.to_string().ends_with("also pass --ca-file and --key-file"), "{error}");
}

#[test]
fn each_key_type_is_accepted() {
    use KeyType::{P256, P256Sec1, P384, P384Sec1, Rsa, RsaPkcs1};
    let company = Company::new("acme");
    for key in [P256, P256Sec1, P384, P384Sec1, Rsa, RsaPkcs1] {
        let read = company.issue("d1", &Request { key, ..d1() }).read(Expected::Any, now_ms());
        assert!(read.is_ok(), "{key:?}: {read:?}");
    }
}

#[test]
fn any_of_several_roots_is_accepted() {
    let company = Company::new("acme");
    let files = company.issue("d1", &d1());
    let other = Company::new("other").pki.root_pem();
    fs::write(&files.ca, &other).unwrap();
    assert_problems(&files, &["is not signed by 'other root'"]);
    fs::write(&files.ca, other.repeat(65)).unwrap();
    assert_problems(&files, &["ca.pem: has 65 CAs"]);

    fs::write(&files.ca, format!("{other}a comment\n{}", company.pki.root_pem())).unwrap();
    let info = files.read(Expected::Kind(NodeKind::Data), now_ms()).unwrap().info;
    assert_eq!((info.kind, info.id.as_str(), info.roots.len()), (NodeKind::Data, "d1", 2));
    assert_eq!(info.root_sha256, info.roots[1]);
    assert!(!info.ca_pem.contains("a comment"));
    let chain = Certificate::all_of(&fs::read_to_string(&files.certificate).unwrap()).unwrap();
    assert_eq!(info.issuer_validity, chain[1].validity);
}

#[test]
fn check_lists_each_problem_of_a_certificate() {
    let company = Company::new("acme");
    let check = |request: Request, parts: &[&str]| assert_problems(&company.issue("d1", &request), parts);
    check(
        Request::node("data", "d2", TRUST),
        &["belongs to data node d2: pass the certificate of data node d1"],
    );
    check(Request::node("control", "d1", TRUST), &["belongs to control node d1"]);
    check(Request { usages: "clientAuth", ..d1() }, &["usage serverAuth"]);
    check(Request { from_s: 3_600, ..d1() }, &["is not valid before"]);

    let uri = format!("URI:ruvector://{TRUST}/data/d1");
    let subject = format!("d1.data.{TRUST}");
    check(Request { names: vec![uri], subject, ..d1() }, &["another service"]);

    let mut outside = d1();
    outside.names.push("DNS:example.test".to_owned());
    check(outside, &["name constraint"]);

    let mut all = Request { usages: "serverAuth", until_s: -30, ..d1() };
    all.names.pop();
    check(all, &["lacks the DNS name ID.data.", "expired at", "usage clientAuth"]);
}

#[test]
fn check_names_the_wrong_file() {
    let company = Company::new("acme");
    let other = company.issue("other", &d1());
    let files = company.issue("d1", &d1());
    let read = |path: &Path| fs::read_to_string(path).unwrap();
    let chain = Certificate::all_of(&read(&files.certificate)).unwrap();
    for (path, text, part) in [
        (&files.key, read(&other.key), "tls.key: is not the private key"),
        (&files.key, read(&files.key)[..100].to_owned(), "tls.key: contains a truncated"),
        (&files.certificate, read(&files.certificate)[..100].to_owned(), "tls.crt: contains a truncated"),
        (&files.certificate, [chain[1].pem(), chain[0].pem()].concat(), "the order must be"),
        (&files.certificate, chain[0].pem(), "append its intermediates"),
        (&files.ca, String::new(), "ca.pem: contains no PEM certificate"),
        (&files.ca, read(&files.certificate), "which is not a CA"),
    ] {
        let whole = read(path);
        fs::write(path, text).unwrap();
        assert_problems(&files, &[part]);
        fs::write(path, whole).unwrap();
    }
    fs::set_permissions(&files.key, fs::Permissions::from_mode(0o644)).unwrap();
    fs::remove_file(&files.ca).unwrap();
    assert_problems(&files, &["ca.pem: can't be read", "tls.key: contains a private key, but all users"]);
}

#[test]
fn files_are_told_apart_in_any_order() {
    let company = Company::new("acme");
    let files = company.issue("d1", &d1());
    let mut paths = vec![files.key.clone(), files.certificate.clone(), files.ca.clone()];
    for _ in 0..3 {
        paths.rotate_left(1);
        assert_eq!(CertificateFiles::among(&paths, None).unwrap(), files);
    }
    let error = CertificateFiles::among(&paths[1..], Some(TRUST)).unwrap_err();
    assert!(error.to_string().contains("none of the files contains a private key"), "{error}");
}

#[test]
fn domain_is_inferred_even_if_it_begins_like_a_node_name() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::new(&dir.path().join("acme"), "acme.test");
    let paths = ["ca.pem", "tls.crt", "tls.key"].map(|name| dir.path().join(name));
    for domain in ["data.acme.test", "vec.acme.test"] {
        let mut request = Request::node("control", "n1", domain);
        request.names.push("DNS:host1.data.acme.test".to_owned());
        pki.issue(&request, dir.path());
        assert_eq!(CertificateFiles::among(&paths, None).unwrap().trust.to_string(), domain);
    }
}

#[test]
fn summary_describes_the_node_and_refuses_a_ca() {
    let company = Company::new("acme");
    let files = company.issue("d1", &d1());
    let both = [&files.key, &files.certificate].map(|path| fs::read_to_string(path).unwrap()).concat();
    let summary = CertificateSummary::of_pem(&both).unwrap();
    assert_eq!(summary.key_sha256, files.read(Expected::Any, now_ms()).unwrap().info.key_sha256);
    assert!(!summary.pem.contains("PRIVATE KEY"));
    assert!(CertificateSummary::of_pem(&company.pki.root_pem()).is_err());
}

#[test]
fn reload_follows_a_swapped_link() {
    let company = Company::new("acme");
    let mount = company.dir.path();
    company.issue("first", &d1());
    let renewed = company.issue("second", &d1()).read(Expected::Any, now_ms()).unwrap().info;
    symlink("first", mount.join("..data")).unwrap();
    for name in ["ca.pem", "tls.crt", "tls.key"] {
        symlink(format!("..data/{name}"), mount.join(name)).unwrap();
    }
    let files = files_in(mount);
    let credentials = Credentials::of_external(files.read(Expected::Any, now_ms()).unwrap());
    let version = credentials.version();
    reload(&files, &credentials, now_ms());
    assert_eq!(credentials.version(), version);

    symlink("second", mount.join("..new")).unwrap();
    fs::rename(mount.join("..new"), mount.join("..data")).unwrap();
    reload(&files, &credentials, renewed.validity.from_ms + 1_000);
    assert_eq!(credentials.version(), version, "a peer's clock may be before the start");
    reload(&files, &credentials, now_ms());
    assert_eq!(credentials.external(), Some(renewed));
    assert_eq!(credentials.version(), version + 1);
}

#[test]
fn reload_keeps_the_old_files_while_the_new_ones_are_unusable() {
    let company = Company::new("acme");
    let files = company.issue("d1", &d1());
    let credentials = Credentials::of_external(files.read(Expected::Any, now_ms()).unwrap());
    let old = credentials.external();
    let assert_refused = |part: &str| {
        reload(&files, &credentials, now_ms());
        let fault = credentials.external_fault().unwrap().to_string();
        assert!(fault.contains(part), "{fault}");
        assert_eq!(credentials.external(), old);
    };
    fs::copy(company.issue("next", &d1()).certificate, &files.certificate).unwrap();
    files.reload(&credentials, None, now_ms());
    assert_eq!(credentials.external_fault(), None, "the key may be about to follow");
    assert_refused("tls.key: is not the private key");
    fs::remove_file(&files.certificate).unwrap();
    assert_refused("tls.crt: can't be read");
    company.issue("d1", &Request::node("data", "d2", TRUST));
    assert_refused("belongs to data node d2");

    company.issue("d1", &d1());
    reload(&files, &credentials, now_ms());
    assert_eq!(credentials.external_fault(), None);
    assert_ne!(credentials.external(), old);
}

#[test]
fn half_written_list_of_roots_is_not_installed() {
    let company = Company::new("acme");
    let files = company.issue("d1", &d1());
    let both = [company.pki.root_pem(), Company::new("next").pki.root_pem()].concat();
    fs::write(&files.ca, &both).unwrap();
    let credentials = Credentials::of_external(files.read(Expected::Any, now_ms()).unwrap());
    let seen = files.reload(&credentials, None, now_ms());
    fs::write(&files.ca, company.pki.root_pem()).unwrap();
    files.reload(&credentials, Some(seen), now_ms());
    assert_eq!(credentials.external().unwrap().roots.len(), 2);
}

#[test]
fn roster_of_the_built_in_ca_has_no_new_fields() {
    let json = serde_json::to_string(&Roster::default()).unwrap();
    assert_eq!(json, r#"{"revision":0,"enforced":false,"tokens":[],"keys":{}}"#);
}

#[test]
fn joined_files_lose_no_certificate() {
    let company = Company::new("acme");
    let files = company.issue("d1", &d1());
    let chain = Certificate::all_of(&fs::read_to_string(&files.certificate).unwrap()).unwrap();
    let next = Company::new("next").pki.root_pem();
    for joint in ["", "\n\u{feff}"] {
        fs::write(&files.ca, [next.trim_end(), &company.pki.root_pem()].join(joint)).unwrap();
        fs::write(&files.certificate, [chain[0].pem().trim_end(), &chain[1].pem()].join(joint)).unwrap();
        assert_eq!(files.read(Expected::Any, now_ms()).unwrap().info.roots.len(), 2, "{joint:?}");
    }
}

#[test]
fn chain_that_no_handshake_can_carry_is_refused() {
    let company = Company::new("acme");
    let files = company.issue("d1", &d1());
    fs::write(&files.certificate, fs::read_to_string(&files.certificate).unwrap().repeat(100)).unwrap();
    assert_problems(&files, &["tls.crt: has more than 60 KiB"]);
}
