//! Manages a data node's credentials in a secure cluster. When the node joins, it obtains a certificate for its key. The node
//! then renews that certificate, caches the roster (the cluster's list of hashes of tokens and keys), and authorizes its own
//! clients. With an external CA, the node obtains no certificate: it reloads the files that the issuer delivers.
//!
//! [`DataNode::open_secure`](crate::node::DataNode::open_secure) uses this module. A node may instead be built directly on the
//! module [`agent`](crate::agent). Such a node calls [`NodeSecurity::open`] and [`NodeSecurity::join`], passes
//! [`NodeSecurity::control`] to its agent, and keeps [`NodeSecurity::run`] running.
//!
//! Invariants:
//! - The node's key pair is persisted before the public key is sent for signing.
//! - If the cluster no longer accepts the node's key, for example because the node was removed, the node generates a new key. The
//!   node never asks for a new certificate for the old key.
//!
//! Caveat: a node that can't reach a control node keeps using its cached roster. It accepts the tokens that it knows until they
//! expire, and learns of no new or revoked ones. That exposes only its own copies, since the other nodes check the token of each
//! request that it forwards. It can't renew its certificate either. A certificate is renewed 30 days before it expires, so only
//! an outage of more than 30 days makes other nodes and clients reject it.

mod refresh;
mod revocations;
mod stored;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::HeaderValue;
use ruvector_cluster_protocol::control::{
    Backoff, Body, ControlClient, ControlOptions, Exchange, ExchangeError, Http,
};
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::DEFAULT_COLLECTION;
use ruvector_cluster_protocol::wire::security::SECURITY_VERSION;
pub use ruvector_cluster_security::CertificateFiles;
use ruvector_cluster_security::{
    Credentials, Denied, Identity, Need, OwnCertificate, Proof, REREAD_EVERY, SecurityError, Trust, now_ms,
};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::authority::{Authority, Unauthorized};
use crate::control_thread::ControlThread;
use refresh::{Refresher, Round};
use stored::Stored;

/// How long a request with an unknown token or key waits for a newer roster.
const CATCH_UP: Duration = Duration::from_secs(2);
/// The maximum number of requests that wait for a newer roster.
const MAX_WAITING: usize = 128;
/// The minimum interval between roster fetches, since any caller can trigger one.
const MIN_PAUSE: Duration = Duration::from_millis(100);
/// The report interval while nothing changes. Until security is enforced, the node reports every second, for `security status`.
const REPORT_EVERY: Duration = Duration::from_secs(10);
/// How soon the node notices that its certificate files were installed or refused.
const WATCH_EVERY: Duration = Duration::from_millis(250);

/// A data node's security files.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct SecurityConfig {
    /// An access file with a join token. A node that has joined needs none.
    pub access: Option<PathBuf>,
    /// The certificate for clients that request a server name other than the cluster's.
    pub own_certificate: Option<OwnCertificate>,
    /// The node's files from an external CA. It needs no access file then.
    pub certificates: Option<CertificateFiles>,
}

impl SecurityConfig {
    /// Creates a configuration with this access file.
    pub fn new(access: impl Into<PathBuf>) -> Self {
        Self { access: Some(access.into()), ..Self::default() }
    }

    /// Creates a configuration for a cluster with an external CA. The node reloads the files when they change.
    pub fn with_certificates(files: CertificateFiles) -> Self {
        Self { certificates: Some(files), ..Self::default() }
    }

    fn domain(&self) -> Option<&Trust> {
        self.certificates.as_ref().map(|files| &files.trust)
    }
}

/// The security state of one data node.
pub struct NodeSecurity {
    credentials: Credentials,
    control: ControlClient,
    refresher: tokio::sync::Mutex<Refresher>,
    /// Signals that a newer roster is needed.
    wanted: Arc<Notify>,
    /// When the last successful roster fetch started.
    fetched_at: watch::Sender<Instant>,
    /// Whether the last roster fetch has failed.
    has_failed: AtomicBool,
    waiting: Semaphore,
    /// The revision of the last roster that withdrew a permission, or else that of the stored one.
    narrowed_at: Arc<AtomicU64>,
    certificates: Option<CertificateFiles>,
    /// The task that reloads `certificates`, once it is started.
    reloading: OnceLock<AbortOnDropHandle<Infallible>>,
}

