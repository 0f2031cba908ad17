//! Holds a process's current credentials and trusted CAs. The credentials are shared by the process's listeners, HTTP clients and
//! gossip (node discovery over UDP). A change reaches all of them without a restart.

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
use crate::error::SecurityError;
use crate::own_certificate::OwnCertificate;
use crate::roster::Roster;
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

pub(crate) struct State {
    /// Incremented whenever connections must be reopened.
    pub(crate) version: u64,
    pub(crate) roots: Arc<Roots>,
    pub(crate) token: Option<HeaderValue>,
    pub(crate) node: Option<(Arc<CertifiedKey>, Validity)>,
    pub(crate) own: Option<(Arc<CertifiedKey>, Validity)>,
    /// Only nodes have one.
    pub(crate) roster: Option<Arc<Roster>>,
    gossip_keys: Vec<GossipKey>,
}

impl State {
    pub(crate) fn is_enforced(&self) -> bool {
        self.roster.as_ref().is_none_or(|roster| roster.enforced)
    }
}

impl Credentials {
    fn new(roots: Roots, token: Option<&Token>, followed: Option<Followed>) -> Self {
        let (roots, token) = (Arc::new(roots), token.map(Token::header));
        let state =
            State { version: 0, roots, token, node: None, own: None, roster: None, gossip_keys: Vec::new() };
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
        Ok(Self::new(roots, access.token.as_ref(), source.map(followed)))
    }

    /// Creates a node's credentials.
    ///
    /// # Errors
    /// As [`Credentials::install`].
    pub fn of_node(key: &NodeKey, issued: &Issued) -> Result<Self, SecurityError> {
        let credentials = Self::new(Roots::new(&issued.trust, &issued.ca_pem)?, None, None);
        credentials.install(key, issued).map(|()| credentials)
    }

    /// Replaces the node's certificate, CAs and gossip keys.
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
            (state.roots, state.node) = (roots, Some((node, chain[0].validity)));
            state.gossip_keys.clone_from(&issued.gossip_keys);
            state.version += 1;
        });
        Ok(())
    }

    /// Replaces the trusted CAs.
    ///
    /// # Errors
    /// If `ca_pem` holds no certificate.
    pub fn trust(&self, trust: &Trust, ca_pem: &str) -> Result<(), SecurityError> {
        let roots = Arc::new(Roots::new(trust, ca_pem)?);
        self.0.state.send_modify(|state| (state.roots, state.version) = (roots, state.version + 1));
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
            state.version += u64::from(revokes_a_key || state.is_enforced() != roster.enforced);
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

    /// Returns the validity of the node's certificate.
    pub fn validity(&self) -> Option<Validity> {
        self.state().node.as_ref().map(|(_, validity)| *validity)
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

    /// Returns this node's log of denied requests.
    pub fn audit(&self) -> &Audit {
        &self.0.audit
    }

    /// Prepares a gossip datagram for sending. Encrypts it only once security is enforced, since all nodes have the key then.
    pub fn seal<'a>(&self, datagram: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let state = self.state();
        if state.is_enforced() {
            state.gossip_keys.first()?.seal(datagram).map(Cow::Owned)
        } else {
            Some(datagram.into())
        }
    }

    /// Returns the content of a received gossip datagram, or `None` if it must be dropped.
    pub fn unseal<'a>(&self, datagram: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let state = self.state();
        let opened = state.gossip_keys.iter().find_map(|key| key.open(datagram));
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
                (state.roots, state.token) = (Arc::new(roots), token.as_ref().map(Token::header));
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
        f.debug_struct("Credentials").field("trust", &self.state().roots.trust).finish_non_exhaustive()
    }
}
