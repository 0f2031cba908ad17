//! Reads and checks the three files that an external CA's issuer delivers to a node: the roots, the certificate with its
//! intermediates, and the key. A start, a reload and `security check` all use the same check.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::certificate::{Certificate, Validity, certified, keys_of};
use crate::credentials::Side;
use crate::error::SecurityError;
use crate::files;
use crate::token::Digest;
use crate::trust::{NodeKind, Trust, check_label};
use crate::verify::{Issuers, Roots, Usage};

/// The most roots in a node's file, since each report lists them. The limit also refuses a system's bundle of public CAs.
pub const MAX_ROOTS: usize = 64;

/// Peers accept a handshake message of up to 64 KiB.
const MAX_CHAIN_BYTES: usize = 60 << 10;

/// The domain of a cluster with an external CA, and the files of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CertificateFiles {
    /// The domain under which the nodes have their names (`--trust`).
    pub trust: Trust,
    /// The roots, in PEM (`--ca-file`).
    pub ca: PathBuf,
    /// The node's certificate, followed by its intermediates, in PEM (`--cert-file`).
    pub certificate: PathBuf,
    /// The node's private key, in PEM (`--key-file`).
    pub key: PathBuf,
}

/// Whom a certificate must identify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Expected<'a> {
    /// Any node.
    Any,
    /// Any node of this kind.
    Kind(NodeKind),
    /// The node of this kind with this id.
    Node(NodeKind, &'a str),
}

/// Checked files, ready for [`Credentials`](crate::Credentials).
#[derive(Clone)]
pub struct External {
    pub(crate) side: Side,
    pub(crate) info: ExternalInfo,
}

impl External {
    /// Describes the files.
    pub fn info(&self) -> &ExternalInfo {
        &self.info
    }
}

impl std::fmt::Debug for External {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("External").field("info", &self.info).finish_non_exhaustive()
    }
}

/// The public facts about a node's certificate of an external CA.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExternalInfo {
    /// The cluster's domain.
    pub trust: Trust,
    /// The node's kind.
    pub kind: NodeKind,
    /// The node's id.
    pub id: String,
    /// The roots, without anything else that their file contains.
    pub ca_pem: String,
    /// The validity of the node's certificate.
    pub validity: Validity,
    /// The validity of the CA on the certificate's path that expires first, including the root.
    pub issuer_validity: Validity,
    /// The hash of the node's public key.
    pub key_sha256: Digest,
    /// The hash of the public key of the root that the certificate leads to.
    pub root_sha256: Digest,
    /// The hashes of the public keys of all roots.
    pub roots: Vec<Digest>,
    /// The [hash](Texts::digest) of the files.
    pub(crate) files: Digest,
}

/// The result of reading each file once.
pub(crate) struct Texts {
    ca: Result<String, SecurityError>,
    certificate: Result<String, SecurityError>,
    key: Result<String, SecurityError>,
}

impl Texts {
    /// Returns a hash of the contents and errors, to detect changes.
    pub(crate) fn digest(&self) -> Digest {
        Digest::of(format!("{:?}", [&self.ca, &self.certificate, &self.key]).as_bytes())
    }
}

/// Collects the problems of one check.
#[derive(Default)]
struct Problems(Vec<SecurityError>);

impl Problems {
    /// Returns the value, or notes the problem unless it is known.
    fn note<T>(&mut self, result: Result<T, SecurityError>) -> Option<T> {
        match result {
            Ok(value) => return Some(value),
            Err(problem) if self.0.contains(&problem) => {}
            Err(problem) => self.0.push(problem),
        }
        None
    }
}

