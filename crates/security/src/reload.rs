//! Installs renewed files of an external CA in a running node.
//!
//! Invariants:
//! - The three files are installed together, and only if they pass the check of a start and name the same node.
//! - Files count only once two successive rounds have read the same. An issuer writes them one by one, and a half-written list
//!   of roots may be valid.

use std::convert::Infallible;

use crate::REREAD_EVERY;
use crate::certificate::{now_ms, time_text};
use crate::certificate_files::{CertificateFiles, Expected, joined};
use crate::credentials::Credentials;
use crate::token::Digest;

/// A new certificate waits until it is this old. Some issuers don't backdate, and a peer's clock may be slightly behind.
const MIN_AGE_MS: u64 = 2_000;

impl CertificateFiles {
    /// Keeps `credentials`, which were made from these files, up to date with them. If new files are unusable, the old ones stay
    /// in use, and [`Credentials::external_fault`] gives the reason. Never returns.
    pub async fn follow(self, credentials: Credentials) -> Infallible {
        let mut seen = None;
        loop {
            tokio::time::sleep(REREAD_EVERY).await;
            let files = self.clone();
            let credentials = credentials.clone();
            let round = tokio::task::spawn_blocking(move || files.reload(&credentials, seen, now_ms()));
            seen = round.await.ok();
        }
    }

    /// Runs one round, and returns the hash of the files. `seen` is the result of the previous round.
    pub(crate) fn reload(&self, credentials: &Credentials, seen: Option<Digest>, now_ms: u64) -> Digest {
        let texts = self.texts();
        let digest = texts.digest();
        let Some(current) = credentials.external() else { return digest };
        if digest == current.files {
            credentials.set_external_fault(None);
            return digest;
        }
        if seen != Some(digest) {
            return digest;
        }
        // Refused files are checked again in each round, since they may become valid with time.
        match self.check_texts(texts, Expected::Node(current.kind, &current.id), now_ms) {
            Ok(external) => {
                credentials.set_external_fault(None);
                let validity = external.info.validity;
                let is_old_enough = now_ms >= validity.from_ms.saturating_add(MIN_AGE_MS);
                let can_wait = now_ms.saturating_add(MIN_AGE_MS) <= current.validity.until_ms;
                if is_old_enough || !can_wait {
                    credentials.install_external(external);
                    let expires_at = time_text(validity.until_ms);
                    tracing::info!(file = %self.certificate.display(), expires_at, "installed new certificate files");
                }
            }
            Err(problems) => credentials.set_external_fault(Some((digest, joined(&problems)))),
        }
        digest
    }
}
