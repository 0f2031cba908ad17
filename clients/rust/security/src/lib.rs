//! Certificates, tokens, roles and TLS for the nodes and clients of a cluster (docs/security.md).
//!
//! | question | answered by |
//! |---|---|
//! | what is on disk | [`Access`], [`SecurityDir`], [`OwnCertificate`] |
//! | who signs | [`Authority`] |
//! | what this process shows and trusts now | [`Credentials`] |
//! | how a connection begins | [`accept`], [`Https`] |
//! | who sends a request, and whether it may | [`Peer::proof`], then [`Roster::judge`], which is pure |
//!
//! Invariants: no `Debug`, `Display` or error shows a secret. No token is sent without TLS. The crate sets no default provider for
//! rustls and switches on no TLS feature of reqwest, since both would affect the program that embeds it.

mod accept;
mod access;
mod audit;
mod authority;
mod certificate;
mod connect;
mod credentials;
mod directory;
mod error;
pub mod files;
mod https;
mod own_certificate;
mod roles;
mod roster;
mod seal;
#[cfg(test)]
mod tests;
mod token;
mod trust;
mod unfinished;
mod verify;

pub use accept::{Peer, Stream, accept, begins_tls};
pub use access::{Access, TOKEN_VARIABLE};
pub use audit::{Audit, Refused};
pub use authority::{Authority, Issued, NodeKey, Stage};
pub use certificate::{Validity, now_ms, time_text};
pub use credentials::Credentials;
pub use directory::SecurityDir;
pub use error::SecurityError;
pub use https::{Https, SendError, send};
pub use own_certificate::OwnCertificate;
pub use roles::{Identity, Need, Role};
pub use roster::{Denied, Proof, Roster};
pub use token::{Digest, Token, TokenRecord};
pub use trust::{NodeKind, Trust};

/// How often files with certificates, keys and tokens are read again.
pub const REREAD_EVERY: std::time::Duration = std::time::Duration::from_secs(1);