impl CertificateFiles {
    /// Names the files, without reading them.
    ///
    /// # Errors
    /// If `trust` is not a domain.
    pub fn new(
        trust: &str,
        ca: impl Into<PathBuf>,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Result<Self, SecurityError> {
        Ok(Self {
            trust: Trust::domain(trust)?,
            ca: ca.into(),
            certificate: certificate.into(),
            key: key.into(),
        })
    }

    /// Combines the four options. Returns `None` if none is given.
    ///
    /// # Errors
    /// If only some are given, or `trust` is not a domain.
    pub fn from_options(
        trust: Option<&str>,
        ca: Option<&Path>,
        certificate: Option<&Path>,
        key: Option<&Path>,
    ) -> Result<Option<Self>, SecurityError> {
        match (trust, ca, certificate, key) {
            (None, None, None, None) => Ok(None),
            (Some(trust), Some(ca), Some(certificate), Some(key)) => {
                Self::new(trust, ca, certificate, key).map(Some)
            }
            _ => {
                let options = [
                    ("--trust", trust.is_none()),
                    ("--ca-file", ca.is_none()),
                    ("--cert-file", certificate.is_none()),
                    ("--key-file", key.is_none()),
                ];
                let missing: Vec<&str> =
                    options.into_iter().filter_map(|(flag, is_missing)| is_missing.then_some(flag)).collect();
                Err(SecurityError::new(format!(
                    "--trust, --ca-file, --cert-file and --key-file go together: also pass {}",
                    missing.join(" and ")
                )))
            }
        }
    }

    /// Tells the three files apart by their content. One file may have both the certificate and the key. Without `trust`, takes
    /// the domain from the certificate's names.
    ///
    /// # Errors
    /// If a file can't be read, if there is not exactly one of each kind, or if the domain is unknown.
    pub fn among(paths: &[PathBuf], trust: Option<&str>) -> Result<Self, SecurityError> {
        let mut cas = Vec::new();
        let mut certificates = Vec::new();
        let mut keys = Vec::new();
        let mut names = Vec::new();
        let mut seen = BTreeSet::new();
        for path in paths {
            let text = files::read(path)?;
            if !seen.insert(text.clone()) {
                continue;
            }
            if text.contains("PRIVATE KEY") {
                keys.push(path);
                if !text.contains("CERTIFICATE") {
                    continue;
                }
            }
            let all = Certificate::all_of(&text).map_err(|why| SecurityError::of_file(path, why))?;
            match all.into_iter().find(|one| !one.is_ca) {
                Some(leaf) => {
                    certificates.push(path);
                    names = leaf.dns_names;
                }
                None => cas.push(path),
            }
        }
        let certificate = only(&certificates, "a node's certificate")?;
        let key = only(&keys, "a private key")?;
        let ca = only(&cas, "only CA certificates")?;
        let unknown = || {
            SecurityError::of_file(
                certificate,
                "has no DNS name of a node that tells the domain: pass --trust",
            )
        };
        Self::new(trust.or_else(|| domain_in(&names)).ok_or_else(unknown)?, ca, certificate, key)
    }

    /// Reads and checks the files.
    ///
    /// # Errors
    /// All problems, each with the name of its file.
    pub fn check(&self, expected: Expected<'_>, now_ms: u64) -> Result<External, Vec<SecurityError>> {
        self.check_texts(self.texts(), expected, now_ms)
    }

    /// As [`CertificateFiles::check`].
    ///
    /// # Errors
    /// All problems, in one message.
    pub fn read(&self, expected: Expected<'_>, now_ms: u64) -> Result<External, SecurityError> {
        self.check(expected, now_ms).map_err(|problems| joined(&problems))
    }

    pub(crate) fn texts(&self) -> Texts {
        Texts {
            ca: files::read(&self.ca),
            certificate: files::read(&self.certificate),
            key: files::read_private(&self.key),
        }
    }

    pub(crate) fn check_texts(
        &self,
        texts: Texts,
        expected: Expected<'_>,
        now_ms: u64,
    ) -> Result<External, Vec<SecurityError>> {
        let files = texts.digest();
        let mut problems = Problems::default();
        if let Expected::Node(_, id) = expected {
            problems.note(check_label(id));
        }
        let roots = problems.note(texts.ca.and_then(|text| self.roots(&text)));
        let chain = problems.note(texts.certificate.and_then(|text| self.chain(&text)));
        let key = problems.note(texts.key.and_then(|text| match keys_of(&text) {
            Ok(_) => Ok(text),
            Err(why) => Err(SecurityError::of_file(&self.key, why)),
        }));
        let Some(chain) = chain else { return Err(problems.0) };
        let leaf = &chain[0];
        let node = problems.note(self.holder(leaf, expected));
        problems.note(leaf.validity.check(now_ms).map_err(|why| self.problem(format!("{leaf} {why}"))));
        if !leaf.may_sign {
            problems.0.push(self.problem(format!(
                "{leaf} lacks the key usage digitalSignature: have it issued with that usage"
            )));
        }
        let issuers = roots.as_ref().and_then(|roots| self.issuers(roots, &chain, now_ms, &mut problems));
        let mismatch = |why: &str| {
            SecurityError::of_file(
                &self.key,
                format!("{why}: pass the key of {} as --key-file", self.certificate.display()),
            )
        };
        let certified = key.and_then(|key| problems.note(certified(&chain, &key).map_err(mismatch)));
        let (Some(roots), Some((kind, id)), Some(issuers), Some(certified), true) =
            (roots, node, issuers, certified, problems.0.is_empty())
        else {
            return Err(problems.0);
        };
        let info = ExternalInfo {
            trust: self.trust.clone(),
            kind,
            id,
            ca_pem: roots.certificates.iter().map(Certificate::pem).collect(),
            validity: leaf.validity,
            issuer_validity: issuers.first_to_expire,
            key_sha256: leaf.key,
            root_sha256: issuers.root,
            roots: roots.certificates.iter().map(|root| root.key).collect(),
            files,
        };
        Ok(External { side: Side { roots: Arc::new(roots), node: Some((certified, leaf.validity)) }, info })
    }

    /// Returns an error about the certificate's file.
    fn problem(&self, why: String) -> SecurityError {
        SecurityError::of_file(&self.certificate, why)
    }

    fn roots(&self, text: &str) -> Result<Roots, SecurityError> {
        let roots = Roots::parse(&self.trust, text).map_err(|why| SecurityError::of_file(&self.ca, why))?;
        let count = roots.certificates.len();
        if count > MAX_ROOTS {
            let why = format!(
                "has {count} CAs, and the limit is {MAX_ROOTS}: keep only the roots that may admit nodes"
            );
            return Err(SecurityError::of_file(&self.ca, why));
        }
        Ok(roots)
    }

    fn chain(&self, text: &str) -> Result<Vec<Certificate>, SecurityError> {
        let chain = Certificate::all_of(text).map_err(|why| self.problem(why.to_owned()))?;
        let first = &chain[0];
        if first.is_ca {
            return Err(self.problem(format!(
                "begins with {first}, which is a CA: the order must be the node's certificate, then its intermediates"
            )));
        }
        if chain.iter().map(|certificate| certificate.der.len()).sum::<usize>() > MAX_CHAIN_BYTES {
            let why =
                "has more than 60 KiB of certificates, which no handshake can carry: ask for fewer names";
            return Err(self.problem(why.to_owned()));
        }
        Ok(chain)
    }

    fn holder(
        &self,
        leaf: &Certificate,
        expected: Expected<'_>,
    ) -> Result<(NodeKind, String), SecurityError> {
        let holder = leaf.holder(&self.trust).map_err(|why| self.problem(why))?;
        let (kind, id) = holder.node().expect("a certificate identifies no token");
        let (wanted_kind, wanted_id) = match expected {
            Expected::Any => (kind, id),
            Expected::Kind(kind) => (kind, id),
            Expected::Node(kind, id) => (kind, id),
        };
        if kind == wanted_kind && id == wanted_id {
            return Ok((kind, id.to_owned()));
        }
        let wanted = match expected {
            Expected::Node(..) => format!("{wanted_kind} node {wanted_id}"),
            Expected::Any | Expected::Kind(_) => format!("a {wanted_kind} node"),
        };
        Err(self.problem(format!("{leaf} belongs to {kind} node {id}: pass the certificate of {wanted}")))
    }

    /// Verifies the path for both ends of a connection.
    fn issuers(
        &self,
        roots: &Roots,
        chain: &[Certificate],
        now_ms: u64,
        problems: &mut Problems,
    ) -> Option<Issuers> {
        let leaf = &chain[0];
        // The first valid path decides when health warns, and the chain may have both an intermediate and its renewal.
        let mut by_expiry: Vec<&Certificate> = chain[1..].iter().collect();
        by_expiry.sort_by_key(|ca| Reverse(ca.validity.until_ms));
        let intermediates: Vec<_> = by_expiry.iter().map(|ca| ca.der.clone()).collect();
        // The caller reports the certificate's own dates. They must not hide the other problems.
        let at_ms = now_ms.max(leaf.validity.from_ms).min(leaf.validity.until_ms);
        let [as_server, as_client] = [Usage::Server, Usage::Client].map(|usage| {
            let issuers = roots.issuers_of(leaf, &intermediates, usage, at_ms);
            problems.note(
                issuers.map_err(|why| self.problem(format!("{why} (checked against {})", self.ca.display()))),
            )
        });
        as_server.and(as_client)
    }
}

pub(crate) fn joined(problems: &[SecurityError]) -> SecurityError {
    let texts: Vec<String> = problems.iter().map(SecurityError::to_string).collect();
    SecurityError::new(texts.join("; "))
}

/// Returns the one file that has this content.
fn only<'a>(paths: &[&'a PathBuf], content: &str) -> Result<&'a PathBuf, SecurityError> {
    let remedy = "pass one node's certificate, its key, and the file with the roots, such as ca.pem";
    match *paths {
        [path] => Ok(path),
        [] => Err(SecurityError::new(format!("none of the files contains {content}: {remedy}"))),
        [first, second, ..] => Err(SecurityError::of_file(
            second,
            format!("contains {content}, as does {}: {remedy}", first.display()),
        )),
    }
}

/// Returns a domain for which a name has the form `KIND.DOMAIN` or `ID.KIND.DOMAIN`. Prefers one under which the names identify a
/// node, since a domain such as `data.example.com` has that form itself.
fn domain_in(names: &[String]) -> Option<&str> {
    let whole = names.iter().map(String::as_str);
    let without_id = names.iter().filter_map(|name| Some(name.split_once('.')?.1));
    let candidates = whole.chain(without_id).filter_map(|name| name.split_once('.'));
    let domains = candidates.filter(|(kind, _)| kind.parse::<NodeKind>().is_ok()).map(|(_, domain)| domain);
    let names_node = |domain: &str| Trust::domain(domain).is_ok_and(|trust| trust.node_named(names).is_ok());
    domains.max_by_key(|domain| (names_node(domain), domain.len()))
}
