//! The cluster's certificate authority, and its rotation.
//!
//! A *rotation* replaces the certificate authority (CA) with a new one. Until the rotation finishes, both CAs exist. The new CA
//! signs the nodes' certificates. Each node certificate comes with a *cross-signature*: the new CA's certificate, signed by the
//! old CA. So a node accepts the new certificates whether it trusts the old CA or the new CA.
//!
//! Invariant: this module chooses a certificate's name, role, validity and key usages. The node that requests the certificate
//! can't choose any of them.
//!
//! The machine that creates a CA may have a wrong clock, and the CA must work anyway. So a CA is valid from 1970, and a new CA
//! never expires before the old CA. A cross-signature is valid until the year 9999.

use std::fmt;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SubjectPublicKeyInfo,
};
use serde::{Deserialize, Serialize};

use crate::certificate::{Certificate, Validity, ca_name};
use crate::error::SecurityError;
use crate::seal::GossipKey;
use crate::token::{Digest, random};
use crate::trust::{NodeKind, Trust};

const DAY: Duration = Duration::from_secs(86_400);
const NODE_DAYS: u32 = 90;
const CA_DAYS: u32 = 3_650;
/// The expiry of a cross-signature: 9999-12-31, which means "no expiration" (RFC 5280, section 4.1.2.5). `rotate --finish`
/// removes it.
const NO_END_MS: u64 = 253_402_300_799_000;

/// The progress of CA rotation. A later stage compares as greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Stage {
    /// The generation of the signing CA, counted from 1.
    pub generation: u32,
    /// Whether the previous CA is no longer trusted.
    pub finished: bool,
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.finished {
            true => write!(f, "{}", self.generation),
            false => write!(f, "{}+{}", self.generation.saturating_sub(1), self.generation),
        }
    }
}

/// A node's key pair (P-256), as PEM.
#[derive(Clone, Serialize, Deserialize)]
pub struct NodeKey {
    pub(crate) private_pem: String,
    public_pem: String,
}

impl NodeKey {
    /// Generates a key pair.
    ///
    /// # Errors
    /// If the system's random source fails.
    pub fn generate() -> Result<Self, SecurityError> {
        let key = generate_key()?;
        Ok(Self { private_pem: key.serialize_pem(), public_pem: key.public_key_pem() })
    }

    /// Returns the hash under which a public key is recorded, or `None` if the text is not a public key.
    pub fn sha256_of(public_pem: &str) -> Option<Digest> {
        Some(Digest::of(&SubjectPublicKeyInfo::from_pem(public_pem).ok()?.subject_public_key_info()))
    }

    /// Returns the public key as PEM.
    pub fn public_pem(&self) -> &str {
        &self.public_pem
    }
}

/// Everything that the CA issues to a node. The gossip keys are secret.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Issued {
    /// The cluster's trust id.
    pub trust: Trust,
    /// The rotation stage of the signing CA.
    pub stage: Stage,
    /// The node's certificate, and during a rotation the cross-signature.
    pub certificate_pem: String,
    /// The hash of the node's public key.
    pub key_sha256: Digest,
    /// The hash of the signer's public key.
    pub ca_sha256: Digest,
    /// The CAs to trust.
    pub ca_pem: String,
    /// The gossip keys. The first one encrypts, and any of them decrypts.
    pub(crate) gossip_keys: Vec<GossipKey>,
}

/// One CA.
pub(crate) struct Signer {
    pub(crate) certificate: Certificate,
    pub(crate) key: KeyPair,
}

impl Signer {
    fn new(trust: &Trust, generation: u32, key: KeyPair, until_ms: u64) -> Result<Self, SecurityError> {
        Ok(Self { certificate: parsed(ca_params(trust, generation, until_ms)?.self_signed(&key))?, key })
    }

    fn sign(
        &self,
        params: &CertificateParams,
        key: &impl PublicKeyData,
    ) -> Result<Certificate, SecurityError> {
        let issuer = Issuer::from_ca_cert_der(&self.certificate.der, &self.key);
        parsed(issuer.and_then(|issuer| params.signed_by(key, &issuer)))
    }
}

/// The CA with its key.
pub struct Authority {
    pub(crate) trust: Trust,
    pub(crate) generation: u32,
    pub(crate) current: Signer,
    /// During a rotation: the previous CA, and its cross-signature of the current CA.
    pub(crate) previous: Option<(Signer, Certificate)>,
    /// The validity of the current CA as it is stored, before any [repair](Self::repaired).
    pub(crate) validity: Validity,
}

impl Authority {
    /// Generates a new trust id and its first CA.
    ///
    /// # Errors
    /// If the system's random source fails.
    pub fn generate(now_ms: u64) -> Result<Self, SecurityError> {
        let trust = Trust::generate()?;
        let current = Signer::new(&trust, 1, generate_key()?, ca_end_ms(now_ms))?;
        Ok(Self { validity: current.certificate.validity, current, trust, generation: 1, previous: None })
    }

