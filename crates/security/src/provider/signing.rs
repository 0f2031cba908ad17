//! Signs TLS handshakes with a private key. The key either belongs to one of the cluster's own certificates, or is supplied by
//! the operator with `--tls-key`.

use std::fmt;
use std::sync::Arc;

use ring::rand::SystemRandom;
use ring::signature::{self, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, RsaKeyPair};
use rustls::pki_types::{AlgorithmIdentifier, PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

static CURVES: [(SignatureScheme, AlgorithmIdentifier, &signature::EcdsaSigningAlgorithm); 2] = [
    (SignatureScheme::ECDSA_NISTP256_SHA256, alg_id::ECDSA_P256, &signature::ECDSA_P256_SHA256_ASN1_SIGNING),
    (SignatureScheme::ECDSA_NISTP384_SHA384, alg_id::ECDSA_P384, &signature::ECDSA_P384_SHA384_ASN1_SIGNING),
];

/// TLS 1.3 allows RSA only with PSS.
const RSA_SCHEMES: [SignatureScheme; 3] =
    [SignatureScheme::RSA_PSS_SHA512, SignatureScheme::RSA_PSS_SHA384, SignatureScheme::RSA_PSS_SHA256];

enum Pair {
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
    Rsa(RsaKeyPair),
}

/// A key, and the scheme with which it signs.
#[derive(Clone)]
pub(super) struct Key {
    pair: Arc<Pair>,
    id: AlgorithmIdentifier,
    scheme: SignatureScheme,
}

impl Key {
    /// Returns `None` for a damaged key, or one of another algorithm.
    pub(super) fn parse(der: &PrivateKeyDer<'_>) -> Option<Self> {
        let bytes = der.secret_der();
        let new = |pair, id, scheme| Self { pair: Arc::new(pair), id, scheme };
        let rsa = |pair| new(Pair::Rsa(pair), alg_id::RSA_ENCRYPTION, RSA_SCHEMES[0]);
        let ecdsa = |pkcs8: &dyn Fn(AlgorithmIdentifier) -> Option<Vec<u8>>| {
            CURVES.iter().find_map(|&(scheme, id, curve)| {
                let pair = EcdsaKeyPair::from_pkcs8(curve, &pkcs8(id)?, &SystemRandom::new()).ok()?;
                Some(new(Pair::Ecdsa(pair), id, scheme))
            })
        };
        let ed25519 = || {
            let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(bytes).ok()?;
            Some(new(Pair::Ed25519(pair), alg_id::ED25519, SignatureScheme::ED25519))
        };
        match der {
            PrivateKeyDer::Pkcs1(_) => RsaKeyPair::from_der(bytes).ok().map(rsa),
            PrivateKeyDer::Sec1(_) => ecdsa(&|curve| wrap_in_pkcs8(curve, bytes)),
            _ => ecdsa(&|_| Some(bytes.to_vec()))
                .or_else(ed25519)
                .or_else(|| RsaKeyPair::from_pkcs8(bytes).ok().map(rsa)),
        }
    }
}

/// Wraps a SEC 1 key in PKCS #8 (RFC 5208, section 5): version 0, the algorithm, the key. `openssl ecparam -genkey` writes SEC 1,
/// but ring reads only PKCS #8.
fn wrap_in_pkcs8(curve: AlgorithmIdentifier, sec1: &[u8]) -> Option<Vec<u8>> {
    const INTEGER: u8 = 0x02;
    const OCTET_STRING: u8 = 0x04;
    const SEQUENCE: u8 = 0x30;
    // A P-384 key has 167 bytes, so one byte holds any length.
    let der = |tag: u8, content: &[u8]| {
        let length = u8::try_from(content.len()).ok()?;
        let head: &[u8] = if length < 0x80 { &[tag, length] } else { &[tag, 0x81, length] };
        Some([head, content].concat())
    };
    der(SEQUENCE, &[der(INTEGER, &[0])?, der(SEQUENCE, curve.as_ref())?, der(OCTET_STRING, sec1)?].concat())
}

impl SigningKey for Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let possible: &[SignatureScheme] = match *self.pair {
            Pair::Rsa(_) => &RSA_SCHEMES,
            Pair::Ecdsa(_) | Pair::Ed25519(_) => &[self.scheme],
        };
        let scheme = *possible.iter().find(|scheme| offered.contains(scheme))?;
        Some(Box::new(Self { scheme, ..self.clone() }))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let public: &[u8] = match &*self.pair {
            Pair::Ecdsa(pair) => pair.public_key().as_ref(),
            Pair::Ed25519(pair) => pair.public_key().as_ref(),
            Pair::Rsa(pair) => pair.public_key().as_ref(),
        };
        Some(public_key_to_spki(&self.id, public))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        match *self.pair {
            Pair::Ecdsa(_) => SignatureAlgorithm::ECDSA,
            Pair::Ed25519(_) => SignatureAlgorithm::ED25519,
            Pair::Rsa(_) => SignatureAlgorithm::RSA,
        }
    }
}

impl Signer for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let random = SystemRandom::new();
        let signed = match &*self.pair {
            Pair::Ecdsa(pair) => pair.sign(&random, message).map(|signature| signature.as_ref().to_vec()),
            Pair::Ed25519(pair) => Ok(pair.sign(message).as_ref().to_vec()),
            Pair::Rsa(pair) => {
                let padding = match self.scheme {
                    SignatureScheme::RSA_PSS_SHA256 => &signature::RSA_PSS_SHA256,
                    SignatureScheme::RSA_PSS_SHA384 => &signature::RSA_PSS_SHA384,
                    _ => &signature::RSA_PSS_SHA512,
                };
                let mut signature = vec![0; pair.public().modulus_len()];
                pair.sign(padding, &random, message, &mut signature).map(|()| signature)
            }
        };
        signed.map_err(|_| Error::General("signing failed".to_owned()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key").field("scheme", &self.scheme).finish_non_exhaustive()
    }
}
