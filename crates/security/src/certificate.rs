//! Parses certificates, without verifying them.

use std::fmt;
use std::sync::Arc;

use chrono::{DateTime, SecondsFormat};
use data_encoding::BASE64;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::sign::CertifiedKey;
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;
use x509_parser::x509::{X509Name, X509Version};

use crate::error::SecurityError;
use crate::provider::PROVIDER;
use crate::roles::Identity;
use crate::token::Digest;
use crate::trust::{NodeKind, Trust};

/// The earliest warning of an expiry.
const MAX_WARNING_MS: u64 = 14 * 86_400_000;

/// Returns the wall clock that TLS uses, in milliseconds since the Unix epoch, truncated to the second.
pub fn now_ms() -> u64 {
    UnixTime::now().as_secs().saturating_mul(1_000)
}

/// Formats milliseconds since the Unix epoch as RFC 3339, to the second.
pub(crate) fn time_text(ms: u64) -> String {
    let time = i64::try_from(ms).ok().and_then(DateTime::from_timestamp_millis).unwrap_or_default();
    time.to_rfc3339_opts(SecondsFormat::Secs, true)
}

/// A certificate's validity period, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The start (`notBefore`).
    pub from_ms: u64,
    /// The expiry (`notAfter`).
    pub until_ms: u64,
}

impl Validity {
    /// Returns whether the certificate is due for renewal: two thirds of its lifetime have passed, or the clock is before its
    /// start.
    pub fn is_due(self, now_ms: u64) -> bool {
        !(self.from_ms..self.from_ms + self.until_ms.saturating_sub(self.from_ms) / 3 * 2).contains(&now_ms)
    }

    /// Returns when to warn of the expiry: with a sixth of the lifetime left, but at most 14 days. Issuers commonly renew with a
    /// third left, so a working renewal causes no warning.
    pub fn warn_ms(self) -> u64 {
        self.until_ms - (self.until_ms.saturating_sub(self.from_ms) / 6).min(MAX_WARNING_MS)
    }

    /// Returns the period in which both are valid.
    pub(crate) fn intersect(self, other: Self) -> Self {
        Self { from_ms: self.from_ms.max(other.from_ms), until_ms: self.until_ms.min(other.until_ms) }
    }

    /// Checks that the certificate is valid at `now_ms`. The error gives the violated rule and the remedy.
    pub(crate) fn check(self, now_ms: u64) -> Result<(), String> {
        let (rule, at_ms, remedy) = match now_ms {
            _ if now_ms < self.from_ms => {
                ("is not valid before", self.from_ms, "set the clock of the machine whose time is wrong")
            }
            _ if now_ms > self.until_ms => {
                ("expired at", self.until_ms, "set the clock if it is wrong, or renew the certificate")
            }
            _ => return Ok(()),
        };
        Err(format!(
            "{rule} {}, and the verifying machine's clock says {}: {remedy}",
            time_text(at_ms),
            time_text(now_ms)
        ))
    }
}

/// What a denial records of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CertificateSummary {
    /// The hash of the public key.
    pub key_sha256: Digest,
    /// The validity period.
    pub validity: Validity,
    /// The common name, or else the longest DNS name. It has at most 128 characters.
    pub subject: String,
    /// The certificate alone, as PEM.
    pub pem: String,
}

impl CertificateSummary {
    /// Summarizes the first certificate of a PEM text, without verifying it. Ignores the rest, such as a private key.
    ///
    /// # Errors
    /// If there is no certificate, or the first one is a CA's.
    pub fn of_pem(pem: &str) -> Result<Self, SecurityError> {
        let all = Certificate::all_of(pem).map_err(|why| SecurityError::new(format!("the text {why}")))?;
        let first = &all[0];
        if first.is_ca {
            return Err(SecurityError::new(format!(
                "{first} belongs to a CA, not to a node: to distrust a CA, remove it from each node's --ca-file"
            )));
        }
        Ok(Self {
            key_sha256: first.key,
            validity: first.validity,
            subject: first.subject.clone(),
            pem: first.pem(),
        })
    }
}

/// A parsed certificate.
#[derive(Clone, Debug)]
pub(crate) struct Certificate {
    pub(crate) der: CertificateDer<'static>,
    pub(crate) subject: String,
    pub(crate) issuer: String,
    pub(crate) validity: Validity,
    /// The hash of its public key.
    pub(crate) key: Digest,
    /// Whether it has the CA flag, or is a root of X.509 version 1, which has no flags.
    pub(crate) is_ca: bool,
    /// Whether its key usage, if it has one, allows the signature of a handshake.
    pub(crate) may_sign: bool,
    /// In lower case.
    pub(crate) dns_names: Vec<String>,
    uri: Option<String>,
}

impl Certificate {
    pub(crate) fn parse(der: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = x509_parser::parse_x509_certificate(der).ok()?;
        let ms = |time: ASN1Time| u64::try_from(time.timestamp()).unwrap_or(0).saturating_mul(1_000);
        let names = parsed.subject_alternative_name().ok()?;
        let mut uri = None;
        let mut dns_names = Vec::new();
        for name in names.iter().flat_map(|names| &names.value.general_names) {
            match name {
                GeneralName::URI(text) if uri.is_none() => uri = Some((*text).to_owned()),
                GeneralName::DNSName(text) => dns_names.push(text.to_ascii_lowercase()),
                _ => {}
            }
        }
        // Some issuers leave the subject empty. The longest name has the node's id.
        let longest_name = dns_names.iter().map(String::as_str).max_by_key(|name| name.len());
        Some(Self {
            der: der.clone().into_owned(),
            subject: printable(common_name(parsed.subject()).or(longest_name)),
            issuer: printable(common_name(parsed.issuer())),
            validity: Validity {
                from_ms: ms(parsed.validity().not_before),
                until_ms: ms(parsed.validity().not_after),
            },
            key: Digest::of(parsed.public_key().raw),
            is_ca: parsed.is_ca()
                || (parsed.version() == X509Version::V1 && parsed.subject() == parsed.issuer()),
            may_sign: parsed.key_usage().ok().flatten().is_none_or(|usage| usage.value.digital_signature()),
            dns_names,
            uri,
        })
    }

