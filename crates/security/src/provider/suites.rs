//! Defines the cipher suites of TLS 1.3. Each suite provides a hash function, and encrypts and authenticates TLS records (RFC
//! 8446, section 5.2).

use ring::{aead, digest, hmac};
use rustls::crypto::cipher::{
    AeadKey, InboundOpaqueMessage, InboundPlainMessage, Iv, MessageDecrypter, MessageEncrypter, Nonce,
    OutboundOpaqueMessage, OutboundPlainMessage, PrefixedPayload, Tls13AeadAlgorithm,
    UnsupportedOperationError, make_tls13_aad,
};
use rustls::crypto::tls13::HkdfUsingHmac;
use rustls::crypto::{self, CipherSuiteCommon, hash};
use rustls::{
    CipherSuite, ConnectionTrafficSecrets, ContentType, Error, ProtocolVersion, SupportedCipherSuite,
    Tls13CipherSuite,
};

/// Records after which rustls changes an AES-GCM key; RFC 8446, section 5.5, allows 2^24.5. ChaCha20 has no such limit.
pub(super) const AES_GCM_RECORDS: u64 = 1 << 24;

macro_rules! suite {
    ($name:ident, $aead:ident, $hash:ident, $records:expr) => {
        SupportedCipherSuite::Tls13(&Tls13CipherSuite {
            common: CipherSuiteCommon {
                suite: CipherSuite::$name,
                hash_provider: &$hash,
                confidentiality_limit: $records,
            },
            hkdf_provider: &HkdfUsingHmac(&$hash),
            aead_alg: &Aead(&aead::$aead),
            quic: None,
        })
    };
}

/// In order of preference.
pub(super) static ALL: [SupportedCipherSuite; 3] = [
    suite!(TLS13_AES_256_GCM_SHA384, AES_256_GCM, SHA384, AES_GCM_RECORDS),
    suite!(TLS13_AES_128_GCM_SHA256, AES_128_GCM, SHA256, AES_GCM_RECORDS),
    suite!(TLS13_CHACHA20_POLY1305_SHA256, CHACHA20_POLY1305, SHA256, u64::MAX),
];

pub(super) static SHA256: Sha = Sha(hash::HashAlgorithm::SHA256, &hmac::HMAC_SHA256);
pub(super) static SHA384: Sha = Sha(hash::HashAlgorithm::SHA384, &hmac::HMAC_SHA384);

/// A hash function and its HMAC.
pub(super) struct Sha(hash::HashAlgorithm, &'static hmac::Algorithm);

impl hash::Hash for Sha {
    fn start(&self) -> Box<dyn hash::Context> {
        Box::new(Hashing(digest::Context::new(self.1.digest_algorithm())))
    }

    fn hash(&self, data: &[u8]) -> hash::Output {
        hash::Output::new(digest::digest(self.1.digest_algorithm(), data).as_ref())
    }

    fn output_len(&self) -> usize {
        self.1.digest_algorithm().output_len()
    }

    fn algorithm(&self) -> hash::HashAlgorithm {
        self.0
    }
}

#[derive(Clone)]
struct Hashing(digest::Context);

impl hash::Context for Hashing {
    fn fork_finish(&self) -> hash::Output {
        self.fork().finish()
    }

    fn fork(&self) -> Box<dyn hash::Context> {
        Box::new(self.clone())
    }

    fn finish(self: Box<Self>) -> hash::Output {
        hash::Output::new(self.0.finish().as_ref())
    }

    fn update(&mut self, data: &[u8]) {
        self.0.update(data);
    }
}

impl crypto::hmac::Hmac for Sha {
    fn with_key(&self, key: &[u8]) -> Box<dyn crypto::hmac::Key> {
        Box::new(HmacKey(hmac::Key::new(*self.1, key)))
    }

    fn hash_output_len(&self) -> usize {
        self.1.digest_algorithm().output_len()
    }
}

struct HmacKey(hmac::Key);

impl crypto::hmac::Key for HmacKey {
    fn sign_concat(&self, first: &[u8], middle: &[&[u8]], last: &[u8]) -> crypto::hmac::Tag {
        let mut context = hmac::Context::with_key(&self.0);
        [first].iter().chain(middle).chain(&[last]).for_each(|part| context.update(part));
        crypto::hmac::Tag::new(context.sign().as_ref())
    }

    fn tag_len(&self) -> usize {
        self.0.algorithm().digest_algorithm().output_len()
    }
}

struct Aead(&'static aead::Algorithm);

impl Aead {
    fn with_key(&self, key: &AeadKey, iv: Iv) -> Box<Records> {
        let key =
            aead::UnboundKey::new(self.0, key.as_ref()).expect("rustls derives keys of `key_len` bytes");
        Box::new(Records { key: aead::LessSafeKey::new(key), iv })
    }
}

impl Tls13AeadAlgorithm for Aead {
    fn encrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageEncrypter> {
        self.with_key(&key, iv)
    }

    fn decrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageDecrypter> {
        self.with_key(&key, iv)
    }

    fn key_len(&self) -> usize {
        self.0.key_len()
    }

    fn extract_keys(&self, _: AeadKey, _: Iv) -> Result<ConnectionTrafficSecrets, UnsupportedOperationError> {
        Err(UnsupportedOperationError)
    }
}

/// One direction of a connection, under one traffic key.
struct Records {
    key: aead::LessSafeKey,
    iv: Iv,
}

impl Records {
    /// rustls never repeats a sequence number under one key.
    fn nonce(&self, sequence: u64) -> aead::Nonce {
        aead::Nonce::assume_unique_for_key(Nonce::new(&self.iv, sequence).0)
    }
}

impl MessageEncrypter for Records {
    fn encrypt(
        &mut self,
        record: OutboundPlainMessage<'_>,
        sequence: u64,
    ) -> Result<OutboundOpaqueMessage, Error> {
        let length = self.encrypted_payload_len(record.payload.len());
        let mut payload = PrefixedPayload::with_capacity(length);
        payload.extend_from_chunks(&record.payload);
        payload.extend_from_slice(&[u8::from(record.typ)]);
        let header = aead::Aad::from(make_tls13_aad(length));
        self.key
            .seal_in_place_append_tag(self.nonce(sequence), header, &mut payload)
            .map_err(|_| Error::EncryptError)?;
        // Every protected record claims to be application data of TLS 1.2.
        Ok(OutboundOpaqueMessage::new(ContentType::ApplicationData, ProtocolVersion::TLSv1_2, payload))
    }

    /// Returns the length of the content, its type byte, and the tag.
    fn encrypted_payload_len(&self, content_len: usize) -> usize {
        content_len + 1 + self.key.algorithm().tag_len()
    }
}

impl MessageDecrypter for Records {
    fn decrypt<'a>(
        &mut self,
        mut record: InboundOpaqueMessage<'a>,
        sequence: u64,
    ) -> Result<InboundPlainMessage<'a>, Error> {
        let header = aead::Aad::from(make_tls13_aad(record.payload.len()));
        let opened = self.key.open_in_place(self.nonce(sequence), header, &mut record.payload);
        let length = opened.map_err(|_| Error::DecryptError)?.len();
        record.payload.truncate(length);
        record.into_tls13_unpadded_message()
    }
}
