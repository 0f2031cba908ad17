//! Accepts a client's connection on the server. Detects TLS or plaintext from the first byte, and tracks how the client
//! authenticated.

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use http::{Extensions, HeaderMap, header};
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use rustls::server::{Acceptor, NoServerSessionStorage};
use rustls::sign::SingleCertAndKey;
use tokio::net::TcpStream;
use tokio_rustls::{LazyConfigAcceptor, TlsStream};
use tokio_util::either::Either;

use crate::audience::CallerAddress;
use crate::certificate::{Certificate, Validity, now_ms};
use crate::credentials::{Credentials, Side, State};
use crate::provider::PROVIDER;
use crate::roles::{Identity, Need};
use crate::roster::{CaPhase, Proof};
use crate::token::Digest;
use crate::trust::NodeKind;
use crate::verify::{KeyHolder, Usage};

/// How long either end waits for a handshake.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The content type `handshake` (RFC 8446, section 5.1). No HTTP request begins with it.
const TLS_FIRST_BYTE: u8 = 22;
/// The longest interval at which a control node's connection is checked for an expired certificate. The clock may be set meanwhile.
const RECHECK_EVERY: Duration = Duration::from_secs(60);

const RETIRED: &str =
    "the cluster has moved from its built-in CA to an external one: use --cert-file instead";

/// A plaintext or TLS connection.
pub type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// Peeks at the first byte of a connection, and returns whether it starts a TLS handshake.
///
/// # Errors
/// If the connection closes before sending a byte.
async fn begins_tls(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    match stream.peek(&mut first).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(first == [TLS_FIRST_BYTE]),
    }
}

/// Runs the TLS handshake if the client starts one. The caller must add the [`Peer`] to the extensions of each request.
///
/// # Errors
/// If the handshake fails, or takes more than 10 s.
pub async fn accept(stream: TcpStream, credentials: &Credentials) -> io::Result<(Stream, Peer)> {
    let address = stream.peer_addr()?.ip().to_canonical();
    let mut seeks_other_kind = false;
    let accepting = async {
        if !begins_tls(&stream).await? {
            return Ok((Either::Left(stream), Peer::new(credentials, address, Chosen::Neither, None)));
        }
        let begun = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        seeks_other_kind = names_other_kind(credentials, begun.client_hello().server_name());
        let (config, chosen) =
            server_config(credentials, begun.client_hello().server_name()).map_err(io::Error::other)?;
        let stream = begun.into_stream(config).await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        Ok((Either::Right(Box::new(stream.into())), Peer::new(credentials, address, chosen, Some(chain))))
    };
    let accepted: io::Result<_> = tokio::time::timeout(HANDSHAKE_TIMEOUT, accepting).await?;
    accepted.inspect_err(|error| {
        // Commands such as `import` try each address as both kinds of node, and reject the certificate of the wrong one.
        let of_tls = error.get_ref().and_then(|inner| inner.downcast_ref());
        let is_discovery = seeks_other_kind && matches!(of_tls, Some(rustls::Error::AlertReceived(_)));
        // Other errors come from probes and from clients that disconnected.
        if error.kind() == io::ErrorKind::InvalidData && !is_discovery {
            let why = format!(
                "{error}: the client needs TLS 1.3, a correct clock, and this cluster's current access file"
            );
            credentials.audit().record(address.to_string(), "a TLS handshake", why, "failed");
        }
    })
}

/// The side of a node's credentials that a client has chosen by its server name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Chosen {
    /// The client uses plaintext or another name, and has presented no certificate.
    Neither,
    BuiltIn,
    /// The built-in side of a node that also has an external one.
    Retiring,
    External,
}

fn side_named<'a>(state: &'a State, name: Option<&str>) -> Option<&'a Side> {
    let name = name?;
    state
        .served()
        .find(|side| NodeKind::ALL.into_iter().any(|kind| side.roots.trust.server_name(kind) == name))
}

