//! One round of a data node's upkeep: its files, its certificate, its roster.

use std::sync::Arc;

use http::Method;
use ruvector_cluster_security::{Access, Credentials, Issued, NodeKey, SecurityError, Token, now_ms};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::SecurityConfig;
use super::stored::Stored;
use crate::clock::{Clock, SystemClock};
use crate::control::{Call, ControlClient, ControlError};
use crate::ids::NodeId;
use crate::recurring::Recurring;
use crate::wire::security::{CertificateRequest, RosterResponse, SecurityReport};

/// Timeouts of an attempt and of a call, in milliseconds. The next round repeats what has failed.
const TIMEOUTS_MS: (u64, u64) = (1_000, 3_000);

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

/// What has come of a round.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Round {
    Failed,
    /// The node is up to date, and has something new to report.
    Changed,
    Unchanged,
}

pub(super) struct Keeper {
    node: NodeId,
    config: SecurityConfig,
    stored: Stored,
    credentials: Credentials,
    control: ControlClient,
    /// `stored` has changes that are not on disk.
    is_unsaved: bool,
    /// What is wrong with the node's files.
    fault: Option<String>,
    /// The status of the last failure, so that a new kind is logged at once, and its repeats.
    failures: (Option<u16>, Recurring),
}

impl Keeper {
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
            stored,
            credentials,
            control,
            is_unsaved: false,
            fault: None,
            failures: Default::default(),
        }
    }

    pub(super) fn has_joined(&self) -> bool {
        self.stored.current.is_some() && self.stored.roster.is_some()
    }

    pub(super) async fn update(&mut self) -> Round {
        let access = self.stored.access(self.config.access.as_deref());
        let own = self.config.own_certificate.iter().try_for_each(|own| self.credentials.load_own(own));
        let updated = self.ask_leader(access.as_ref().ok().and_then(Option::as_ref)).await;
        // A full disk must not keep a revoked token alive, so changes are in force before they are saved.
        let has_changed = self.is_unsaved;
        let saved = if has_changed { self.stored.write().await } else { Ok(()) };
        self.is_unsaved = saved.is_err();
        let fault = saved.and(own).and(access).err().map(|error| error.to_string());
        let is_reported = fault == self.fault && !has_changed;
        if let Some(error) = fault.as_ref().filter(|_| fault != self.fault) {
            tracing::error!(node = %self.node, error, "the last good security files stay in use");
        }
        self.fault = fault;
        match updated.inspect_err(|failure| self.log(failure)) {
            Ok(()) if is_reported => Round::Unchanged,
            Ok(()) => Round::Changed,
            Err(_) => Round::Failed,
        }
    }

    fn log(&mut self, error: &Failure) {
        let status = if let Failure::Control(error) = error { error.status() } else { None };
        if status != self.failures.0 {
            self.failures = (status, Recurring::default());
        }
        if let Some(times) = self.failures.1.came(SystemClock.boot_ms()) {
            let access = self.config.access.as_ref().map(|path| path.display().to_string());
            tracing::warn!(node = %self.node, access, %error, times, "no certificate or roster was received, trying again");
        }
    }

    async fn ask_leader(&mut self, access: Option<&Access>) -> Result<(), Failure> {
        access.iter().try_for_each(|access| self.trust_newer_ca(access))?;
        let is_due = self.credentials.validity().is_none_or(|validity| validity.is_due(now_ms()));
        match self.fetch_roster().await {
            Ok(false) if !is_due => return Ok(()),
            Err(failure) if !failure.is_unauthorized() => return Err(failure),
            Ok(_) | Err(_) => {}
        }
        self.renew_or_join(access.and_then(|access| access.token.as_ref())).await?;
        self.fetch_roster().await.map(drop)
    }

    /// A node that was off during a whole rotation learns the new CA from its access file. An older CA never comes back that way.
    fn trust_newer_ca(&self, access: &Access) -> Result<(), SecurityError> {
        match &self.stored.current {
            None => self.credentials.trust(&access.trust, &access.ca_pem),
            Some((_, issued)) if access.generation() > Some(issued.stage.generation) => {
                self.credentials.trust(&access.trust, &format!("{}{}", issued.ca_pem, access.ca_pem))
            }
            Some(_) => Ok(()),
        }
    }

    /// Reports, and takes a changed roster. Returns whether a new certificate is needed.
    async fn fetch_roster(&mut self) -> Result<bool, Failure> {
        let Some((_, issued)) = &self.stored.current else { return Ok(true) };
        let report = SecurityReport::new(&self.credentials, issued.stage, issued.ca_sha256, None);
        let roster_revision = self.stored.roster.as_ref().map_or(0, |roster| roster.revision);
        let report = SecurityReport { fault: self.fault.clone(), roster_revision, ..report };
        let answer: RosterResponse = self.post("roster", &report, None).await?;
        if let Some(roster) = answer.roster.map(Arc::new) {
            self.credentials.set_roster(roster.clone());
            (self.stored.roster, self.is_unsaved) = (Some(roster), true);
        }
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
        self.stored.write().await?;
        self.certify(key, token).await?;
        // It may be another cluster's, of the same revision.
        self.stored.roster = None;
        Ok(())
    }

    async fn certify(&mut self, key: NodeKey, token: Option<&Token>) -> Result<(), Failure> {
        let request = CertificateRequest { public_key_pem: key.public_pem().to_owned() };
        let issued: Issued = self.post("certificate", &request, token).await?;
        if self.stored.current.as_ref().is_some_and(|(_, held)| issued.stage < held.stage) {
            let why = "the leader has an older CA than this node: give all control nodes the present security directory";
            return Err(SecurityError::new(why).into());
        }
        self.credentials.install(&key, &issued)?;
        tracing::info!(node = %self.node, ca = %issued.stage, "a new certificate is in use");
        (self.stored.current, self.stored.next_key, self.is_unsaved) = (Some((key, issued)), None, true);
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
