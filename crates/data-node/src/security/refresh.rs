//! Keeps a data node's credentials up to date. Each periodic round rereads the node's security files, renews the node's
//! certificate if renewal is due, and updates the cached roster. Once the node uses an external CA, it renews nothing.

use std::cmp::Ordering;
use std::sync::Arc;
use std::sync::atomic::{self, AtomicU64};

use http::Method;
use ruvector_cluster_protocol::clock::{Clock, SystemClock};
use ruvector_cluster_protocol::control::{Call, ControlClient, ControlError};
use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::recurring::Recurring;
use ruvector_cluster_protocol::wire::security::{CertificateRequest, RosterResponse, SecurityReport};
use ruvector_cluster_security::{
    Access, Credentials, Digest, Issued, NodeKey, SecurityError, Stage, Token, now_ms,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::SecurityConfig;
use super::stored::Stored;
use crate::authority::narrows;

/// Timeouts of an attempt and of a call, in milliseconds. The next round repeats what has failed.
const TIMEOUTS_MS: (u64, u64) = (1_000, 3_000);
/// The delay between renewals if even a new certificate is due, which happens when the leader's clock differs from this node's.
const RENEW_AGAIN_MS: u64 = 60_000;

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(transparent)]
    Security(#[from] SecurityError),
}

impl Failure {
    fn is_unauthorized(&self) -> bool {
        matches!(self, Self::Control(error) if error.status() == Some(401))
    }
}

/// The result of a round.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Round {
    Failed,
    /// The node is up to date, and has something new to report.
    Changed,
    Unchanged,
}

pub(super) struct Refresher {
    node: NodeId,
    config: SecurityConfig,
    stored: Stored,
    credentials: Credentials,
    control: ControlClient,
    /// `stored` has changes that are not on disk.
    is_unsaved: bool,
    /// The CA of the certificate on disk. The node reports this one, since a rotation retires the old CA once all nodes report
    /// the new one, and a restart must not bring the old one back. `None` before the first certificate is saved.
    saved_ca: Option<(Stage, Digest)>,
    /// What is wrong with the node's files.
    fault: Option<String>,
    /// The last failure's status, so that a new kind of failure is logged immediately, and the rate limit for its repeats.
    failures: (Option<u16>, Recurring),
    /// Whether a control node responded in the last round.
    is_in_contact: bool,
    /// The access file's CA, while it is trusted in addition to those that came with the node's certificate.
    extra_ca_pem: Option<String>,
    /// Boot time until which a certificate that is merely due is not renewed.
    renew_after_ms: u64,
    /// Shared with [`NodeSecurity`](super::NodeSecurity).
    pub(super) narrowed_at: Arc<AtomicU64>,
}

impl Refresher {
    pub(super) fn new(
        node: NodeId,
        config: SecurityConfig,
        stored: Stored,
        credentials: Credentials,
        control: ControlClient,
    ) -> Self {
        Self {
            node,
            config,
            saved_ca: stored.ca(),
            narrowed_at: Arc::new(credentials.roster().revision.into()),
            stored,
            credentials,
            control,
            is_unsaved: false,
            fault: None,
            failures: Default::default(),
            is_in_contact: false,
            extra_ca_pem: None,
            renew_after_ms: 0,
        }
    }

    pub(super) fn has_joined(&self) -> bool {
        let has_certificate = self.stored.current.is_some() || self.config.certificates.is_some();
        has_certificate && self.stored.roster.is_some()
    }

    fn uses_built_in_ca(&self) -> bool {
        self.stored.uses_built_in_ca(&self.config)
    }

    pub(super) async fn update(&mut self) -> Round {
        let access = if self.uses_built_in_ca() { self.stored.access(&self.config) } else { Ok(None) };
        let own = self.config.own_certificate.iter().try_for_each(|own| self.credentials.load_own(own));
        let updated = self.sync_with_leader(access.as_ref().ok().and_then(Option::as_ref)).await;
        self.is_in_contact = !matches!(&updated, Err(Failure::Control(error)) if error.status().is_none());
        // A full disk must not keep a revoked token valid, so changes take effect before they are saved.
        let has_changed = self.is_unsaved;
        let saved = if has_changed { self.save().await } else { Ok(()) };
        self.is_unsaved = saved.is_err();
        let fault = saved.and(own).and(access).err().map(|error| error.to_string());
        let is_reported = fault == self.fault && !has_changed;
        if let Some(error) = fault.as_ref().filter(|_| fault != self.fault) {
            tracing::error!(node = %self.node, error, "cannot read or save a security file; the last valid version stays in use");
        }
        self.fault = fault;
        match updated.inspect_err(|failure| self.log(failure)) {
            Ok(()) if is_reported => Round::Unchanged,
            Ok(()) => Round::Changed,
            Err(_) => Round::Failed,
        }
    }

