//! Says on whose authority a forwarded request runs, so that a node that knows better can refuse it.
//!
//! A gateway authorizes its client against its own roster, and then calls other nodes under its own certificate. If it is cut off
//! from the control nodes, that roster may be arbitrarily old. So each forward names the client's token and the roster's revision,
//! and the receiver authorizes the token again if its own roster is newer.
//!
//! The receiver uses only its cached roster, so the check needs no quorum. It guards against an outdated gateway, and not against a
//! compromised one, which can read and write all data anyway.

use std::sync::Arc;

use http::StatusCode;
use ruvector_cluster_security::{Credentials, Denied, Digest, Need, Proof, Roster};
use serde::{Deserialize, Serialize};

/// The client of a request, as [`DataNode::receive`](crate::node::DataNode::receive) has authorized it. Cloning is cheap.
///
/// The default names no token, as for a request in an open cluster.
#[derive(Clone, Debug, Default)]
pub struct Caller(Option<Authority>);

/// What a token was found to permit.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Grant {
    sha256: Digest,
    writes: bool,
    /// The name that the token's scope must cover.
    collection: Arc<str>,
}

impl Caller {
    /// Returns the caller whose `proof` has met `need` in `collection`, by the roster of `roster_revision` or a later one.
    pub(crate) fn new(proof: &Proof, need: Need, collection: &str, roster_revision: u64) -> Self {
        let (Some(sha256), Need::Reader | Need::Writer) = (proof.token, need) else { return Self::default() };
        let token = Grant { sha256, writes: need == Need::Writer, collection: collection.into() };
        Self(Some(Authority { roster_revision, token: Some(token) }))
    }

    /// Returns the authority for a forward from a node with these credentials.
    pub(crate) fn authority(&self, credentials: &Credentials) -> Authority {
        let unnamed = || Authority { roster_revision: credentials.roster().revision, token: None };
        self.0.clone().unwrap_or_else(unnamed)
    }

    /// Whether the node with these credentials has learned of a revocation of the token since it has admitted the request.
    pub(crate) fn is_revoked(&self, credentials: &Credentials) -> bool {
        self.0.as_ref().is_some_and(|authority| authority.check(&credentials.roster(), 0).is_err())
    }
}

/// The field `authority` of a forwarded read, write or search.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Authority {
    /// The revision of the roster that has admitted the token. Without a token, that of the gateway's current roster.
    roster_revision: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    token: Option<Grant>,
}

/// Why a forward is refused. It has had no effect.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unauthorized {
    #[error(transparent)]
    Token(Denied),
    #[error("the call names no token, and its sender has missed a revocation")]
    OutdatedSender,
}

impl Unauthorized {
    /// The status of [`Unauthorized::Token`]. 401 and 403 refer to the sender's own certificate, and are retried.
    pub(crate) const TOKEN_REFUSED: StatusCode = StatusCode::PROXY_AUTHENTICATION_REQUIRED;

    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Self::Token(_) => Self::TOKEN_REFUSED,
            // The retry succeeds once the sender has the roster.
            Self::OutdatedSender => StatusCode::UNAUTHORIZED,
        }
    }
}

impl Authority {
    /// Checks the forward against the receiver's `roster`, which last withdrew a permission at the revision `narrowed_at`.
    pub(crate) fn check(&self, roster: &Roster, narrowed_at: u64) -> Result<(), Unauthorized> {
        // An older roster may lack a new token, and an equal one has the same verdict.
        if !roster.enforced || roster.revision <= self.roster_revision {
            return Ok(());
        }
        let Some(grant) = &self.token else {
            // The request may be one of any client that the sender still accepts.
            return if self.roster_revision < narrowed_at {
                Err(Unauthorized::OutdatedSender)
            } else {
                Ok(())
            };
        };
        let mut proof = Proof::default();
        proof.is_tls = true;
        proof.token = Some(grant.sha256);
        let need = if grant.writes { Need::Writer } else { Need::Reader };
        // The gateway has checked the expiry. If this node did too, its wrong clock would fail requests through all gateways.
        let before_any_expiry_ms = 0;
        let verdict = roster.judge_in(Some(&grant.collection), &proof, need, None, before_any_expiry_ms);
        verdict.map(drop).map_err(Unauthorized::Token)
    }
}

/// Whether `new` refuses a client that `old` has served.
pub(crate) fn narrows(old: &Roster, new: &Roster) -> bool {
    (new.enforced && !old.enforced)
        || old.tokens.iter().any(|token| !new.tokens.contains(token))
        || old.scoped_tokens.iter().any(|token| !new.scoped_tokens.contains(token))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn token(role: &str, expires_ms: Option<u64>) -> Value {
        json!({"name": "app", "role": role, "sha256": Digest::of(b"app"), "expires_ms": expires_ms})
    }

    fn roster(revision: u64, tokens: &[Value]) -> Roster {
        let roster = json!({"revision": revision, "enforced": true, "tokens": tokens, "keys": {}});
        serde_json::from_value(roster).unwrap()
    }

    /// Returns the status with which `receiver` refuses a write to `docs` that a gateway has authorized at revision 5.
    fn refusal(receiver: &Roster) -> Option<u16> {
        let mut proof = Proof::default();
        proof.token = Some(Digest::of(b"app"));
        let sent = Caller::new(&proof, Need::Writer, "docs", 5).0;
        let received: Authority = serde_json::from_value(json!(sent)).unwrap();
        received.check(receiver, receiver.revision).err().map(|refused| refused.status().as_u16())
    }

    #[test]
    fn newer_roster_refuses_revoked_and_narrowed_tokens() {
        assert_eq!(refusal(&roster(9, &[token("writer", None)])), None);
        assert_eq!(refusal(&roster(9, &[])), Some(407));
        assert_eq!(refusal(&roster(9, &[token("reader", None)])), Some(407));
        assert_eq!(refusal(&roster(9, &[token("writer", Some(1))])), None, "the gateway checks the expiry");
        for (collection, expected) in [("docs", None), ("other", Some(407))] {
            let mut scoped = roster(9, &[]);
            let token = serde_json::from_value(token("writer", None)).unwrap();
            scoped
                .scoped_tokens
                .push(ruvector_cluster_security::ScopedToken::new(token, vec![collection.into()]));
            assert_eq!(refusal(&scoped), expected, "{collection}");
        }
    }

    #[test]
    fn older_or_unenforced_roster_refuses_no_token() {
        assert_eq!(refusal(&roster(4, &[])), None);
        let mut unenforced = roster(9, &[]);
        unenforced.enforced = false;
        assert_eq!(refusal(&unenforced), None);
    }

    #[test]
    fn forward_without_a_token_is_refused_only_if_its_sender_missed_a_narrowing() {
        let unnamed = Authority { roster_revision: 5, token: None };
        assert_eq!(unnamed.check(&roster(9, &[]), 5), Ok(()));
        assert_eq!(unnamed.check(&roster(9, &[]), 6), Err(Unauthorized::OutdatedSender));

        let with_token = roster(5, &[token("writer", None)]);
        assert!(narrows(&with_token, &roster(6, &[])));
        assert!(narrows(&with_token, &roster(7, &[token("reader", None)])));
        assert!(narrows(&Roster::default(), &with_token), "enforcement begins");
        assert!(!narrows(&roster(4, &[]), &with_token));
    }
}