impl NodeSecurity {
    /// Reads the files of `config`, and the node's stored state in the existing directory `dir`. Returns `None` if there are none:
    /// the node then runs without security. If `coordinators` is empty, the access file's are used.
    ///
    /// # Errors
    /// If a file can't be used.
    pub fn open(
        config: SecurityConfig,
        node: &NodeId,
        dir: &Path,
        coordinators: &[String],
    ) -> Result<Option<Self>, SecurityError> {
        let mut stored = Stored::read(dir)?;
        let Some(credentials) = stored.credentials(&config, node)? else {
            let needs_access = |own: OwnCertificate| {
                Err(SecurityError::of_file(
                    &own.certificate,
                    "can only be used in a secure cluster: pass --access, or --trust with its files",
                ))
            };
            return config.own_certificate.map_or(Ok(None), needs_access);
        };
        config.own_certificate.iter().try_for_each(|own| credentials.load_own(own))?;
        let options =
            ControlOptions::new(if coordinators.is_empty() { &stored.urls } else { coordinators }.to_vec());
        let http = Http::new(options.attempt_timeout_ms).map_err(SecurityError::new)?.secured(&credentials);
        let wanted = Arc::new(Notify::new());
        let transport = WatchingTransport {
            http: ControlThread::new(http),
            version: Mutex::default(),
            wanted: wanted.clone(),
        };
        let control = ControlClient::over(options, Arc::new(transport)).map_err(SecurityError::new)?;
        let certificates = config.certificates.clone();
        let refresher = Refresher::new(node.clone(), config, stored, credentials.clone(), control.clone());
        Ok(Some(Self {
            credentials,
            control,
            narrowed_at: refresher.narrowed_at.clone(),
            refresher: refresher.into(),
            wanted,
            fetched_at: watch::Sender::new(Instant::now()),
            has_failed: AtomicBool::new(false),
            waiting: Semaphore::new(MAX_WAITING),
            certificates,
            reloading: OnceLock::new(),
        }))
    }

    /// Rejects the directory of a node that has joined a secure cluster, since it must not serve its copies without
    /// authentication.
    pub(crate) fn check_open(dir: &Path) -> Result<(), SecurityError> {
        let why = "belongs to a secure cluster: open it with `DataNode::open_secure`";
        if Stored::read(dir)?.has_identity() { Err(SecurityError::of_file(dir, why)) } else { Ok(()) }
    }

    /// Returns the node's credentials, for its listener and its gossip.
    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Returns the control client, which presents the node's certificate.
    pub fn control(&self) -> &ControlClient {
        &self.control
    }

    /// Returns once the node has a certificate and a roster. On the node's first start, logs each failure and retries
    /// indefinitely.
    pub async fn join(&self) {
        self.start_reloading();
        let (mut refresher, mut backoff) = (self.refresher.lock().await, Backoff::new(100, 2_000));
        // Update once even if the node has both: security may have been enforced while it was offline.
        while refresher.update().await == Round::Failed && !refresher.has_joined() {
            sleep(Duration::from_millis(backoff.next_ms())).await;
        }
    }

    /// Keeps certificate and roster up to date. Never returns.
    pub async fn run(&self) {
        self.start_reloading();
        loop {
            let begun = Instant::now();
            let revision = self.credentials.roster().revision;
            let round = self.refresher.lock().await.update().await;
            self.has_failed.store(round == Round::Failed, Ordering::Relaxed);
            if round != Round::Failed {
                self.fetched_at.send_replace(begun);
            }
            sleep(MIN_PAUSE).await;
            let pause = match round {
                // `tokens revoke` waits for the next report.
                Round::Changed if self.credentials.roster().revision != revision => Duration::ZERO,
                Round::Unchanged if self.credentials.roster().enforced => REPORT_EVERY,
                Round::Changed | Round::Unchanged | Round::Failed => REREAD_EVERY,
            };
            timeout(pause, self.wanted.notified()).await.unwrap_or_default();
        }
    }

    /// Starts to reload the files of an external CA. That has its own task, since a certificate may expire while a round waits for
    /// the control nodes, or while the node opens its copies.
    fn start_reloading(&self) {
        let Some(files) = &self.certificates else { return };
        self.reloading.get_or_init(|| {
            let following = files.clone().follow(self.credentials.clone());
            let reporting = report_changes(self.credentials.clone(), self.wanted.clone());
            AbortOnDropHandle::new(tokio::spawn(async move {
                tokio::select! {
                    never = following => never,
                    never = reporting => never,
                }
            }))
        });
    }