    /// Parses all certificates in a PEM text. Fails if there are none.
    pub(crate) fn all_of(pem: &str) -> Result<Vec<Self>, &'static str> {
        let pem = separate_blocks(pem);
        let all = CertificateDer::pem_slice_iter(pem.as_bytes()).map(|der| Self::parse(&der.ok()?));
        match all.collect::<Option<Vec<Self>>>() {
            None => Err("contains a truncated or damaged certificate"),
            Some(all) if !all.is_empty() => Ok(all),
            Some(_) if pem.contains("PRIVATE KEY") => Err("contains a key instead of a certificate"),
            Some(_) => Err("contains no PEM certificate"),
        }
    }

    pub(crate) fn pem(&self) -> String {
        let lines: Vec<String> = self.der.chunks(48).map(|line| BASE64.encode(line)).collect();
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
    }

    /// Returns the node that the certificate identifies within `trust`. The error gives the violated rule and the remedy.
    pub(crate) fn holder(&self, trust: &Trust) -> Result<Identity, String> {
        if trust.is_domain() {
            let (kind, id) = trust.node_named(&self.dns_names).map_err(|why| {
                format!(
                    "{self} {why}: `ruvector-cluster security request` prints the names that a node needs"
                )
            })?;
            return Ok(Identity::of_node(kind, id));
        }
        let Some(uri) = &self.uri else {
            return Err(format!(
                "{self} belongs to another cluster (expected trust id {trust}), or the cluster has moved to another CA: check \
                 the address, and get a current access file"
            ));
        };
        let node = |kind| Some(Identity::of_node(kind, uri.strip_prefix(&trust.uri_prefix(kind))?));
        NodeKind::ALL.into_iter().find_map(node).ok_or_else(|| {
            format!(
                "{self} belongs to another cluster (expected trust id {trust}): check the address, and use files from the same \
                 `security init` on both sides"
            )
        })
    }

    /// Returns the generation, counted from 1, if this is a CA of `trust`.
    pub(crate) fn generation(&self, trust: &Trust) -> Option<u32> {
        self.subject.strip_prefix(&ca_name(trust, ""))?.parse().ok()
    }
}

impl fmt::Display for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the certificate '{}' from '{}'", self.subject, self.issuer)
    }
}

fn common_name<'a>(name: &'a X509Name<'_>) -> Option<&'a str> {
    name.iter_common_name().next()?.as_str().ok()
}

/// Sanitizes a name, which is untrusted input that ends up in logs and errors.
fn printable(name: Option<&str>) -> String {
    name.unwrap_or("without a name").chars().filter(|c| !c.is_control()).take(128).collect()
}

/// Returns the common name of a CA.
pub(crate) fn ca_name(trust: &Trust, generation: impl fmt::Display) -> String {
    format!("ruvector-cluster {trust} CA {generation}")
}

/// Puts the start of each PEM block on a line of its own, or the parser would silently skip that block. In joined files, it may
/// follow a byte order mark, or the end of a file without a final newline.
fn separate_blocks(pem: &str) -> String {
    pem.replace("-----BEGIN ", "\n-----BEGIN ")
}

/// Parses all private keys in a PEM text. Fails if there are none.
pub(crate) fn keys_of(pem: &str) -> Result<Vec<PrivateKeyDer<'static>>, &'static str> {
    match PrivateKeyDer::pem_slice_iter(separate_blocks(pem).as_bytes()).collect::<Result<Vec<_>, _>>() {
        _ if pem.contains("ENCRYPTED") => Err("contains an encrypted key (`openssl pkey` decrypts it)"),
        Err(_) => Err("contains a truncated or damaged key"),
        Ok(all) if !all.is_empty() => Ok(all),
        Ok(_) if pem.contains("CERTIFICATE") => Err("contains a certificate instead of a key"),
        Ok(_) => Err("contains no PEM private key"),
    }
}

/// Pairs a chain with the private key of its leaf, for handshakes.
pub(crate) fn certified(chain: &[Certificate], key_pem: &str) -> Result<Arc<CertifiedKey>, &'static str> {
    let chain = chain.iter().map(|certificate| certificate.der.clone()).collect();
    match CertifiedKey::from_der(chain, keys_of(key_pem)?.swap_remove(0), &PROVIDER) {
        Ok(certified) => Ok(Arc::new(certified)),
        Err(rustls::Error::InconsistentKeys(_)) => Err(
            "is not the private key of the first certificate in the chain (the node's certificate must come before the CA's)",
        ),
        Err(rustls::Error::InvalidCertificate(_)) => {
            Err("cannot be used, because the certificate is not in valid X.509 v3 format")
        }
        Err(_) => Err(
            "is not a valid key of a supported type (RSA with 2048, 3072 or 4096 bits, P-256, P-384 or Ed25519)",
        ),
    }
}
