//! Authenticates and authorizes every request, on control nodes and data nodes. A request is checked against the *roster*, which
//! lists the hashes of the cluster's tokens and of the data nodes' TLS keys. The logic is pure: the current time is a parameter.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use http::StatusCode;
use serde::{Deserialize, Serialize};

use crate::certificate::time_text;
use crate::roles::{Identity, Need};
use crate::scope::ScopedToken;
use crate::token::{Digest, TokenRecord};

/// The credentials that a caller presented. It holds no secret, so a follower can forward it to the leader. The default is
/// anonymous.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Proof {
    /// Where the request came from.
    pub address: Option<IpAddr>,
    /// Whether it came over TLS.
    pub is_tls: bool,
    /// The hash of the caller's token. A token takes precedence over a certificate.
    pub token: Option<Digest>,
    /// The holder of the caller's certificate, or why the certificate is invalid.
    pub certificate: Option<Result<Identity, String>>,
    /// The hash of the public key whose private key the caller has used in the handshake.
    pub key: Option<Digest>,
    /// Whether the connection uses the certificates of an external CA.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_external: bool,
}

impl Proof {
    /// Returns the credentials for an in-process request by the control node `name`.
    pub fn of_control(name: &str) -> Self {
        Self { is_tls: true, certificate: Some(Ok(Identity::Control(name.to_owned()))), ..Self::default() }
    }
}

/// Which CA a cluster uses. It matters only to a node that has certificates of both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum CaPhase {
    /// Nodes call each other with certificates of the built-in CA, and accept both kinds.
    #[default]
    BuiltIn,
    /// Nodes call each other with certificates of the external CA, and accept both kinds.
    Moving,
    /// Nodes use and accept only certificates of the external CA.
    External,
}

impl CaPhase {
    /// Returns whether no move to an external CA has begun.
    pub fn is_built_in(&self) -> bool {
        *self == Self::BuiltIn
    }
}

/// The tokens and data node keys that a cluster accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Roster {
    /// The revision of the last change to the roster.
    pub revision: u64,
    /// Whether denied requests are refused. Otherwise they are only logged.
    pub enforced: bool,
    /// The tokens that apply to all collections.
    pub tokens: Vec<TokenRecord>,
    /// The other tokens. They have a list of their own, since an older node would ignore a token's scope, and grant everything.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scoped_tokens: Vec<ScopedToken>,
    /// The hash of each data node's public key.
    pub keys: BTreeMap<String, Digest>,
    /// Which CA the cluster uses. Absent means `built_in`.
    #[serde(default, skip_serializing_if = "CaPhase::is_built_in")]
    pub phase: CaPhase,
    /// The removed nodes, such as `data/d1`. Their certificates of an external CA are refused.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub removed: BTreeSet<String>,
    /// The hashes of the public keys whose certificates of an external CA are refused.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub denied: Vec<Digest>,
}

/// Why a request is denied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub struct Denied {
    /// The caller, as far as it is known.
    pub(crate) who: Option<Box<Identity>>,
    cause: Cause,
    detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Unauthenticated,
    NotListed,
    Forbidden,
    Undecided,
}

impl Denied {
    pub(crate) fn outside_audience(detail: String) -> Self {
        Self { who: None, cause: Cause::Forbidden, detail }
    }

    /// Returns the denial of a data node that doesn't know its [`Audience`](crate::Audience) yet.
    pub fn audience_unknown() -> Self {
        let detail = "this node serves callers beyond loopback once a control node has consented, but none has responded yet; \
                      nothing was done";
        Self { who: None, cause: Cause::Undecided, detail: detail.to_owned() }
    }

    /// Returns 401 for an unauthenticated caller, 403 for an unauthorized one, and 503 if the denial is
    /// [undecided](Self::undecided).
    pub fn status(&self) -> StatusCode {
        match self.cause {
            Cause::Unauthenticated | Cause::NotListed => StatusCode::UNAUTHORIZED,
            Cause::Forbidden => StatusCode::FORBIDDEN,
            Cause::Undecided => StatusCode::SERVICE_UNAVAILABLE,
        }
    }

    /// Marks a denial that a newer roster might lift as undecided, for a node that could not fetch that roster.
    #[must_use]
    pub fn undecided(self) -> Self {
        let detail =
            "this node does not know the caller's token or TLS key, and cannot reach the leader to check it; nothing was done"
                .to_owned();
        if self.may_be_outdated() { Self { cause: Cause::Undecided, detail, ..self } } else { self }
    }

    /// Returns whether a newer roster might list the caller.
    pub fn may_be_outdated(&self) -> bool {
        self.cause == Cause::NotListed
    }
}

impl Roster {
    /// Authorizes a request. `node` is the data node in its path, and `now_ms` is the local wall clock. A read or write counts as
    /// one of the collection `default`.
    ///
    /// # Errors
    /// [`Denied`], whether or not the roster is enforced.
    pub fn judge(
        &self,
        proof: &Proof,
        need: Need,
        node: Option<&str>,
        now_ms: u64,
    ) -> Result<Identity, Denied> {
        self.judge_in(Some("default"), proof, need, node, now_ms)
    }

