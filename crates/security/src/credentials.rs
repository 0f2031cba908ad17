//! Holds a process's current credentials and trusted CAs. The credentials are shared by the process's listeners, HTTP clients and
//! gossip (node discovery over UDP). A change reaches all of them without a restart.
//!
//! A process has a [`Side`] for the built-in CA, one for an external CA, or both while its cluster moves from the first to the
//! second. A connection belongs to one side, and is verified only by that side's roots.

use std::borrow::Cow;
use std::fmt;
use std::sync::{Arc, Mutex};

use http::HeaderValue;
use rustls::sign::CertifiedKey;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::access::{Access, Source};
use crate::audit::Audit;
use crate::authority::{Issued, NodeKey};
use crate::certificate::{Certificate, Validity, certified};
use crate::certificate_files::{External, ExternalInfo};
use crate::error::SecurityError;
use crate::own_certificate::OwnCertificate;
use crate::roles::Identity;
use crate::roster::{CaPhase, Denied, Roster};
use crate::seal::GossipKey;
use crate::token::{Digest, Token};
use crate::trust::Trust;
use crate::verify::Roots;

/// The credentials of one node or client. Clones share them.
#[derive(Clone)]
pub struct Credentials(Arc<Inner>);

struct Inner {
    state: watch::Sender<State>,
    followed: Option<Mutex<Followed>>,
    audit: Audit,
}

/// The access file of a client.
struct Followed {
    source: Source,
    /// The result of the last read: the hash of the token and CA, or the error.
    last: Result<Digest, SecurityError>,
    read_at: Instant,
}

/// What a process trusts and presents for one CA.
#[derive(Clone)]
pub(crate) struct Side {
    pub(crate) roots: Arc<Roots>,
    /// Only nodes have a certificate.
    pub(crate) node: Option<(Arc<CertifiedKey>, Validity)>,
}

/// Invariant: once [`Credentials`] are constructed, there is at least one side.
#[derive(Default)]
pub(crate) struct State {
    /// Incremented whenever connections must be reopened.
    pub(crate) version: u64,
    built_in: Option<Side>,
    external: Option<Side>,
    external_info: Option<ExternalInfo>,
    /// The hash of the refused files, and the reason.
    external_fault: Option<(Digest, SecurityError)>,
    pub(crate) token: Option<HeaderValue>,
    pub(crate) own: Option<(Arc<CertifiedKey>, Validity)>,
    /// Only nodes have one.
    pub(crate) roster: Option<Arc<Roster>>,
    /// The gossip keys that are derived from the built-in CA's keys.
    derived_keys: Vec<GossipKey>,
    /// The gossip key that the leader has generated.
    generated_key: Option<GossipKey>,
}

impl State {
    pub(crate) fn is_enforced(&self) -> bool {
        self.roster.as_ref().is_none_or(|roster| roster.enforced)
    }

    pub(crate) fn phase(&self) -> CaPhase {
        self.roster.as_ref().map(|roster| roster.phase).unwrap_or_default()
    }

    /// Returns the built-in side, unless a finished move has retired it. A node's only side is never retired, or a cluster could
    /// not return to a built-in CA.
    pub(crate) fn built_in(&self) -> Option<&Side> {
        if self.external.is_some() && self.phase() == CaPhase::External {
            None
        } else {
            self.built_in.as_ref()
        }
    }

    pub(crate) fn external(&self) -> Option<&Side> {
        self.external.as_ref()
    }

    /// Returns the sides that accept connections, the external one first.
    pub(crate) fn served(&self) -> impl Iterator<Item = &Side> {
        self.external().into_iter().chain(self.built_in())
    }

    /// Returns the side that opens connections.
    pub(crate) fn calling(&self) -> &Side {
        let side = match self.phase() {
            CaPhase::BuiltIn => self.built_in().or(self.external()),
            CaPhase::Moving | CaPhase::External => self.external().or(self.built_in()),
        };
        side.expect("credentials have a side")
    }

    /// Returns the gossip keys. The first one encrypts, and any of them decrypts.
    fn gossip_keys(&self) -> impl Iterator<Item = &GossipKey> {
        let derived: &[GossipKey] = if self.built_in().is_some() { &self.derived_keys } else { &[] };
        derived.iter().chain(&self.generated_key)
    }

    /// Replaces the side and the token of a client.
    fn set_access(&mut self, roots: Roots, token: Option<&Token>) {
        let side = Side { roots: Arc::new(roots), node: None };
        (self.built_in, self.external) =
            if side.roots.trust.is_domain() { (None, Some(side)) } else { (Some(side), None) };
        self.token = token.map(Token::header);
    }
}

