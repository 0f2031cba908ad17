//! Adds the cipher suites of TLS 1.2 with ECDHE and AES-GCM (RFC 5289). Some S3 endpoints, such as those of PrivateLink, have no
//! TLS 1.3. The cluster's own connections never use this provider.

use std::sync::{Arc, LazyLock};

use ring::aead;
use rustls::crypto::cipher::{
    AeadKey, InboundOpaqueMessage, InboundPlainMessage, Iv, KeyBlockShape, MessageDecrypter,
    MessageEncrypter, Nonce, OutboundOpaqueMessage, OutboundPlainMessage, PrefixedPayload,
    Tls12AeadAlgorithm, UnsupportedOperationError, make_tls12_aad,
};
use rustls::crypto::tls12::PrfUsingHmac;
use rustls::crypto::{CipherSuiteCommon, CryptoProvider, KeyExchangeAlgorithm};
use rustls::{
    CipherSuite, ConnectionTrafficSecrets, Error, SignatureScheme, SupportedCipherSuite, Tls12CipherSuite,
};

use super::PROVIDER;
use super::suites::{AES_GCM_RECORDS, SHA256, SHA384};

/// A nonce is a salt from the handshake, followed by a part that precedes the record's content (RFC 5288, section 3).
const SALT_BYTES: usize = 4;
const EXPLICIT_BYTES: usize = 8;
const TAG_BYTES: usize = 16;
/// RFC 5246, section 6.2.1.
const MAX_CONTENT_BYTES: usize = 1 << 14;

const ECDSA: &[SignatureScheme] = &[
    SignatureScheme::ED25519,
    SignatureScheme::ECDSA_NISTP384_SHA384,
    SignatureScheme::ECDSA_NISTP256_SHA256,
];
const RSA: &[SignatureScheme] = &[
    SignatureScheme::RSA_PSS_SHA512,
    SignatureScheme::RSA_PSS_SHA384,
    SignatureScheme::RSA_PSS_SHA256,
    SignatureScheme::RSA_PKCS1_SHA512,
    SignatureScheme::RSA_PKCS1_SHA384,
    SignatureScheme::RSA_PKCS1_SHA256,
];

macro_rules! suite {
    ($name:ident, $sign:ident, $aead:ident, $hash:ident) => {
        SupportedCipherSuite::Tls12(&Tls12CipherSuite {
            common: CipherSuiteCommon {
                suite: CipherSuite::$name,
                hash_provider: &$hash,
                confidentiality_limit: AES_GCM_RECORDS,
            },
            prf_provider: &PrfUsingHmac(&$hash),
            kx: KeyExchangeAlgorithm::ECDHE,
            sign: $sign,
            aead_alg: &Gcm(&aead::$aead),
        })
    };
}

static SUITES: [SupportedCipherSuite; 4] = [
    suite!(TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, ECDSA, AES_256_GCM, SHA384),
    suite!(TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, ECDSA, AES_128_GCM, SHA256),
    suite!(TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384, RSA, AES_256_GCM, SHA384),
    suite!(TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, RSA, AES_128_GCM, SHA256),
];

/// The cluster's provider, with the suites of TLS 1.2 after those of TLS 1.3.
pub static PROVIDER_WITH_TLS12: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let mut provider = CryptoProvider::clone(&PROVIDER);
    provider.cipher_suites.extend(SUITES);
    Arc::new(provider)
});

struct Gcm(&'static aead::Algorithm);

impl Gcm {
    fn with_key(&self, key: &AeadKey, salt: &[u8], mask: &[u8]) -> Box<Records> {
        let key =
            aead::UnboundKey::new(self.0, key.as_ref()).expect("rustls derives keys of `enc_key_len` bytes");
        Box::new(Records { key: aead::LessSafeKey::new(key), iv: Iv::copy(&[salt, mask].concat()) })
    }
}

impl Tls12AeadAlgorithm for Gcm {
    fn encrypter(&self, key: AeadKey, salt: &[u8], mask: &[u8]) -> Box<dyn MessageEncrypter> {
        self.with_key(&key, salt, mask)
    }

    fn decrypter(&self, key: AeadKey, salt: &[u8]) -> Box<dyn MessageDecrypter> {
        self.with_key(&key, salt, &[0; EXPLICIT_BYTES])
    }

    fn key_block_shape(&self) -> KeyBlockShape {
        KeyBlockShape {
            enc_key_len: self.0.key_len(),
            fixed_iv_len: SALT_BYTES,
            explicit_nonce_len: EXPLICIT_BYTES,
        }
    }

    fn extract_keys(
        &self,
        _: AeadKey,
        _: &[u8],
        _: &[u8],
    ) -> Result<ConnectionTrafficSecrets, UnsupportedOperationError> {
        Err(UnsupportedOperationError)
    }
}

/// One direction of a connection. A nonce is `iv` XOR a number: the sequence number when sending, and the record's explicit part
/// when receiving.
struct Records {
    key: aead::LessSafeKey,
    iv: Iv,
}

impl MessageEncrypter for Records {
    fn encrypt(
        &mut self,
        record: OutboundPlainMessage<'_>,
        sequence: u64,
    ) -> Result<OutboundOpaqueMessage, Error> {
        let (nonce, length) = (Nonce::new(&self.iv, sequence).0, record.payload.len());
        let mut payload = PrefixedPayload::with_capacity(self.encrypted_payload_len(length));
        payload.extend_from_slice(&nonce[SALT_BYTES..]);
        payload.extend_from_chunks(&record.payload);
        let header = aead::Aad::from(make_tls12_aad(sequence, record.typ, record.version, length));
        // rustls never repeats a sequence number under one key.
        let nonce = aead::Nonce::assume_unique_for_key(nonce);
        let sealed =
            self.key.seal_in_place_separate_tag(nonce, header, &mut payload.as_mut()[EXPLICIT_BYTES..]);
        let tag = sealed.map_err(|_| Error::EncryptError)?;
        payload.extend_from_slice(tag.as_ref());
        Ok(OutboundOpaqueMessage::new(record.typ, record.version, payload))
    }

    fn encrypted_payload_len(&self, content_len: usize) -> usize {
        EXPLICIT_BYTES + content_len + TAG_BYTES
    }
}

impl MessageDecrypter for Records {
    fn decrypt<'a>(
        &mut self,
        mut record: InboundOpaqueMessage<'a>,
        sequence: u64,
    ) -> Result<InboundPlainMessage<'a>, Error> {
        let length =
            record.payload.len().checked_sub(EXPLICIT_BYTES + TAG_BYTES).ok_or(Error::DecryptError)?;
        let header = aead::Aad::from(make_tls12_aad(sequence, record.typ, record.version, length));
        let (explicit, sealed) =
            record.payload.split_first_chunk_mut::<EXPLICIT_BYTES>().ok_or(Error::DecryptError)?;
        let nonce = aead::Nonce::assume_unique_for_key(Nonce::new(&self.iv, u64::from_be_bytes(*explicit)).0);
        self.key.open_in_place(nonce, header, sealed).map_err(|_| Error::DecryptError)?;
        if length > MAX_CONTENT_BYTES {
            return Err(Error::PeerSentOversizedRecord);
        }
        Ok(record.into_plain_message_range(EXPLICIT_BYTES..EXPLICIT_BYTES + length))
    }
}
