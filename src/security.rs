//! Holds a control node's state for TLS and authorization in a secure cluster (docs/operating/security.md). That state consists
//! of the node's certificate, the replicated roster, and the content of the node's *security directory*. That directory has the
//! CA files that `security init` creates. With an *external CA*, the node has three certificate files instead, or both during a
//! move. [`CertificateFiles`](ruvector_cluster_security::CertificateFiles) checks and reloads those.
//!
//! Invariants:
//! - The node never writes to the security directory.
//! - The node has a directory, certificate files, or both.
//! - The node's private key for the built-in CA exists only in memory.
//! - The node reloads the directory periodically. The node rejects the reloaded files if they are invalid, belong to another
//!   cluster, or are from an earlier stage of a CA rotation than the files in use. After rejecting the files, the node reports
//!   the problem, and keeps using the last valid files.

pub(crate) mod enforcement;
pub(crate) mod handshakes;
pub(crate) mod sync;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::{OptionFuture, join};
use ruvector_cluster_protocol::clock::{Clock, SystemClock};
use ruvector_cluster_protocol::ids::{NodeId, Revision};
use ruvector_cluster_protocol::wire::security::SecurityReport;
use ruvector_cluster_security::{
    CaPhase, Credentials, Digest, Expected, ExternalInfo, NodeKey, NodeKind, REREAD_EVERY, Roster,
    ScopedToken, SecurityDir, SecurityError, Trust,
};
use tokio::time::Instant;

pub(crate) use crate::config::SecurityOptions;
use crate::engine::metadata::{FirstTokens, Metadata};

/// How long a data node's report stays valid: three reporting intervals.
const REPORT_TTL: Duration = Duration::from_secs(30);

/// The security state of one control node.
pub struct Security {
    name: NodeId,
    /// `None` if the node has no security files.
    options: Option<SecurityOptions>,
    clock: Arc<dyn Clock>,
    /// The key that the built-in CA signs.
    key: NodeKey,
    credentials: Credentials,
    /// Enforces security regardless of the replicated state, which may be stale ([`enforcement`]).
    is_strict: AtomicBool,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    dir: Option<Arc<SecurityDir>>,
    fault: Option<String>,
    /// The gossip key in the credentials is from this [gossip revision](sync) or a later one.
    gossip_revision: Option<Revision>,
    /// The data nodes' reports. Only the leader receives them.
    reports: BTreeMap<NodeId, (Instant, SecurityReport)>,
    /// Why the last [handshake](handshakes) with another control node failed, by that node's name.
    refusals: BTreeMap<NodeId, String>,
    /// Whether this node serves on a socket. A simulated node has no addresses for handshakes.
    is_on_network: bool,
}

impl Security {
    /// Reads the files of control node `name`. With a security directory, issues its certificate.
    ///
    /// # Errors
    /// If a file can't be used, or if `options` has neither a directory nor certificate files.
    pub fn open(name: &NodeId, options: &SecurityOptions) -> Result<Self, SecurityError> {
        let clock = Arc::new(SystemClock);
        let now_ms = clock.wall_ms();
        let expected = Expected::Node(NodeKind::Control, name.as_str());
        let external = options.certificates.as_ref().map(|files| files.read(expected, now_ms)).transpose()?;
        let security = match (&options.dir, external) {
            (Some(dir), external) => {
                let security = Self::new(name, SecurityDir::read(dir, now_ms)?.into(), clock)?;
                if let Some(external) = external {
                    security.credentials.install_external(external);
                }
                security
            }
            (None, Some(external)) => {
                Self::with(name, None, NodeKey::generate()?, Credentials::of_external(external), clock)
            }
            (None, None) => {
                return Err(SecurityError::new("the options have neither `dir` nor `certificates`"));
            }
        };
        options.own_certificate.iter().try_for_each(|own| security.credentials.load_own(own))?;
        Ok(Self { options: Some(options.clone()), ..security })
    }