/// Whether a client asks a control node for a data node's certificate, or the reverse.
fn names_other_kind(credentials: &Credentials, name: Option<&str>) -> bool {
    let state = credentials.state();
    let Some(side) = side_named(&state, name) else { return false };
    let trust = &side.roots.trust;
    let leaf = side.node.as_ref().and_then(|(own, _)| Certificate::parse(own.cert.first()?));
    let holder = leaf.and_then(|leaf| leaf.holder(trust).ok());
    holder
        .as_ref()
        .and_then(Identity::node)
        .is_some_and(|(kind, _)| name != Some(trust.server_name(kind).as_str()))
}

fn server_config(
    credentials: &Credentials,
    name: Option<&str>,
) -> Result<(Arc<ServerConfig>, Chosen), rustls::Error> {
    let state = credentials.state();
    let side = side_named(&state, name);
    let chosen = match side {
        None => Chosen::Neither,
        Some(side) if side.roots.trust.is_domain() => Chosen::External,
        Some(_) if state.external().is_some() => Chosen::Retiring,
        Some(_) => Chosen::BuiltIn,
    };
    let builder = ServerConfig::builder_with_provider(PROVIDER.clone())
        .with_protocol_versions(&[&rustls::version::TLS13])?;
    let (builder, presented) = match side {
        Some(side) => (builder.with_client_cert_verifier(Arc::new(KeyHolder)), side.node.as_ref()),
        // Request no client certificate here, or a browser would prompt its user for one.
        None => {
            let of_node = state.served().find_map(|side| side.node.as_ref());
            (builder.with_no_client_auth(), state.own.as_ref().or(of_node))
        }
    };
    let (presented, _) =
        presented.ok_or_else(|| rustls::Error::General("this node has no certificate".to_owned()))?;
    let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(presented.clone())));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    // Without session resumption, every connection proves possession of its key. Connections are long-lived, so handshakes are
    // rare.
    (config.session_storage, config.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
    Ok((Arc::new(config), chosen))
}

/// The client of one connection. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Peer(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    credentials: Credentials,
    address: IpAddr,
    chosen: Chosen,
    /// `None` without TLS.
    chain: Option<Vec<CertificateDer<'static>>>,
    key: Option<Digest>,
    /// The cached verification: the credentials version that verified the chain, the chain's holder, and its validity.
    verified: Mutex<Option<(u64, Identity, Validity)>>,
}

impl Peer {
    fn new(
        credentials: &Credentials,
        address: IpAddr,
        chosen: Chosen,
        chain: Option<Vec<CertificateDer<'static>>>,
    ) -> Self {
        let key = chain.iter().flatten().next().and_then(Certificate::parse).map(|leaf| leaf.key);
        Self(Arc::new(Inner {
            credentials: credentials.clone(),
            address,
            chosen,
            chain,
            key,
            verified: Mutex::default(),
        }))
    }

    /// Returns the credentials presented with a request. An in-process request may carry a [`Proof`] as an extension instead.
    pub fn proof(headers: &HeaderMap, extensions: &Extensions) -> Proof {
        let Some(peer) = extensions.get::<Self>() else {
            let address = extensions.get().map(|CallerAddress(address)| address.to_canonical());
            return extensions.get().cloned().unwrap_or(Proof { address, ..Proof::default() });
        };
        let authorization =
            headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
        let bearer = authorization.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        let proof = peer.proof_with(bearer.map(|(_, token)| Digest::of(token.trim().as_bytes())));
        if peer.0.chosen == Chosen::Retiring && proof.token.is_some() {
            peer.audit_old_access_file(&proof);
        }
        proof
    }

    /// Lists a client that the end of a move would lock out.
    fn audit_old_access_file(&self, proof: &Proof) {
        let roster = self.0.credentials.roster();
        if roster.phase == CaPhase::Moving
            && let Ok(who) = roster.identify(proof, now_ms())
        {
            let why =
                "its access file has the built-in CA: update it with `ruvector-cluster security refresh`";
            let who = format!("{who} at {}", self.0.address);
            self.0.credentials.audit().record(who, "any request", why.to_owned(), "would be refused");
        }
    }

