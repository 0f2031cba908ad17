//! Security directories created with a wrong clock, by version 0.1.0, or by concurrent rotations.

use std::time::Duration;

use rcgen::{Issuer, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384};

use super::*;
use crate::authority::ca_params;

const YEAR_MS: u64 = 365 * DAY_MS;

/// Writes one CA per start time in the format of version 0.1.0: P-384, and valid for ten years from that start.
fn write_as_released(dir: &Path, starts_ms: &[u64]) {
    let trust = SecurityDir::read(dir, now_ms()).unwrap().authority.trust;
    let (mut certificates, mut keys) = (String::new(), String::new());
    let mut issuer: Option<Issuer<'_, KeyPair>> = None;
    for (generation, start_ms) in (1..).zip(starts_ms) {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384).unwrap();
        let mut params = ca_params(&trust, generation, start_ms + 10 * YEAR_MS).unwrap();
        params.not_before += Duration::from_millis(*start_ms);
        let cross = issuer.map(|issuer| params.signed_by(&key, &issuer).unwrap().pem());
        certificates = cross.unwrap_or_default() + &params.self_signed(&key).unwrap().pem() + &certificates;
        keys += &key.serialize_pem();
        issuer = Some(Issuer::new(params, key));
    }
    fs::write(dir.join("ca.pem"), certificates).unwrap();
    fs::write(dir.join("ca.key"), keys).unwrap();
}

/// Returns whether clients that check a CA's dates, as OpenSSL does, accept the CA in access files.
fn is_valid_in_access_files(dir: &Path) -> bool {
    let pem = SecurityDir::read(dir, now_ms()).unwrap().authority.ca_pem();
    Certificate::all_of(&pem).unwrap()[0].validity.check(now_ms()).is_ok()
}

#[test]
fn new_keys_are_p256() {
    let authority = Authority::generate(now_ms()).unwrap().rotated(now_ms()).unwrap();
    let node = KeyPair::from_pem(&NodeKey::generate().unwrap().private_pem).unwrap();
    for key in authority.signers().map(|signer| &signer.key).chain([&node]) {
        assert_eq!(key.algorithm(), &PKCS_ECDSA_P256_SHA256);
    }
}

#[test]
fn init_under_a_clock_that_is_ahead_makes_a_valid_ca() {
    let out = tempfile::tempdir().unwrap();
    SecurityDir::init(out.path(), &["a:1".to_owned()], now_ms() + YEAR_MS).unwrap();
    let authority = SecurityDir::read(&out.path().join("control"), now_ms()).unwrap().authority;
    assert_eq!(authority.validity().check(now_ms()), Ok(()));
}

#[test]
fn rotation_under_a_wrong_clock_locks_nobody_out() {
    for clock_ms in [0, now_ms() - 20 * YEAR_MS, now_ms() + 20 * YEAR_MS] {
        let (_out, dir) = init();
        let (_, before) = node(&dir);
        SecurityDir::rotate(&dir, clock_ms).unwrap();
        verify(&before, &node(&dir).1, now_ms()).unwrap();
        assert!(is_valid_in_access_files(&dir), "{clock_ms}");
    }
}

#[test]
fn released_ca_that_is_early_or_expired_opens_and_rotates() {
    for (start_ms, is_usable) in [(now_ms() + 30 * DAY_MS, true), (now_ms() - 11 * YEAR_MS, false)] {
        let (_out, dir) = init();
        write_as_released(&dir, &[start_ms]);
        let stored = SecurityDir::read(&dir, now_ms()).unwrap().authority.validity();
        assert_eq!((stored.from_ms, is_valid_in_access_files(&dir)), (start_ms, is_usable));
        let (_, before) = node(&dir);
        SecurityDir::rotate(&dir, now_ms()).unwrap();
        let (_, during) = node(&dir);
        verify(&before, &during, now_ms()).unwrap();
        verify(&during, &before, now_ms()).unwrap();
        assert!(is_valid_in_access_files(&dir));
    }
}

#[test]
fn released_cross_signature_of_a_wrong_date_is_repaired() {
    for start_ms in [now_ms() + 30 * DAY_MS, now_ms() - 11 * YEAR_MS] {
        let (_out, dir) = init();
        write_as_released(&dir, &[now_ms() - DAY_MS, start_ms]);
        let (_, during) = node(&dir);
        let mut before = during.clone();
        before.ca_pem = Certificate::all_of(&during.ca_pem).unwrap()[1].pem();
        verify(&before, &during, now_ms()).unwrap();
    }
}

#[test]
fn concurrent_rotations_make_one_ca() {
    let (_out, dir) = init();
    let rotated = std::thread::scope(|scope| {
        let threads = [(); 8].map(|()| scope.spawn(|| SecurityDir::rotate(&dir, now_ms())));
        threads.map(|thread| thread.join().unwrap())
    });
    assert_eq!(rotated.iter().flatten().count(), 1, "{rotated:?}");
    assert_eq!(node(&dir).1.stage, Stage { generation: 2, finished: false });
}

#[test]
fn interrupted_rotation_can_be_repeated() {
    let (_out, dir) = init();
    let (old, (_, before)) = (fs::read(dir.join("ca.pem")).unwrap(), node(&dir));
    SecurityDir::rotate(&dir, now_ms()).unwrap();
    // The keys are written first.
    fs::write(dir.join("ca.pem"), old).unwrap();
    assert_eq!(node(&dir).1.stage, before.stage);
    SecurityDir::rotate(&dir, now_ms()).unwrap();
    verify(&before, &node(&dir).1, now_ms()).unwrap();
}

#[test]
fn repaired_ca_is_recognized_by_its_key() {
    let (_out, dir) = init();
    write_as_released(&dir, &[now_ms() + 30 * DAY_MS]);
    let ((_, first), (_, second)) = (node(&dir), node(&dir));
    let access = Access::new(&[], first.ca_pem, first.trust, None);
    assert_ne!(access.ca_pem, second.ca_pem);
    assert!(access.has_ca(second.ca_sha256) && !access.has_ca(second.key_sha256));
}
