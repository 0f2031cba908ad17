//! Encrypts the UDP datagrams with which nodes discover each other (gossip). An encrypted datagram is a random 24-byte nonce,
//! followed by the XChaCha20-Poly1305 ciphertext.
//!
//! Caveat: a recorded datagram can be replayed. A replay can make a down node appear alive in gossip. The leader then delays
//! rebuilding that node's copies on other nodes. A replay has no other effect.

use std::fmt;

use chacha20poly1305::aead::Aead;
use chacha20poly1305::{KeyInit, XChaCha20Poly1305};
use ring::hkdf::{HKDF_SHA256, Salt};
use serde::{Deserialize, Serialize};

use crate::error::SecurityError;
use crate::token::random;

const NONCE_BYTES: usize = 24;

/// The key with which all nodes of a cluster encrypt their gossip.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GossipKey([u8; 32]);

impl GossipKey {
    /// Generates a key, for a cluster that has no CA key to derive one from.
    ///
    /// # Errors
    /// If the system's random source fails.
    pub fn generate() -> Result<Self, SecurityError> {
        random().map(Self)
    }

    /// Derives the key from a CA's private key with HKDF (RFC 5869).
    pub(crate) fn derive(ca_key: &[u8]) -> Self {
        let (mut key, secret) = ([0; 32], Salt::new(HKDF_SHA256, b"ruvector-cluster").extract(ca_key));
        let derived = secret.expand(&[b"gossip"], HKDF_SHA256).and_then(|derived| derived.fill(&mut key));
        derived.expect("the key is as long as the hash");
        Self(key)
    }

    pub(crate) fn seal(&self, datagram: &[u8]) -> Option<Vec<u8>> {
        let nonce = random::<NONCE_BYTES>().ok()?;
        let sealed = XChaCha20Poly1305::new(&self.0.into()).encrypt(&nonce.into(), datagram).ok()?;
        Some([&nonce[..], &sealed].concat())
    }

    pub(crate) fn open(&self, datagram: &[u8]) -> Option<Vec<u8>> {
        let (nonce, sealed) = datagram.split_first_chunk::<NONCE_BYTES>()?;
        XChaCha20Poly1305::new(&self.0.into()).decrypt(nonce.into(), sealed).ok()
    }
}

impl fmt::Debug for GossipKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GossipKey(..)")
    }
}