    async fn save(&mut self) -> Result<(), SecurityError> {
        self.stored.write().await?;
        self.saved_ca = self.stored.ca();
        Ok(())
    }

    fn log(&mut self, error: &Failure) {
        let status = if let Failure::Control(error) = error { error.status() } else { None };
        if status != self.failures.0 {
            self.failures = (status, Recurring::default());
        }
        if let Some(times) = self.failures.1.came(SystemClock.boot_ms()) {
            let access = self.config.access.as_ref().map(|path| path.display().to_string());
            tracing::warn!(node = %self.node, access, %error, times, "cannot fetch the certificate or the roster of tokens and keys, retrying");
        }
    }

    async fn sync_with_leader(&mut self, access: Option<&Access>) -> Result<(), Failure> {
        self.follow_access_file(access)?;
        let fetched = self.fetch_roster().await;
        // The new roster may have begun a move. From then on, the leader signs nothing for this node.
        if !self.uses_built_in_ca() {
            return fetched.map(drop);
        }
        match fetched {
            Ok(false) => return self.renew_if_due().await,
            Ok(true) if self.saved_ca != self.stored.ca() => return self.renew_if_rotated().await,
            Err(failure) if !failure.is_unauthorized() => return Err(failure),
            Ok(true) | Err(_) => {}
        }
        self.renew_or_join(access.and_then(|access| access.token.as_ref())).await?;
        // Save first, so that the report has the new CA. `update` retries a failed write. A node that has joined again keeps its
        // stored roster for now, since a restored cluster may have yet to compare it.
        if self.stored.roster.is_some() {
            drop(self.save().await);
        }
        self.fetch_roster().await.map(drop)
    }

    /// Trusts the access file's CA if needed, so that a node that was offline during a rotation learns the current CA. An older
    /// CA is never trusted again this way.
    ///
    /// Rotating two copies of the security directory produces two CAs with the same generation number, and either the file or the
    /// node may have the abandoned one. So such a CA is trusted only while no control node responds.
    fn follow_access_file(&mut self, access: Option<&Access>) -> Result<(), SecurityError> {
        let Some((_, issued)) = &self.stored.current else {
            return access.map_or(Ok(()), |access| self.credentials.trust(&access.trust, &access.ca_pem));
        };
        let is_needed = |access: &&Access| match access.generation().cmp(&Some(issued.stage.generation)) {
            Ordering::Greater => true,
            Ordering::Equal => !self.is_in_contact && !access.has_ca(issued.ca_sha256),
            Ordering::Less => false,
        };
        let extra = access.filter(is_needed).map(|access| access.ca_pem.clone());
        if extra != self.extra_ca_pem {
            let all = format!("{}{}", issued.ca_pem, extra.as_deref().unwrap_or_default());
            self.credentials.trust(&issued.trust, &all)?;
            self.extra_ca_pem = extra;
        }
        Ok(())
    }

    /// Renews a certificate that is due but that the leader still accepts. If the node's or the leader's clock is wrong, the node
    /// keeps its working certificate: a new one closes all its connections, and the other data nodes may reject it.
    async fn renew_if_due(&mut self) -> Result<(), Failure> {
        let is_due = |credentials: &Credentials| credentials.validity().is_none_or(|it| it.is_due(now_ms()));
        let Some((key, _)) = self.stored.current.clone() else { return Ok(()) };
        if !is_due(&self.credentials) || SystemClock.boot_ms() < self.renew_after_ms {
            return Ok(());
        }
        let issued = self.request_certificate(&key, None).await?;
        let offered = Credentials::of_node(&key, &issued)?;
        if is_due(&offered) {
            self.renew_after_ms = SystemClock.boot_ms() + RENEW_AGAIN_MS;
            tracing::warn!(node = %self.node, "the new certificate is already due for renewal: correct the clock of this node or of the leader");
        }
        if offered.validity().is_some_and(|it| (it.from_ms..=it.until_ms).contains(&now_ms())) {
            self.install(key, issued)?;
        }
        Ok(())
    }

    /// Renews a certificate that is not saved yet only if it is due or the CA has changed again. The leader asks for a renewal in
    /// each round until the node reports the new CA, and each new certificate closes all connections.
    async fn renew_if_rotated(&mut self) -> Result<(), Failure> {
        let Some((key, _)) = self.stored.current.clone() else { return Ok(()) };
        let issued = self.request_certificate(&key, None).await?;
        if self.stored.ca() == Some((issued.stage, issued.ca_sha256)) {
            return self.renew_if_due().await;
        }
        Ok(self.install(key, issued)?)
    }

