//! Verifies certificates with webpki, and turns its errors into messages for operators.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};

use crate::certificate::{Certificate, Validity};
use crate::error::SecurityError;
use crate::provider::PROVIDER;
use crate::roles::Identity;
use crate::trust::{NodeKind, Trust};

/// The CAs that a process trusts.
#[derive(Debug)]
pub(crate) struct Roots {
    pub(crate) trust: Trust,
    store: RootCertStore,
    names: String,
}

impl Roots {
    pub(crate) fn new(trust: &Trust, ca_pem: &str) -> Result<Self, SecurityError> {
        let all = Certificate::all_of(ca_pem).map_err(|why| SecurityError::new(format!("`ca_pem` {why}")))?;
        let mut store = RootCertStore::empty();
        all.iter().try_for_each(|ca| store.add(ca.der.clone())).map_err(SecurityError::new)?;
        let names: Vec<String> = all.iter().map(|ca| format!("'{}'", ca.subject)).collect();
        Ok(Self { trust: trust.clone(), store, names: names.join(" and ") })
    }

    /// Verifies a chain and returns the node that it identifies. Every node is also a server, so both sides check the server key
    /// usage.
    pub(crate) fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        now_ms: u64,
    ) -> Result<(Identity, Validity), String> {
        let leaf = chain.first().and_then(Certificate::parse).ok_or("the certificate cannot be parsed")?;
        let Some(holder) = leaf.holder(&self.trust) else {
            return Err(format!(
                "{leaf} belongs to another cluster (expected trust id {}): check the address, and use files from the same \
                 `security init` on both sides",
                self.trust
            ));
        };
        leaf.validity.check(now_ms).map_err(|why| format!("{leaf} {why}"))?;
        let now = UnixTime::since_unix_epoch(Duration::from_millis(now_ms));
        let algorithms = PROVIDER.signature_verification_algorithms.all;
        let verified = ParsedCertificate::try_from(&leaf.der).and_then(|parsed| {
            verify_server_cert_signed_by_trust_anchor(&parsed, &self.store, &chain[1..], now, algorithms)
        });
        match verified {
            Ok(()) => Ok((holder, leaf.validity)),
            Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => Err(format!(
                "{leaf} is not signed by {}: the side with the older CA has missed a rotation; give that side the current \
                 security directory, or run `ruvector-cluster security refresh` on that side's access file",
                self.names
            )),
            Err(error) => Err(format!(
                "{leaf} failed verification against {} ({error}): the two sides may have different CAs with the same name; give all \
                 control nodes the same security directory, then update the access files from that directory with \
                 `ruvector-cluster security refresh`",
                self.names
            )),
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
        let (holder, _) =
            self.0.verify(&chain, now.as_secs().saturating_mul(1_000)).map_err(Error::General)?;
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