    /// Returns the connection's current credentials, combined with the hash of a token.
    pub fn proof_with(&self, token: Option<Digest>) -> Proof {
        let Inner { address, chosen, chain, key, .. } = &*self.0;
        let certificate = chain.as_deref().filter(|chain| !chain.is_empty()).map(|chain| self.holder(chain));
        Proof {
            address: Some(*address),
            is_tls: chain.is_some(),
            token,
            certificate,
            key: *key,
            is_external: *chosen == Chosen::External,
        }
    }

    fn holder(&self, chain: &[CertificateDer<'_>]) -> Result<Identity, String> {
        let (version, now_ms) = (self.0.credentials.version(), now_ms());
        let mut verified = self.0.verified.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((by, holder, validity)) = &*verified
            && *by == version
            && validity.check(now_ms).is_ok()
        {
            return Ok(holder.clone());
        }
        let roots = {
            let state = self.0.credentials.state();
            let side = if self.0.chosen == Chosen::External { state.external() } else { state.built_in() };
            side.ok_or(RETIRED)?.roots.clone()
        };
        let (holder, validity) = roots.verify(chain, Usage::Client, now_ms)?;
        *verified = Some((version, holder.clone(), validity));
        Ok(holder)
    }

    /// Waits until the connection to a client port must be closed, which also ends its streams: a finished move has retired its
    /// CA, or its certificate of an external CA has become barred. A connection that is barred from the start stays open, so that
    /// the response to its request can give the reason.
    pub async fn until_barred(&self) {
        let credentials = &self.0.credentials;
        match self.0.chosen {
            Chosen::Retiring => loop {
                let changed = credentials.changed();
                if credentials.roster().phase == CaPhase::External {
                    return;
                }
                changed.await;
            },
            Chosen::External if self.0.key.is_some() => {
                let mut was_accepted = false;
                loop {
                    let changed = credentials.changed();
                    let is_barred = self.is_barred();
                    if is_barred && was_accepted {
                        return;
                    }
                    was_accepted = !is_barred;
                    changed.await;
                }
            }
            Chosen::External | Chosen::BuiltIn | Chosen::Neither => std::future::pending().await,
        }
    }

    /// Judges by the name alone, since a stream may have outlasted the certificate with which it was opened.
    fn is_barred(&self) -> bool {
        let leaf = self.0.chain.iter().flatten().next().and_then(Certificate::parse);
        let state = self.0.credentials.state();
        let (Some(leaf), Some(side), Some(roster)) = (leaf, state.external(), &state.roster) else {
            return false;
        };
        leaf.holder(&side.roots.trust).is_ok_and(|who| roster.check_not_barred(&who, Some(leaf.key)).is_err())
    }

    /// Returns the time until the verified chain has expired, but at most [`RECHECK_EVERY`].
    fn recheck_after(&self) -> Duration {
        let verified = self.0.verified.lock().unwrap_or_else(PoisonError::into_inner);
        let Some((_, _, validity)) = &*verified else { return RECHECK_EVERY };
        // A certificate is valid throughout its last second.
        let left_ms = validity.until_ms.saturating_sub(now_ms()).saturating_add(1_000);
        Duration::from_millis(left_ms).min(RECHECK_EVERY)
    }

    /// Waits until the client is not authorized to use the peer port. Resolves on the first poll if that is already so. Plaintext
    /// connections are allowed until security is enforced.
    pub async fn until_no_control_node(&self) {
        let (credentials, mut is_new) = (&self.0.credentials, true);
        loop {
            let changed = credentials.changed();
            let (proof, roster) = (self.proof_with(None), credentials.roster());
            if let Err(denied) = roster.judge(&proof, Need::Control, None, now_ms())
                && (proof.is_tls || roster.enforced)
            {
                // Audit only new connections. A later denial follows from a rotation, and is audited if the node reconnects the
                // same way.
                if is_new {
                    credentials.audit().refused(&proof, "the peer port", &denied);
                }
                return;
            }
            is_new = false;
            tokio::time::timeout(self.recheck_after(), changed).await.unwrap_or_default();
        }
    }
}
