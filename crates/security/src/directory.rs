//! Creates, reads and updates the *security directory*. A control node reads the certificate authority (CA) and the initial
//! tokens from this directory when it starts.
//!
//! | file | holds |
//! |---|---|
//! | `ca.pem` | the CA's certificate; during a rotation, the certificates of the old CA and the new CA (see below) |
//! | `ca.key` | the private key of each CA in `ca.pem`; other keys in the file are ignored |
//! | `trust` | the random id that all certificates of the cluster contain |
//! | `tokens.json` | the hashes of the initial join token and admin token |
//!
//! During a rotation, `ca.pem` holds three certificates: the new CA's certificate as signed by the old CA, then the new CA's
//! self-signed certificate, and then the old CA's certificate.
//!
//! Invariant: `ca.pem` alone determines how far a CA rotation has progressed (its *stage*). A process may read the directory
//! while an update is only partly written or copied. That process sees the stage before the update or the stage after it, or gets
//! an error.
//!
//! Reading a directory succeeds even if its certificates are expired or not yet valid. Otherwise they could not be replaced,
//! because a CA rotation has to read the directory first.

use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use rcgen::{KeyPair, PublicKeyData};

use crate::access::Access;
use crate::authority::{Authority, Signer, Stage};
use crate::certificate::{Certificate, keys_of};
use crate::error::SecurityError;
use crate::files;
use crate::roles::Role;
use crate::token::{Digest, Token, TokenRecord};
use crate::trust::Trust;

const CERTIFICATES: &str = "ca.pem";
const KEYS: &str = "ca.key";
const TRUST: &str = "trust";
const TOKENS: &str = "tokens.json";
/// The lifetime of the initial join token.
const JOIN_MS: u64 = 24 * 3_600_000;

/// The contents of a security directory.
pub struct SecurityDir {
    /// The CA.
    pub authority: Authority,
    /// The cluster's initial tokens.
    pub tokens: Vec<TokenRecord>,
}

impl SecurityDir {
    /// Writes `control/`, `join.json` and `admin.json` of a new cluster into `out`.
    ///
    /// # Errors
    /// If one of them exists, or can't be written.
    pub fn init(out: &Path, urls: &[String], now_ms: u64) -> Result<Self, SecurityError> {
        let paths = ["control", "join.json", "admin.json"].map(|name| out.join(name));
        if let Some(path) = paths.iter().find(|path| path.symlink_metadata().is_ok()) {
            return Err(SecurityError::of_file(
                path,
                "already exists and will not be overwritten: choose another directory",
            ));
        }
        let [control, join, admin] = paths;
        let made = DirBuilder::new().recursive(true).mode(0o700).create(out);
        made.and_then(|()| DirBuilder::new().mode(0o700).create(&control))
            .map_err(|error| SecurityError::of_file(&control, format!("cannot be created: {error}")))?;
        let (authority, mut tokens) = (Authority::generate(now_ms)?, Vec::new());
        for (path, role, expires_ms) in
            [(admin, Role::Admin, None), (join, Role::Join, Some(now_ms + JOIN_MS))]
        {
            let token = Token::generate()?;
            tokens.push(TokenRecord { name: role.to_string(), role, sha256: token.digest(), expires_ms });
            let access = Access::new(urls, authority.ca_pem(), authority.trust.clone(), Some(token));
            files::write_private(&path, &access.to_json())?;
        }
        files::write_private(&control.join(TOKENS), &format!("{:#}\n", serde_json::json!(tokens)))?;
        files::write_private(&control.join(TRUST), &format!("{}\n", authority.trust))?;
        write_keys(&control, &authority)?;
        write_certificates(&control, &authority)?;
        Ok(Self { authority, tokens })
    }

    /// Reads and validates a directory. A CA that is not valid yet at `now_ms` is re-signed in memory.
    ///
    /// # Errors
    /// If a file is missing, corrupt or from another directory, or if other users can read the key.
    pub fn read(dir: &Path, now_ms: u64) -> Result<Self, SecurityError> {
        if !dir.join(TRUST).exists() && dir.join("control").join(TRUST).exists() {
            return Err(SecurityError::of_file(
                dir,
                "is not the security directory: use its subdirectory `control`",
            ));
        }
        let trust =
            Trust::try_from(files::read(&dir.join(TRUST))?).map_err(|why| damaged(dir, TRUST, why))?;
        let tokens = serde_json::from_str(&files::read(&dir.join(TOKENS))?);
        let tokens = tokens.map_err(|_| damaged(dir, TOKENS, "is not a list of token hashes"))?;
        Ok(Self { authority: read_authority(dir, trust)?.repaired(now_ms)?, tokens })
    }