    /// Triggers a roster fetch, and returns whether the roster is now at least as new as this call.
    async fn catch_up(&self) -> bool {
        if self.has_failed.load(Ordering::Relaxed) && !self.credentials.roster().enforced {
            // The request is served either way, so it must not wait for control nodes that don't respond.
            return false;
        }
        let Ok(_permit) = self.waiting.try_acquire() else { return false };
        let (now, mut fetched_at) = (Instant::now(), self.fetched_at.subscribe());
        self.wanted.notify_one();
        timeout(CATCH_UP, fetched_at.wait_for(|at| *at >= now)).await.is_ok()
    }

    /// Authorizes the client of a request that another node has forwarded.
    pub(crate) fn check_forward(&self, authority: &Authority) -> Result<(), Unauthorized> {
        let roster = self.credentials.roster();
        let checked = authority.check(&roster, self.narrowed_at.load(Ordering::SeqCst));
        if let Err(Unauthorized::Token(denied)) = &checked {
            self.credentials.audit().refused(&Proof::default(), "a forwarded request", denied);
        }
        checked
    }

    /// Authorizes a request to this node, and returns the caller's identity. Returns `None` if the request needs no identity, or
    /// is served only because security is not enforced. A read or write counts as one of the collection `default`.
    ///
    /// # Errors
    /// [`Denied`].
    pub async fn admit(&self, proof: &Proof, need: Need) -> Result<Option<Identity>, Denied> {
        self.admit_to(Some(DEFAULT_COLLECTION), proof, need).await
    }

    /// Like [`NodeSecurity::admit`], for a request that reads or writes the data of `collection`, or of none. Pass the name or
    /// alias that the request has. For `@ID`, pass the collection's name.
    ///
    /// # Errors
    /// [`Denied`].
    pub(crate) async fn admit_to(
        &self,
        collection: Option<&str>,
        proof: &Proof,
        need: Need,
    ) -> Result<Option<Identity>, Denied> {
        let request = match need {
            Need::Anyone => return Ok(None),
            Need::Reader => "a read",
            Need::Writer => "a write",
            Need::DataNode => "a call between data nodes",
            _ => "a request",
        };
        let authorize = || self.credentials.roster().judge_in(collection, proof, need, None, now_ms());
        let mut verdict = authorize();
        if verdict.as_ref().is_err_and(Denied::may_be_outdated) {
            verdict =
                if self.catch_up().await { authorize() } else { authorize().map_err(Denied::undecided) };
        }
        match verdict {
            Ok(identity) => Ok(Some(identity)),
            Err(denied) if self.credentials.roster().enforced => {
                self.credentials.audit().refused(proof, request, &denied);
                Err(denied)
            }
            Err(denied) => {
                self.credentials.audit().tolerated(proof, request, &denied);
                Ok(None)
            }
        }
    }
}

/// Triggers a report whenever certificate files are installed, refused or repaired.
async fn report_changes(credentials: Credentials, wanted: Arc<Notify>) -> Infallible {
    let mut version = credentials.version();
    let mut had_fault = false;
    loop {
        sleep(WATCH_EVERY).await;
        let current = credentials.version();
        let has_fault = credentials.external_fault().is_some();
        if current != version || has_fault != had_fault {
            wanted.notify_one();
        }
        version = current;
        had_fault = has_fault;
    }
}

/// The transport to the control nodes. It triggers a security update when their heartbeat responses call for one.
struct WatchingTransport {
    http: ControlThread,
    version: Mutex<Option<HeaderValue>>,
    wanted: Arc<Notify>,
}

#[async_trait]
impl Exchange for WatchingTransport {
    fn is_tls(&self) -> bool {
        true
    }

    async fn exchange(&self, request: http::Request<Bytes>) -> Result<http::Response<Body>, ExchangeError> {
        let is_heartbeat = request.uri().path().ends_with("/heartbeat");
        let answer = self.http.exchange(request).await?;
        let is_new = answer.headers().get(SECURITY_VERSION).is_some_and(|version| {
            self.version.lock().unwrap_or_else(PoisonError::into_inner).replace(version.clone()).as_ref()
                != Some(version)
        });
        if is_new || (is_heartbeat && answer.status() == http::StatusCode::UNAUTHORIZED) {
            self.wanted.notify_one();
        }
        Ok(answer)
    }
}