    /// Generates the next CA, cross-signed by this one.
    pub(crate) fn rotated(self, now_ms: u64) -> Result<Self, SecurityError> {
        let (trust, generation) = (self.trust, self.generation.saturating_add(1));
        let until_ms = ca_end_ms(now_ms).max(self.validity.until_ms);
        let current = Signer::new(&trust, generation, generate_key()?, until_ms)?;
        let cross = self.current.sign(&ca_params(&trust, generation, NO_END_MS)?, &current.key)?;
        let validity = current.certificate.validity;
        Ok(Self { trust, generation, current, previous: Some((self.current, cross)), validity })
    }

    /// Re-signs a CA that is not valid yet, and a cross-signature that is not currently valid, with the same keys. Version 0.1.0
    /// dated both by the clock of the machine that created them. The CA's expiry is unchanged.
    pub(crate) fn repaired(mut self, now_ms: u64) -> Result<Self, SecurityError> {
        if now_ms < self.validity.from_ms {
            self.current =
                Signer::new(&self.trust, self.generation, self.current.key, self.validity.until_ms)?;
        }
        if let Some((old, cross)) = &mut self.previous
            && cross.validity.check(now_ms).is_err()
        {
            *cross = old.sign(&ca_params(&self.trust, self.generation, NO_END_MS)?, &self.current.key)?;
        }
        Ok(self)
    }

    /// Returns the cluster's trust id.
    pub fn trust(&self) -> &Trust {
        &self.trust
    }

    /// Returns the rotation stage.
    pub fn stage(&self) -> Stage {
        Stage { generation: self.generation, finished: self.previous.is_none() }
    }

    /// Returns the hash of the signing CA's public key.
    pub fn sha256(&self) -> Digest {
        self.current.certificate.key
    }

    /// Returns the validity of the signing CA's stored certificate.
    pub fn validity(&self) -> Validity {
        self.validity
    }

    /// Returns when the signing CA was created, in milliseconds since the Unix epoch by the creating machine's clock.
    pub fn made_ms(&self) -> u64 {
        self.validity.until_ms.saturating_sub(ca_end_ms(0))
    }

    /// Returns the signing CA's certificate, for access files.
    pub fn ca_pem(&self) -> String {
        self.current.certificate.pem()
    }

    /// Returns the CAs, newest first.
    pub(crate) fn signers(&self) -> impl Iterator<Item = &Signer> {
        [&self.current].into_iter().chain(self.previous.iter().map(|(signer, _)| signer))
    }

    pub(crate) fn cross_pem(&self) -> String {
        self.previous.iter().map(|(_, cross)| cross.pem()).collect()
    }

    /// Signs a node's public key.
    ///
    /// # Errors
    /// If `public_pem` is not a public key.
    pub fn issue(
        &self,
        kind: NodeKind,
        name: &str,
        public_pem: &str,
        now_ms: u64,
    ) -> Result<Issued, SecurityError> {
        let key = SubjectPublicKeyInfo::from_pem(public_pem)
            .map_err(|_| SecurityError::new("is not a PEM public key"))?;
        let mut params = params(format!("{kind} node {name}"))?;
        // Backdate by a day to tolerate clock skew.
        params.not_before = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_millis(now_ms) - DAY;
        params.not_after = params.not_before + DAY * NODE_DAYS;
        let uri = format!("{}{name}", self.trust.uri_prefix(kind));
        params.subject_alt_names = vec![
            SanType::DnsName(self.trust.server_name(kind).try_into().map_err(SecurityError::new)?),
            SanType::URI(uri.try_into().map_err(SecurityError::new)?),
        ];
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let certificate = self.current.sign(&params, &key)?;
        Ok(Issued {
            trust: self.trust.clone(),
            stage: self.stage(),
            certificate_pem: certificate.pem() + &self.cross_pem(),
            key_sha256: certificate.key,
            ca_sha256: self.sha256(),
            ca_pem: self.signers().map(|signer| signer.certificate.pem()).collect(),
            gossip_keys: self
                .signers()
                .map(|signer| GossipKey::derive(signer.key.serialized_der()))
                .collect(),
        })
    }
}

/// Generates a P-256 key. rcgen's default is P-384, whose handshakes cost twice as much. Version 0.1.0 generated P-384 keys,
/// which are still accepted.
fn generate_key() -> Result<KeyPair, SecurityError> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(SecurityError::new)
}

fn ca_end_ms(now_ms: u64) -> u64 {
    now_ms + (DAY * CA_DAYS).as_secs() * 1_000
}

/// Returns the parameters that all certificates share. The caller sets the dates.
fn params(name: String) -> Result<CertificateParams, SecurityError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(random::<16>()?.to_vec().into());
    // Python's `ssl` requires it from 3.13 on.
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

pub(crate) fn ca_params(
    trust: &Trust,
    generation: u32,
    until_ms: u64,
) -> Result<CertificateParams, SecurityError> {
    let mut params = params(ca_name(trust, generation))?;
    params.not_before = rcgen::date_time_ymd(1970, 1, 1);
    params.not_after = params.not_before + Duration::from_millis(until_ms.min(NO_END_MS));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    Ok(params)
}

fn parsed(signed: Result<rcgen::Certificate, rcgen::Error>) -> Result<Certificate, SecurityError> {
    let signed =
        signed.map_err(|error| SecurityError::new(format!("cannot sign the certificate: {error}")))?;
    Certificate::parse(signed.der()).ok_or_else(|| SecurityError::new("cannot parse the signed certificate"))
}