impl Credentials {
    fn new(state: State, followed: Option<Followed>) -> Self {
        let followed = followed.map(Mutex::new);
        Self(Arc::new(Inner { state: watch::Sender::new(state), followed, audit: Audit::default() }))
    }

    /// Creates a client's credentials. If `access` is unchanged from its file, they track changes to the file's token and CA.
    ///
    /// # Errors
    /// If `access` holds no certificate.
    pub fn of_client(access: &Access) -> Result<Self, SecurityError> {
        let followed = |source: Source| Followed { last: Ok(source.digest), source, read_at: Instant::now() };
        let roots = Roots::new(&access.trust, &access.ca_pem)?;
        let source = access.source.clone().filter(|source| source.digest == access.digest());
        let mut state = State::default();
        state.set_access(roots, access.token.as_ref());
        Ok(Self::new(state, source.map(followed)))
    }

    /// Creates a node's credentials from a certificate of the built-in CA.
    ///
    /// # Errors
    /// As [`Credentials::install`].
    pub fn of_node(key: &NodeKey, issued: &Issued) -> Result<Self, SecurityError> {
        let credentials = Self::new(State::default(), None);
        credentials.install(key, issued).map(|()| credentials)
    }

    /// Creates a node's credentials from a certificate of an external CA.
    pub fn of_external(external: External) -> Self {
        let credentials = Self::new(State::default(), None);
        credentials.install_external(external);
        credentials
    }

    /// Replaces the node's certificate and roots of an external CA. Those of the built-in CA stay.
    pub fn install_external(&self, external: External) {
        self.0.state.send_modify(|state| {
            state.external = Some(external.side);
            state.external_info = Some(external.info);
            state.version += 1;
        });
    }

    /// Returns whether new connections use an external CA.
    pub fn uses_external_ca(&self) -> bool {
        self.state().calling().roots.trust.is_domain()
    }

    /// Describes the node's certificate of an external CA, if it has one.
    pub fn external(&self) -> Option<ExternalInfo> {
        self.state().external_info.clone()
    }

    /// Returns why the current files of the external CA are not in use, if they were refused.
    pub fn external_fault(&self) -> Option<SecurityError> {
        self.state().external_fault.as_ref().map(|(_, error)| error.clone())
    }

    /// Stores which files were refused, and why. Logs each refusal once, although its text may change with the clock.
    pub(crate) fn set_external_fault(&self, fault: Option<(Digest, SecurityError)>) {
        if let Some((files, error)) = &fault
            && self.state().external_fault.as_ref().is_none_or(|(logged, _)| logged != files)
        {
            tracing::error!(%error, "cannot reload the certificate files; keeping the last valid ones");
        }
        // No connection depends on it, so don't notify watchers.
        self.0.state.send_if_modified(|state| {
            state.external_fault = fault;
            false
        });
    }

    /// Replaces the gossip key that the leader has generated. It is used once the built-in CA is not.
    pub fn set_gossip_key(&self, key: GossipKey) {
        // No connection depends on it, so don't notify watchers.
        self.0.state.send_if_modified(|state| {
            state.generated_key = Some(key);
            false
        });
    }

    /// Returns the key of [`Credentials::set_gossip_key`].
    pub fn gossip_key(&self) -> Option<GossipKey> {
        self.state().generated_key.clone()
    }

    /// Replaces the node's certificate, roots and gossip keys of the built-in CA.
    ///
    /// # Errors
    /// If `issued` is damaged, or for another key.
    pub fn install(&self, key: &NodeKey, issued: &Issued) -> Result<(), SecurityError> {
        let roots = Arc::new(Roots::new(&issued.trust, &issued.ca_pem)?);
        let chain = Certificate::all_of(&issued.certificate_pem)
            .map_err(|why| SecurityError::new(format!("the issued certificate chain {why}")))?;
        let node = certified(&chain, &key.private_pem)
            .map_err(|why| SecurityError::new(format!("the key {why}")))?;
        self.0.state.send_modify(|state| {
            state.built_in = Some(Side { roots, node: Some((node, chain[0].validity)) });
            state.derived_keys.clone_from(&issued.gossip_keys);
            state.version += 1;
        });
        Ok(())
    }

    /// Replaces the trusted roots of the built-in CA.
    ///
    /// # Errors
    /// If `ca_pem` holds no certificate, or `trust` is a domain.
    pub fn trust(&self, trust: &Trust, ca_pem: &str) -> Result<(), SecurityError> {
        if trust.is_domain() {
            return Err(SecurityError::new(format!(
                "the cluster {trust} signs no certificates: start this node with --trust, --ca-file, --cert-file and --key-file"
            )));
        }
        let roots = Arc::new(Roots::new(trust, ca_pem)?);
        self.0.state.send_modify(|state| {
            let node = state.built_in.take().and_then(|side| side.node);
            state.built_in = Some(Side { roots, node });
            state.version += 1;
        });
        Ok(())
    }