    /// Adds a new CA to a directory, cross-signed by the current one.
    ///
    /// # Errors
    /// As [`SecurityDir::read`], and if a rotation is in progress or a file can't be written.
    pub fn rotate(dir: &Path, now_ms: u64) -> Result<Stage, SecurityError> {
        let _lock = lock(dir);
        let authority = Self::read(dir, now_ms)?.authority;
        if !authority.stage().finished {
            let why = "a rotation is in progress: end it with `ruvector-cluster security rotate --finish`";
            return Err(SecurityError::of_file(dir, why));
        }
        let authority = authority.rotated(now_ms)?;
        write_keys(dir, &authority)?;
        write_certificates(dir, &authority).map(|()| authority.stage())
    }

    /// Drops the older CA from a directory, if it has one.
    ///
    /// # Errors
    /// As [`SecurityDir::read`], and if a file can't be written.
    pub fn finish_rotation(dir: &Path, now_ms: u64) -> Result<Stage, SecurityError> {
        let _lock = lock(dir);
        let authority = Authority { previous: None, ..Self::read(dir, now_ms)?.authority };
        write_certificates(dir, &authority)?;
        write_keys(dir, &authority).map(|()| authority.stage())
    }
}

/// Locks the directory, because concurrent rotations could leave the keys of one with the certificates of the other. Returns
/// `None` if the file system has no locks, or if the directory can't be opened, which the following read reports.
fn lock(dir: &Path) -> Option<File> {
    File::open(dir).ok().filter(|dir| dir.lock().is_ok())
}

fn damaged(dir: &Path, file: &str, why: &str) -> SecurityError {
    let remedy = "copy the whole security directory again; if no intact copy is left, start over with `ruvector-cluster security \
                  init` (docs/operating/security.md, \"When something leaks or is lost\")";
    SecurityError::of_file(&dir.join(file), format!("{why}: {remedy}"))
}

fn read_authority(dir: &Path, trust: Trust) -> Result<Authority, SecurityError> {
    let certificates = Certificate::all_of(&files::read(&dir.join(CERTIFICATES))?);
    let certificates = certificates.map_err(|why| damaged(dir, CERTIFICATES, why))?;
    let keys = keys_of(&files::read_private(&dir.join(KEYS))?).map_err(|why| damaged(dir, KEYS, why))?;
    let signer = |certificate: &Certificate| {
        let mut keys = keys.iter().filter_map(|key| KeyPair::try_from(key).ok());
        let key = keys.find(|key| Digest::of(&key.subject_public_key_info()) == certificate.key);
        let missing = || damaged(dir, KEYS, &format!("lacks the key of {certificate} in {CERTIFICATES}"));
        Ok(Signer { certificate: certificate.clone(), key: key.ok_or_else(missing)? })
    };
    let first = &certificates[0];
    let foreign = || {
        damaged(
            dir,
            CERTIFICATES,
            &format!("contains {first}, which is not a CA for the trust id {trust} in the file `{TRUST}`"),
        )
    };
    let generation = first.generation(&trust).ok_or_else(foreign)?;
    let (current, previous) = match &certificates[..] {
        [only] if only.subject == only.issuer => (signer(only)?, None),
        [cross, new, old] if cross.key == new.key && cross.issuer == old.subject => {
            (signer(new)?, Some((signer(old)?, cross.clone())))
        }
        _ => {
            return Err(damaged(
                dir,
                CERTIFICATES,
                "is truncated, or has certificates that don't belong together",
            ));
        }
    };
    Ok(Authority { validity: current.certificate.validity, trust, generation, current, previous })
}

fn write_keys(dir: &Path, authority: &Authority) -> Result<(), SecurityError> {
    let keys: String = authority.signers().map(|signer| signer.key.serialize_pem()).collect();
    files::write_private(&dir.join(KEYS), &keys)
}

/// Writes the cross-signature first, so that a truncated file can't look like a finished rotation.
fn write_certificates(dir: &Path, authority: &Authority) -> Result<(), SecurityError> {
    let roots: String = authority.signers().map(|signer| signer.certificate.pem()).collect();
    files::write_private(&dir.join(CERTIFICATES), &(authority.cross_pem() + &roots))
}
