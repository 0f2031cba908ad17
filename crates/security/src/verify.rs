//! Verifies certificates with webpki, and turns its errors into messages for operators.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};
use webpki::{EndEntityCert, KeyUsage};

use crate::certificate::{Certificate, Validity};
use crate::error::SecurityError;
use crate::provider::PROVIDER;
use crate::roles::Identity;
use crate::token::Digest;
use crate::trust::{NodeKind, Trust};

/// The end of a connection at which a certificate is presented.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Usage {
    Server,
    Client,
}

/// The CAs that lead from a certificate to a trusted root.
pub(crate) struct Issuers {
    /// When all intermediates are valid. A root's dates don't count in a verification (RFC 5280, section 6.1.1).
    pub(crate) validity: Validity,
    /// The validity of the CA that expires first, including the root. Other TLS libraries refuse an expired root.
    pub(crate) first_to_expire: Validity,
    /// The hash of the root's public key.
    pub(crate) root: Digest,
}

/// The CAs that a process trusts.
#[derive(Debug)]
pub(crate) struct Roots {
    pub(crate) trust: Trust,
    /// In the same order as the anchors in `store`.
    pub(crate) certificates: Vec<Certificate>,
    store: RootCertStore,
}

impl Roots {
    pub(crate) fn new(trust: &Trust, ca_pem: &str) -> Result<Self, SecurityError> {
        Self::parse(trust, ca_pem).map_err(|why| SecurityError::new(format!("`ca_pem` {why}")))
    }

    /// As [`Roots::new`]. The error completes a sentence about the text.
    pub(crate) fn parse(trust: &Trust, ca_pem: &str) -> Result<Self, String> {
        let certificates = Certificate::all_of(ca_pem)?;
        let mut store = RootCertStore::empty();
        for ca in &certificates {
            // webpki lets any anchor sign, so a node's certificate would become a CA.
            if !ca.is_ca {
                return Err(format!("contains {ca}, which is not a CA: keep only the roots in it"));
            }
            store
                .add(ca.der.clone())
                .map_err(|error| format!("contains {ca}, which is unusable ({error})"))?;
        }
        Ok(Self { trust: trust.clone(), certificates, store })
    }

