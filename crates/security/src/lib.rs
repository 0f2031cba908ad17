//! Certificates, tokens, roles and TLS for the nodes and clients of a cluster (docs/operating/security.md).
//!
//! | topic | types |
//! |---|---|
//! | files on disk | [`Access`], [`SecurityDir`], [`CertificateFiles`], [`OwnCertificate`] |
//! | certificate authority | [`Authority`] |
//! | this process's certificates and trusted CAs | [`Credentials`] |
//! | server and client handshakes | [`accept`], [`Https`] |
//! | calls between nodes, with or without TLS | [`PeerClient`] |
//! | authentication and authorization | [`Peer::proof`] gets the credentials, and [`Roster::judge`] (pure) checks them |
//! | callers that don't authenticate | [`Audience`], [`Gate`] |
//! | who may enter a class of work | [`Class`] |
//! | secrets in messages | [`redact`] |
//!
//! Invariants:
//! - No `Debug`, `Display` or error reveals a secret.
//! - No token is sent without TLS.
//! - The crate does not affect the TLS setup of a program that embeds it. The crate installs no default crypto provider for
//!   rustls. It also enables none of rustls's built-in providers, and no TLS feature of reqwest.

mod accept;
mod access;
mod atomic_file;
mod audience;
mod audit;
mod authority;
mod causes;
mod certificate;
mod certificate_files;
mod class;
mod connect;
mod credentials;
mod directory;
mod error;
pub mod files;
mod https;
mod own_certificate;
mod peer_client;
mod provider;
mod redact;
mod reload;
mod request_trace;
mod roles;
mod roster;
mod scope;
mod seal;
#[cfg(test)]
mod tests;
mod token;
mod trust;
mod unfinished;
mod verify;

pub use accept::{Peer, Stream, accept};
pub use access::{Access, TOKEN_VARIABLE};
pub use audience::{Audience, CallerAddress, Gate};
pub use audit::{Audit, Refused};
pub use authority::{Authority, Issued, NodeKey, Stage};
pub use certificate::{CertificateSummary, Validity, now_ms};
pub use certificate_files::{CertificateFiles, Expected, External, ExternalInfo, MAX_ROOTS};
pub use class::{Class, ClassCaller, ClassUsage, FullClass};
pub use credentials::Credentials;
pub use directory::SecurityDir;
pub use error::SecurityError;
pub use https::{Https, SendError, send};
pub use own_certificate::OwnCertificate;
pub use peer_client::{PeerClient, ReceiveWindow};
pub use redact::{has_credentials, redact};
pub use roles::{Identity, Need, Role};
pub use roster::{CaPhase, Denied, Proof, Roster};
pub use scope::ScopedToken;
pub use seal::GossipKey;
pub use token::{Digest, Token, TokenRecord};
pub use trust::{NodeKind, Trust, check_label};

/// The interval at which certificate, key and token files are reloaded.
pub const REREAD_EVERY: std::time::Duration = std::time::Duration::from_secs(1);

/// For this project's other crates. Any release may change it.
#[doc(hidden)]
pub mod unstable {
    pub use crate::atomic_file::AtomicFile;
    pub use crate::causes::with_causes;
    pub use crate::provider::PROVIDER;
    #[cfg(feature = "tls12")]
    pub use crate::provider::tls12::PROVIDER_WITH_TLS12;
    pub use crate::request_trace::{REQUEST_ID, RequestIds, RequestTrace};
}
