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
use x509_parser::x509::X509Name;

use crate::provider::PROVIDER;
use crate::roles::Identity;
use crate::token::Digest;
use crate::trust::{NodeKind, Trust};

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

/// A parsed certificate.
#[derive(Clone)]
pub(crate) struct Certificate {
    pub(crate) der: CertificateDer<'static>,
    pub(crate) subject: String,
    pub(crate) issuer: String,
    pub(crate) validity: Validity,
    /// The hash of its public key.
    pub(crate) key: Digest,
    uri: Option<String>,
}

impl Certificate {
    pub(crate) fn parse(der: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = x509_parser::parse_x509_certificate(der).ok()?;
        let common_name = |name: &X509Name<'_>| {
            let text = name.iter_common_name().next().and_then(|name| name.as_str().ok());
            // Sanitize the name: it is untrusted input that ends up in logs and errors.
            text.unwrap_or("without a name").chars().filter(|c| !c.is_control()).take(128).collect()
        };
        let ms = |time: ASN1Time| u64::try_from(time.timestamp()).unwrap_or(0).saturating_mul(1_000);
        let names = parsed.subject_alternative_name().ok()?;
        let uri = names.iter().flat_map(|names| &names.value.general_names).find_map(|name| match name {
            GeneralName::URI(uri) => Some((*uri).to_owned()),
            _ => None,
        });
        Some(Self {
            der: der.clone().into_owned(),
            subject: common_name(parsed.subject()),
            issuer: common_name(parsed.issuer()),
            validity: Validity {
                from_ms: ms(parsed.validity().not_before),
                until_ms: ms(parsed.validity().not_after),
            },
            key: Digest::of(parsed.public_key().raw),
            uri,
        })
    }

    /// Parses all certificates in a PEM text. Fails if there are none.
    pub(crate) fn all_of(pem: &str) -> Result<Vec<Self>, &'static str> {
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

    /// Returns the node that the certificate identifies within `trust`.
    pub(crate) fn holder(&self, trust: &Trust) -> Option<Identity> {
        let name = |kind| Some(self.uri.as_ref()?.strip_prefix(&trust.uri_prefix(kind))?.to_owned());
        name(NodeKind::Control).map(Identity::Control).or_else(|| name(NodeKind::Data).map(Identity::Node))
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

/// Returns the common name of a CA.
pub(crate) fn ca_name(trust: &Trust, generation: impl fmt::Display) -> String {
    format!("ruvector-cluster {trust} CA {generation}")
}

/// Parses all private keys in a PEM text. Fails if there are none.
pub(crate) fn keys_of(pem: &str) -> Result<Vec<PrivateKeyDer<'static>>, &'static str> {
    match PrivateKeyDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>() {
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
        Err(_) => Err("is not a valid key of a supported type (RSA, P-256, P-384 or Ed25519)"),
    }
}