    /// Like `open`, but without files, for simulations.
    ///
    /// # Errors
    /// If the system's random source fails.
    pub fn new(name: &NodeId, dir: Arc<SecurityDir>, clock: Arc<dyn Clock>) -> Result<Self, SecurityError> {
        let key = NodeKey::generate()?;
        let issued =
            dir.authority.issue(NodeKind::Control, name.as_str(), key.public_pem(), clock.wall_ms())?;
        let credentials = Credentials::of_node(&key, &issued)?;
        Ok(Self::with(name, Some(dir), key, credentials, clock))
    }

    fn with(
        name: &NodeId,
        dir: Option<Arc<SecurityDir>>,
        key: NodeKey,
        credentials: Credentials,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let inner = Mutex::new(Inner { dir, ..Inner::default() });
        Self { name: name.clone(), options: None, clock, key, credentials, is_strict: true.into(), inner }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns this node's certificate and what it trusts.
    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Returns the last good security directory, unless a finished move has retired it.
    pub(crate) fn dir(&self) -> Option<Arc<SecurityDir>> {
        if self.has_certificates() && self.credentials.roster().phase == CaPhase::External {
            return None;
        }
        self.lock().dir.clone()
    }

    /// Returns whether the node has a certificate of an external CA.
    pub(crate) fn has_certificates(&self) -> bool {
        self.options.as_ref().is_some_and(|options| options.certificates.is_some())
    }

    /// Describes the certificate files of a node that uses no directory.
    fn external(&self) -> ExternalInfo {
        self.credentials.external().expect("a node without a directory has certificate files")
    }

    /// Returns the trust id and the CA certificates that an access file needs.
    pub(crate) fn anchor(&self, state: &Metadata) -> (Trust, String) {
        let has_moved = self.has_certificates() && !state.security().phase().is_built_in();
        match self.dir() {
            Some(dir) if !has_moved => (dir.authority.trust().clone(), dir.authority.ca_pem()),
            Some(_) | None => {
                let external = self.external();
                (external.trust, external.ca_pem)
            }
        }
    }

    /// Returns the machine's wall-clock time. Log time is unsuitable here, since it may differ by hours.
    pub(crate) fn now_ms(&self) -> u64 {
        self.clock.wall_ms()
    }

    pub(crate) fn has_open_metrics(&self) -> bool {
        self.options.as_ref().is_some_and(|options| options.open_metrics)
    }

    /// Returns what a new cluster imports. An external CA comes with no tokens.
    pub(crate) fn first_tokens(&self) -> FirstTokens {
        match self.dir() {
            Some(dir) => FirstTokens {
                trust: dir.authority.trust().clone(),
                tokens: dir.tokens.iter().cloned().map(Into::into).collect(),
            },
            None => FirstTokens { trust: self.external().trust, tokens: Vec::new() },
        }
    }

    /// Returns the roster of `state`, or a newer one.
    pub(crate) fn roster(&self, state: &Metadata) -> Arc<Roster> {
        let revision = state.security().revision().0;
        let enforced = || state.security().is_enforced() || self.is_strict.load(Ordering::Acquire);
        let current = || {
            let roster = self.credentials.roster();
            (roster.revision > revision || (roster.revision, roster.enforced) == (revision, enforced()))
                .then_some(roster)
        };
        current().unwrap_or_else(|| {
            // Update under the lock, so that an older roster never replaces a newer one.
            let _guard = self.lock();
            if current().is_none() {
                let mut roster = roster_of(state);
                roster.enforced = enforced();
                self.credentials.set_roster(Arc::new(roster));
            }
            self.credentials.roster()
        })
    }

    /// Builds this node's security report.
    pub(crate) fn report(&self, state: &Metadata) -> SecurityReport {
        let mut report = match self.dir() {
            Some(dir) => {
                let ca = &dir.authority;
                SecurityReport::new(&self.credentials, ca.stage(), ca.sha256(), Some(ca.validity()))
            }
            None => SecurityReport::of_external(&self.credentials)
                .expect("a node without a directory has certificate files"),
        };
        let own = self.trust_mismatch(state).or_else(|| self.lock().fault.clone());
        report.fault =
            own.into_iter().chain(report.fault.take()).reduce(|own, files| format!("{own}; {files}"));
        report.clock_ms = Some(self.now_ms());
        report
    }

    /// Returns the control nodes with which a new TLS handshake fails, on either side, and why.
    pub(crate) fn refusals(&self) -> BTreeMap<NodeId, String> {
        self.lock().refusals.clone()
    }

    /// Returns a fault if the cluster has none of this node's trust ids, and will not take one of them by itself.
    pub(crate) fn trust_mismatch(&self, state: &Metadata) -> Option<String> {
        let committed = state.security();
        let built_in = self.dir().map(|dir| dir.authority.trust().clone());
        let files = self.options.as_ref().and_then(|options| options.certificates.as_ref());
        let domain = files.map(|files| &files.trust);
        if committed.trust().is_some_and(|theirs| [built_in.as_ref(), domain].contains(&Some(theirs))) {
            return None;
        }
        if !committed.is_enforced() {
            let is_too_old = built_in.is_none() && state.founded().is_some() && !state.can_use_external_ca();
            let remedy = "the cluster's command version is too old for --trust: run `ruvector-cluster cluster upgrade`";
            return is_too_old.then(|| remedy.to_owned());
        }
        let theirs = committed.trust()?;
        Some(match (domain, built_in) {
            (Some(ours), _) if theirs.is_domain() => {
                format!(
                    "--trust is {ours}, but the cluster has {theirs}: use the cluster's domain and its certificates"
                )
            }
            (_, None) => format!(
                "the cluster uses its built-in CA, with the trust id {theirs}: keep --security-dir until the move to the \
                 external CA is finished (see `ruvector-cluster security move --help`)"
            ),
            (_, Some(ours)) => format!(
                "the security directory has the trust id {ours}, but the cluster has {theirs}: use the cluster's own \
                 directory; if that directory is lost, `ruvector-cluster security enforce --off --security-dir DIR` switches \
                 the cluster to this directory and drops all existing tokens and keys"
            ),
        })
    }

    pub(crate) fn observe_report(&self, node: NodeId, report: SecurityReport) {
        let reports = &mut self.lock().reports;
        if reports.insert(node, (Instant::now(), report)).is_none() {
            reports.retain(|_, (at, _)| at.elapsed() < REPORT_TTL);
        }
    }

    /// Returns a data node's report, if it is recent. Its `clock_ms` is advanced to now, since a certificate that was issued after
    /// the report would otherwise seem to be from the node's future.
    pub(crate) fn report_of(&self, node: &NodeId) -> Option<SecurityReport> {
        let inner = self.lock();
        let (at, report) = inner.reports.get(node).filter(|(at, _)| at.elapsed() < REPORT_TTL)?;
        let age_ms = u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
        let mut report = report.clone();
        report.clock_ms = report.clock_ms.map(|clock_ms| clock_ms.saturating_add(age_ms));
        Some(report)
    }

    /// Reloads all files periodically, and renews the certificate of the built-in CA. Never returns.
    pub(crate) async fn follow_files(self: Arc<Self>) {
        let files = self.options.as_ref().and_then(|options| options.certificates.clone());
        let external = OptionFuture::from(files.map(|files| files.follow(self.credentials.clone())));
        join(external, self.follow_directory()).await;
    }

    /// Reloads the security directory and the files of `--tls-cert`. Never returns.
    async fn follow_directory(self: Arc<Self>) {
        loop {
            tokio::time::sleep(REREAD_EVERY).await;
            let this = self.clone();
            let Ok(reloaded) = tokio::task::spawn_blocking(move || this.reload()).await else { continue };
            let fault = reloaded.err().map(|error| error.to_string());
            let before = std::mem::replace(&mut self.lock().fault, fault.clone());
            if let Some(error) = fault.filter(|fault| Some(fault) != before.as_ref()) {
                tracing::error!(error, "cannot reload the security files; keeping the last valid ones");
            }
        }
    }

    fn reload(&self) -> Result<(), SecurityError> {
        // A retired directory is not read again, so the operator may destroy it.
        let reloaded = self.dir().map_or(Ok(()), |old| self.reload_directory(old));
        let mut own = self.options.iter().flat_map(|options| &options.own_certificate);
        reloaded.and(own.try_for_each(|own| self.credentials.load_own(own)))
    }

    fn reload_directory(&self, old: Arc<SecurityDir>) -> Result<(), SecurityError> {
        let now_ms = self.now_ms();
        let path = self.options.as_ref().and_then(|options| options.dir.as_deref());
        let read = path.map_or(Ok(old.clone()), |path| successor(&old, path, now_ms));
        let dir = read.as_ref().unwrap_or(&old);
        let version = |dir: &SecurityDir| (dir.authority.stage(), dir.authority.sha256());
        if version(dir) != version(&old)
            || self.credentials.validity().is_none_or(|validity| validity.is_due(now_ms))
        {
            let issued =
                dir.authority.issue(NodeKind::Control, self.name.as_str(), self.key.public_pem(), now_ms)?;
            self.credentials.install(&self.key, &issued)?;
            self.lock().dir = Some(dir.clone());
            tracing::info!(ca = %issued.stage, "installed a new certificate");
        }
        read.map(drop)
    }
}

/// Reads the directory that is to replace `old`.
fn successor(old: &SecurityDir, path: &Path, now_ms: u64) -> Result<Arc<SecurityDir>, SecurityError> {
    let new = SecurityDir::read(path, now_ms)?;
    let why = if new.authority.trust() != old.authority.trust() {
        "belongs to another cluster now"
    } else if new.authority.stage() < old.authority.stage() {
        "has an older CA than before"
    } else {
        return Ok(Arc::new(new));
    };
    Err(SecurityError::of_file(
        path,
        format!(
            "{why}: put the current security directory back, or restart this node if the change is intended"
        ),
    ))
}

/// A public key whose private key nobody has: the P-256 point with x = 0. An embedded data node uses its control node's
/// credentials. It records this key so that no join token can take its name, and so that nobody expects its security report.
pub(crate) const NO_KEY_PEM: &str = "\
-----BEGIN PUBLIC KEY-----
MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEAAAAAAAAAAAAAAAAAAAAAAAAAAAA
AAAAAAAAAAAAAABmSFx4Di+D1yQzvV2EoGu2VBwq8x2uhxcov4VqF0+T9A==
-----END PUBLIC KEY-----
";

/// Returns the hash of [`NO_KEY_PEM`].
pub(crate) fn no_key() -> Option<Digest> {
    NodeKey::sha256_of(NO_KEY_PEM)
}

/// Returns the options with which a command authenticates as a control node of the cluster `trust`, with placeholders for paths.
pub(crate) fn placeholder_flags(trust: Option<&Trust>) -> String {
    match trust {
        Some(trust) if trust.is_domain() => {
            format!("--trust {trust} --ca-file FILE --cert-file FILE --key-file FILE")
        }
        Some(_) | None => "--security-dir DIR".to_owned(),
    }
}

/// Builds the roster that data nodes get.
pub(crate) fn roster_for_data_nodes(state: &Metadata) -> Roster {
    let mut roster = roster_of(state);
    for token in &mut roster.tokens {
        token.role = token.role.listed();
    }
    roster
}

/// Builds a control node's own roster from the replicated state.
fn roster_of(state: &Metadata) -> Roster {
    let (mut roster, security) = (Roster::default(), state.security());
    (roster.revision, roster.enforced) = (security.revision().0, security.is_enforced());
    for token in security.tokens() {
        match state.scope_of(token) {
            Some(scope) => roster.scoped_tokens.push(ScopedToken::new(token.clone().into(), scope.to_vec())),
            None => roster.tokens.push(token.clone().into()),
        }
    }
    roster.keys = security.keys().map(|(node, key)| (node.to_string(), *key)).collect();
    roster.phase = security.phase();
    roster.removed = state.removed_names().map(str::to_owned).collect();
    roster.denied = state.denied_keys().map(|denied| denied.key).collect();
    roster
}