    /// Returns the node's security report, or `None` if the node has no certificate yet.
    fn report(&self) -> Option<SecurityReport> {
        let mut report = match self.saved_ca.or(self.stored.ca()) {
            Some((stage, ca_sha256)) if self.credentials.validity().is_some() => {
                SecurityReport::new(&self.credentials, stage, ca_sha256, None)
            }
            Some(_) | None => SecurityReport::of_external(&self.credentials)?,
        };
        report.roster_revision = self.stored.roster.as_ref().map_or(0, |roster| roster.revision);
        report.scoped_tokens = self.stored.roster.as_ref().map(|roster| roster.scoped_tokens.len());
        let faults = report.fault.take().into_iter().chain(self.fault.clone());
        report.fault = faults.reduce(|first, second| format!("{first}; {second}"));
        report.is_unsaved = self.is_unsaved;
        report.clock_ms = Some(now_ms());
        Some(report)
    }

    /// Sends the node's security report, and installs the roster and the gossip key if they have changed. Returns whether a new
    /// certificate is needed.
    async fn fetch_roster(&mut self) -> Result<bool, Failure> {
        let Some(report) = self.report() else { return Ok(true) };
        let answer: RosterResponse = self.post("roster", &report, None).await?;
        if let Some(roster) = answer.roster.map(Arc::new) {
            super::revocations::report(&self.control, &self.node, &self.credentials.roster(), &roster)
                .await?;
            let held = self.credentials.roster();
            // The control nodes may have been rolled back to a lower revision.
            if narrows(&held, &roster) || roster.revision < held.revision {
                self.narrowed_at.store(roster.revision, atomic::Ordering::SeqCst);
            }
            self.credentials.set_roster(roster.clone());
            (self.stored.roster, self.is_unsaved) = (Some(roster), true);
        }
        if let Some(key) = answer.gossip_key
            && self.stored.gossip_key.as_ref() != Some(&key)
        {
            self.credentials.set_gossip_key(key.clone());
            self.stored.gossip_key = Some(key);
            self.is_unsaved = true;
        }
        self.is_unsaved |= self.stored.follow_phase(&self.config);
        Ok(answer.renew)
    }

    async fn renew_or_join(&mut self, token: Option<&Token>) -> Result<(), Failure> {
        if let Some((key, _)) = self.stored.current.clone() {
            match self.certify(key, None).await {
                Err(failure) if failure.is_unauthorized() && token.is_some() => {}
                renewed => return renewed,
            }
        }
        let key = self.stored.next_key.take().map_or_else(NodeKey::generate, Ok)?;
        self.stored.next_key = Some(key.clone());
        self.save().await?;
        self.certify(key, token).await?;
        // The stored roster may be from another cluster and still have the same revision.
        self.stored.roster = None;
        Ok(())
    }

    async fn certify(&mut self, key: NodeKey, token: Option<&Token>) -> Result<(), Failure> {
        let issued = self.request_certificate(&key, token).await?;
        Ok(self.install(key, issued)?)
    }

    async fn request_certificate(&self, key: &NodeKey, token: Option<&Token>) -> Result<Issued, Failure> {
        let request = CertificateRequest { public_key_pem: key.public_pem().to_owned() };
        let issued: Issued = self.post("certificate", &request, token).await?;
        // Stages can't order two different CAs with the same generation number.
        let is_older_than = |held: &Issued| {
            issued.stage.generation < held.stage.generation
                || (issued.stage < held.stage && issued.ca_sha256 == held.ca_sha256)
        };
        if self.stored.current.as_ref().is_some_and(|(_, held)| is_older_than(held)) {
            let why = format!(
                "the leader has an older CA than this node: give all control nodes the current security directory. If that \
                 directory is lost, stop this node, delete its security.json, run `ruvector-cluster nodes rekey {}`, and \
                 start it with a join token",
                self.node
            );
            return Err(SecurityError::new(why).into());
        }
        Ok(issued)
    }

    fn install(&mut self, key: NodeKey, issued: Issued) -> Result<(), SecurityError> {
        self.credentials.install(&key, &issued)?;
        tracing::info!(node = %self.node, ca = %issued.stage, "installed a new certificate");
        (self.stored.current, self.stored.next_key, self.is_unsaved) = (Some((key, issued)), None, true);
        self.extra_ca_pem = None;
        Ok(())
    }

    async fn post<T: DeserializeOwned>(
        &self,
        what: &str,
        body: &impl Serialize,
        token: Option<&Token>,
    ) -> Result<T, ControlError> {
        let call = Call::write(Method::POST, format!("/v1/nodes/{}/{what}", self.node), body)?;
        let call = call.unkeyed().urgent().within(TIMEOUTS_MS.0, TIMEOUTS_MS.1).with_token(token.cloned());
        Ok(self.control.send(&call).await?.body)
    }
}