    /// Verifies a chain. Returns the node that it identifies, and the period in which the result holds.
    pub(crate) fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        usage: Usage,
        now_ms: u64,
    ) -> Result<(Identity, Validity), String> {
        let leaf = chain.first().and_then(Certificate::parse).ok_or("the certificate cannot be parsed")?;
        let holder = leaf.holder(&self.trust)?;
        leaf.validity.check(now_ms).map_err(|why| format!("{leaf} {why}"))?;
        let issuers = self.issuers_of(&leaf, &chain[1..], usage, now_ms)?;
        Ok((holder, leaf.validity.intersect(issuers.validity)))
    }

    /// Builds and verifies the path from `leaf` to a root: signatures, dates, usages and constraints.
    pub(crate) fn issuers_of(
        &self,
        leaf: &Certificate,
        intermediates: &[CertificateDer<'_>],
        usage: Usage,
        now_ms: u64,
    ) -> Result<Issuers, String> {
        let explain = |error: webpki::Error| format!("{leaf} {}", self.explain(&error, usage));
        let now = UnixTime::since_unix_epoch(Duration::from_millis(now_ms));
        let algorithms = PROVIDER.signature_verification_algorithms.all;
        let key_usage = match usage {
            Usage::Server => KeyUsage::server_auth(),
            Usage::Client => KeyUsage::client_auth(),
        };
        let parsed = EndEntityCert::try_from(&leaf.der).map_err(explain)?;
        let path = parsed
            .verify_for_usage(algorithms, &self.store.roots, intermediates, now, key_usage, None, None)
            .map_err(explain)?;
        // A root that was issued again with the same key has several certificates.
        let roots = self.certificates.iter().zip(&self.store.roots);
        let matching = roots.filter(|(_, anchor)| *anchor == path.anchor()).map(|(root, _)| root);
        let root = matching.max_by_key(|root| root.validity.until_ms).expect("the path ends at an anchor");
        let mut issuers = Issuers {
            validity: Validity { from_ms: 0, until_ms: u64::MAX },
            first_to_expire: root.validity,
            root: root.key,
        };
        for intermediate in path.intermediate_certificates() {
            let ca = Certificate::parse(&intermediate.der())
                .ok_or("an intermediate certificate cannot be parsed")?;
            issuers.validity = issuers.validity.intersect(ca.validity);
            if ca.validity.until_ms < issuers.first_to_expire.until_ms {
                issuers.first_to_expire = ca.validity;
            }
        }
        Ok(issuers)
    }

    /// Completes a sentence about the certificate that failed, with the violated rule and the remedy.
    fn explain(&self, error: &webpki::Error, usage: Usage) -> String {
        use webpki::Error::{
            CertExpired, CertNotValidYet, InvalidSignatureForPublicKey, MaximumPathDepthExceeded,
            NameConstraintViolation, RequiredEkuNotFoundContext, UnknownIssuer,
            UnsupportedSignatureAlgorithmContext, UnsupportedSignatureAlgorithmForPublicKeyContext,
        };
        // The text is repeated for each refused caller in a node's report, whose size is limited.
        let names = match &self.certificates[..] {
            [only] => format!("'{}'", only.subject),
            [first, second] => format!("'{}' and '{}'", first.subject, second.subject),
            all => format!("any of the {} trusted roots", all.len()),
        };
        match error {
            UnknownIssuer if !self.trust.is_domain() => format!(
                "is not signed by {names}: the side with the older CA has missed a rotation; give that side the current \
                 security directory, or run `ruvector-cluster security refresh` on that side's access file"
            ),
            _ if !self.trust.is_domain() => format!(
                "failed verification against {names} ({error}): the two sides may have different CAs with the same name; give all \
                 control nodes the same security directory, then update the access files from that directory with \
                 `ruvector-cluster security refresh`"
            ),
            // Two CAs may have the same name.
            UnknownIssuer | InvalidSignatureForPublicKey => format!(
                "is not signed by {names}: append its intermediates to --cert-file, and add its root to each --ca-file; to \
                 update an access file, run `ruvector-cluster security refresh FILE` with a current one"
            ),
            UnsupportedSignatureAlgorithmContext(_) | UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
                "or one of its intermediates has an unsupported signature, such as one with SHA-1, or ECDSA with SHA-512: have it \
                 signed with SHA-256 or SHA-384"
                    .to_owned()
            }
            MaximumPathDepthExceeded => "has more than 6 intermediates: have a CA nearer to the root issue it".to_owned(),
            RequiredEkuNotFoundContext(_) => {
                let missing = match usage {
                    Usage::Server => "serverAuth",
                    Usage::Client => "clientAuth",
                };
                format!("or one of its intermediates lacks the extended key usage {missing}: have it issued with that usage")
            }
            NameConstraintViolation => "violates a name constraint of its CA: ask only for DNS names that the CA permits, and use \
                                        a CA without constraints on directory names, which are not supported"
                .to_owned(),
            // The callers have checked the dates of the certificate itself.
            CertExpired { .. } | CertNotValidYet { .. } => {
                "has an intermediate that has expired or is not valid yet: renew the chain, or set the clock if it is wrong".to_owned()
            }
            _ => format!("failed verification against {names} ({error}): ask its issuer for another certificate"),
        }
    }
}

/// Generates the methods with which both verifiers check that the peer holds its certificate's private key.
macro_rules! verify_signatures {
    () => {
        verify_signatures!(verify_tls12_signature);
        verify_signatures!(verify_tls13_signature);

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            PROVIDER.signature_verification_algorithms.supported_schemes()
        }
    };
    ($name:ident) => {
        fn $name(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            $name(message, certificate, signature, &PROVIDER.signature_verification_algorithms)
        }
    };
}

/// Accepts the servers of one kind. Its errors are [`Error::General`].
#[derive(Debug)]
pub(crate) struct ServerOfKind(pub(crate) Arc<Roots>, pub(crate) NodeKind);

impl ServerCertVerifier for ServerOfKind {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain = [std::slice::from_ref(leaf), intermediates].concat();
        let (holder, _) = self
            .0
            .verify(&chain, Usage::Server, now.as_secs().saturating_mul(1_000))
            .map_err(Error::General)?;
        match (holder, self.1) {
            (Identity::Control(_), NodeKind::Control) | (Identity::Node(_), NodeKind::Data) => {
                Ok(ServerCertVerified::assertion())
            }
            (holder, kind) => Err(Error::General(format!(
                "the certificate belongs to {holder}, but a {kind} node was expected: check the address"
            ))),
        }
    }

    verify_signatures!();
}

/// Checks only that a client holds its certificate's private key. [`Roots::verify`] verifies the chain afterwards, and again when
/// the CAs change. So a denial can give its reason, and a node with an expired certificate can still prove possession of its key.
#[derive(Debug)]
pub(crate) struct KeyHolder;

impl ClientCertVerifier for KeyHolder {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _leaf: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    verify_signatures!();
}