    /// Like [`Roster::judge`], for a request that reads or writes the data of `collection`, or of none.
    ///
    /// # Errors
    /// [`Denied`], whether or not the roster is enforced.
    pub fn judge_in(
        &self,
        collection: Option<&str>,
        proof: &Proof,
        need: Need,
        node: Option<&str>,
        now_ms: u64,
    ) -> Result<Identity, Denied> {
        let identity = self.check_role(proof, need, node, now_ms)?;
        let scoped = self.scoped_tokens.iter().find(|scoped| Some(scoped.token.sha256) == proof.token);
        match scoped.zip(collection) {
            Some((scoped, name)) if matches!(need, Need::Reader | Need::Writer) && !scoped.covers(name) => {
                let (token, collections) = (&scoped.token.name, scoped.collections.join(", "));
                let detail = format!("token {token} is limited to these collections: {collections}");
                Err(Denied { who: Some(Box::new(identity)), cause: Cause::Forbidden, detail })
            }
            Some(_) | None => Ok(identity),
        }
    }

    fn check_role(
        &self,
        proof: &Proof,
        need: Need,
        node: Option<&str>,
        now_ms: u64,
    ) -> Result<Identity, Denied> {
        if let (Need::Joiner, Some(node), Some(key)) = (need, node, &proof.key)
            && !proof.is_external
            && self.keys.get(node) == Some(key)
        {
            // Accept the recorded key even with an invalid certificate: the node may have been off for months.
            return Ok(Identity::Node(node.to_owned()));
        }
        let with_remedy = |denied: Denied| Denied {
            detail: format!("{}; this request requires {}", denied.detail, need.remedy()),
            ..denied
        };
        // A certificate error already includes its own remedy.
        let has_remedy = proof.token.is_none()
            && proof.certificate.as_ref().is_some_and(|holder| holder.is_err() || proof.is_external);
        let identity = self
            .identify(proof, now_ms)
            .map_err(|denied| if has_remedy { denied } else { with_remedy(denied) })?;
        if identity.meets(need, node) {
            return Ok(identity);
        }
        let detail = match &identity {
            Identity::Token(name, role) => format!("token {name} has the role {role}"),
            other => format!("the certificate belongs to {other}"),
        };
        Err(with_remedy(Denied { who: Some(Box::new(identity)), cause: Cause::Forbidden, detail }))
    }

    /// Authenticates the caller that presented `proof`.
    ///
    /// # Errors
    /// [`Denied`] if authentication fails.
    pub fn identify(&self, proof: &Proof, now_ms: u64) -> Result<Identity, Denied> {
        let unauthenticated = |detail: &str| {
            Err(Denied { who: None, cause: Cause::Unauthenticated, detail: detail.to_owned() })
        };
        if !proof.is_tls {
            return unauthenticated("the request came without TLS: use an access file");
        }
        match (&proof.token, &proof.certificate) {
            (Some(hash), _) => self.holder_of(hash, now_ms),
            (None, None) => {
                unauthenticated("the request has neither a token (`Authorization: Bearer`) nor a certificate")
            }
            (None, Some(Err(why))) => unauthenticated(why),
            (None, Some(Ok(who))) if proof.is_external => {
                self.check_not_barred(who, proof.key).map(|()| who.clone())
            }
            (None, Some(Ok(who @ Identity::Node(name))))
                if proof.key.is_none_or(|key| self.keys.get(name) != Some(&key)) =>
            {
                let detail = format!(
                    "the certificate of {who} is for a key that is not recorded in the roster; the node may have been removed \
                     or rekeyed"
                );
                Err(Denied { who: Some(Box::new(who.clone())), cause: Cause::NotListed, detail })
            }
            (None, Some(Ok(who))) => Ok(who.clone()),
        }
    }

    /// Checks a verified certificate of an external CA, whether a caller's or a server's. It is *barred* if an admin has denied its
    /// key, or if its node was removed.
    pub(crate) fn check_not_barred(&self, who: &Identity, key: Option<Digest>) -> Result<(), Denied> {
        let detail = if key.is_some_and(|key| self.denied.contains(&key)) {
            format!("an admin has denied the certificate of {who}: have a certificate issued for a new key")
        } else if let Some((kind, id)) = who.node()
            && self.removed.contains(&kind.qualified(id))
        {
            format!(
                "{who} was removed from the cluster: to accept its name again, run `ruvector-cluster security readmit {kind} {id}`"
            )
        } else {
            return Ok(());
        };
        Err(Denied { who: Some(Box::new(who.clone())), cause: Cause::Unauthenticated, detail })
    }

    fn holder_of(&self, hash: &Digest, now_ms: u64) -> Result<Identity, Denied> {
        let mut all = self.tokens.iter().chain(self.scoped_tokens.iter().map(|scoped| &scoped.token));
        let Some(token) = all.find(|token| token.sha256 == *hash) else {
            let detail = "unknown token: it was revoked, or belongs to another cluster".to_owned();
            return Err(Denied { who: None, cause: Cause::NotListed, detail });
        };
        let who = Identity::Token(token.name.clone(), token.role);
        match token.expires_ms.filter(|expires_ms| *expires_ms <= now_ms) {
            None => Ok(who),
            Some(expires_ms) => {
                let (name, end, now) = (&token.name, time_text(expires_ms), time_text(now_ms));
                let detail = format!(
                    "token {name} expired at {end}, and this node's clock says {now}: replace the token, or set the clock if it is wrong"
                );
                Err(Denied { who: Some(Box::new(who)), cause: Cause::Unauthenticated, detail })
            }
        }
    }
}