    /// Loads the operator's own certificate, and presents it on new connections.
    ///
    /// # Errors
    /// If its files are unusable. The previous certificate then stays in use.
    pub fn load_own(&self, files: &OwnCertificate) -> Result<(), SecurityError> {
        let own = files.read()?;
        // Only new connections use it, so don't notify watchers.
        self.0.state.send_if_modified(|state| {
            state.own = Some(own);
            false
        });
        Ok(())
    }

    /// Replaces the roster.
    pub fn set_roster(&self, roster: Arc<Roster>) {
        self.0.state.send_modify(|state| {
            let mut keys = state.roster.iter().flat_map(|old| &old.keys);
            let revokes_a_key = keys.any(|(node, key)| roster.keys.get(node) != Some(key));
            let changes_mode = state.is_enforced() != roster.enforced || state.phase() != roster.phase;
            state.version += u64::from(revokes_a_key || changes_mode);
            state.roster = Some(roster);
        });
    }

    /// Returns the roster. Until one is set, it is empty and enforced.
    pub fn roster(&self) -> Arc<Roster> {
        self.state()
            .roster
            .clone()
            .unwrap_or_else(|| Arc::new(Roster { enforced: true, ..Roster::default() }))
    }

    /// Returns the validity of the node's certificate of the built-in CA, unless a finished move has retired it.
    pub fn validity(&self) -> Option<Validity> {
        self.state().built_in()?.node.as_ref().map(|(_, validity)| *validity)
    }

    /// Returns the validity of the operator's own certificate.
    pub fn own_validity(&self) -> Option<Validity> {
        self.state().own.as_ref().map(|(_, validity)| *validity)
    }

    /// Returns a number that increases whenever long-lived connections must be reopened.
    pub fn version(&self) -> u64 {
        self.state().version
    }

    /// Waits for the first change to the roster, certificate or CAs after this call.
    pub fn changed(&self) -> impl Future<Output = ()> + Send + use<'_> {
        let mut state = self.0.state.subscribe();
        async move { state.changed().await.unwrap_or_default() }
    }

    /// Waits until the roster bars a certificate of an external CA.
    pub(crate) async fn until_barred(&self, who: &Identity, key: Digest) -> Denied {
        loop {
            let changed = self.changed();
            if let Err(denied) = self.roster().check_not_barred(who, Some(key)) {
                return denied;
            }
            changed.await;
        }
    }

    /// Returns this node's log of denied requests.
    pub fn audit(&self) -> &Audit {
        &self.0.audit
    }

    /// Prepares a gossip datagram for sending. Encrypts it only once security is enforced, since all nodes have the key then.
    pub fn seal<'a>(&self, datagram: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let state = self.state();
        if state.is_enforced() {
            state.gossip_keys().next()?.seal(datagram).map(Cow::Owned)
        } else {
            Some(datagram.into())
        }
    }

    /// Returns the content of a received gossip datagram, or `None` if it must be dropped.
    pub fn unseal<'a>(&self, datagram: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let state = self.state();
        let opened = state.gossip_keys().find_map(|key| key.open(datagram));
        opened.map(Cow::Owned).or_else(|| (!state.is_enforced()).then_some(datagram.into()))
    }

    pub(crate) fn state(&self) -> watch::Ref<'_, State> {
        self.0.state.borrow()
    }

    /// Reloads the access file if the poll interval has passed, and applies any change.
    pub(crate) fn follow_file(&self) {
        let followed = self.0.followed.as_ref().and_then(|followed| followed.try_lock().ok());
        let Some(mut followed) = followed.filter(|file| file.read_at.elapsed() >= crate::REREAD_EVERY) else {
            return;
        };
        followed.read_at = Instant::now();
        let read = (followed.source.read)(&followed.source.path);
        let found = read.clone().map(|access| access.digest());
        if std::mem::replace(&mut followed.last, found.clone()) == found {
            return;
        }
        match read.and_then(|access| Ok((Roots::new(&access.trust, &access.ca_pem)?, access.token))) {
            Ok((roots, token)) => self.0.state.send_modify(|state| {
                state.set_access(roots, token.as_ref());
                state.version += 1;
            }),
            Err(error) => {
                tracing::warn!(%error, "failed to reload the access file; using the last valid version")
            }
        }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("trust", &self.state().calling().roots.trust)
            .finish_non_exhaustive()
    }
}
