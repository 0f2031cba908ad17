//! Bearer tokens, and the SHA-256 hashes that identify tokens and public keys.

use std::fmt;

use data_encoding::HEXLOWER_PERMISSIVE as HEX;
use http::HeaderValue;
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

use crate::error::SecurityError;
use crate::roles::Role;

/// Lets secret scanners recognize a leaked token.
pub(crate) const PREFIX: &str = "rvc_";

/// Returns bytes from the system's random source.
pub(crate) fn random<const N: usize>() -> Result<[u8; N], SecurityError> {
    let mut bytes = [0; N];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| SecurityError::new("the system's random source failed"))?;
    Ok(bytes)
}

/// A secret of 256 random bits.
#[derive(Clone)]
pub struct Token(String);

impl Token {
    /// Generates a token.
    ///
    /// # Errors
    /// If the system's random source fails.
    pub fn generate() -> Result<Self, SecurityError> {
        Ok(Self(format!("{PREFIX}{}", HEX.encode(&random::<32>()?))))
    }

    /// Parses a token, ignoring surrounding white space. Returns `None` unless the rest is visible ASCII.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        (!text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic())).then(|| Self(text.to_owned()))
    }

    /// Returns the secret.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Returns the SHA-256 of the token's text.
    pub fn digest(&self) -> Digest {
        Digest::of(self.0.as_bytes())
    }

    /// Returns the value for an `Authorization` header.
    pub fn header(&self) -> HeaderValue {
        let mut value =
            HeaderValue::try_from(format!("Bearer {}", self.0)).expect("a token is visible ASCII");
        value.set_sensitive(true);
        value
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

/// A SHA-256 hash, encoded as 64 hexadecimal digits in JSON. Comparison takes constant time.
#[derive(Clone, Copy, Debug, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(extend("pattern" = "^[0-9a-fA-F]{64}$")))]
#[serde(into = "String", try_from = "String")]
pub struct Digest([u8; 32]);

impl Digest {
    /// Hashes `bytes`.
    pub fn of(bytes: &[u8]) -> Self {
        let mut hash = [0; 32];
        hash.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref());
        Self(hash)
    }

    /// Returns the hash as words, which compare faster than bytes. Each request is compared against all tokens.
    fn words(&self) -> [u64; 4] {
        std::array::from_fn(|at| u64::from_ne_bytes(self.0.as_chunks().0[at]))
    }
}

impl PartialEq for Digest {
    fn eq(&self, other: &Self) -> bool {
        self.words().ct_eq(&other.words()).into()
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        HEX.encode(&digest.0)
    }
}

impl TryFrom<String> for Digest {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let bytes = HEX.decode(text.as_bytes()).ok().and_then(|bytes| bytes.try_into().ok());
        bytes.map(Self).ok_or("a SHA-256 hash must have 64 hexadecimal digits")
    }
}

/// The cluster's record of a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TokenRecord {
    /// The token's name, as shown in events and logs.
    pub name: String,
    /// The role that the token grants.
    pub role: Role,
    /// The hash of the secret.
    pub sha256: Digest,
    /// When the token expires, in milliseconds since the Unix epoch.
    pub expires_ms: Option<u64>,
}
