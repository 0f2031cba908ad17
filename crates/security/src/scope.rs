//! Tokens that are limited to some collections.

use serde::{Deserialize, Serialize};

use crate::token::TokenRecord;

/// A token whose role applies only to the data of some collections. It may read the map like any other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ScopedToken {
    /// The token.
    pub token: TokenRecord,
    /// The names that it may use. One that ends in `*` stands for all names that begin so.
    pub collections: Vec<String>,
}

impl ScopedToken {
    /// Limits `token` to `collections`.
    pub fn new(token: TokenRecord, collections: Vec<String>) -> Self {
        Self { token, collections }
    }

    pub(crate) fn covers(&self, name: &str) -> bool {
        self.collections.iter().any(|pattern| {
            pattern.strip_suffix('*').map_or(pattern == name, |prefix| name.starts_with(prefix))
        })
    }
}

#[cfg(test)]
mod tests {
    use http::StatusCode;

    use super::*;
    use crate::{Digest, Need, Proof, Role, Roster};

    #[test]
    fn scoped_token_has_its_role_only_in_its_collections() {
        let token = TokenRecord {
            name: "app".to_owned(),
            role: Role::Reader,
            sha256: Digest::of(b"t"),
            expires_ms: Some(9),
        };
        let proof = Proof { is_tls: true, token: Some(token.sha256), ..Proof::default() };
        let scoped = ScopedToken::new(token, vec!["docs".to_owned(), "team-*".to_owned()]);
        let roster = Roster { scoped_tokens: vec![scoped], ..Roster::default() };
        let denial = |need, collection, now_ms| {
            roster.judge_in(collection, &proof, need, None, now_ms).err().map(|denied| denied.status())
        };
        for allowed in [Some("docs"), Some("team-"), Some("team-a"), None] {
            assert_eq!(denial(Need::Reader, allowed, 0), None);
            assert_eq!(denial(Need::Writer, allowed, 0), Some(StatusCode::FORBIDDEN));
            assert_eq!(denial(Need::Reader, allowed, 9), Some(StatusCode::UNAUTHORIZED));
        }
        for other in ["docs2", "team", "default", "@7"] {
            assert_eq!(denial(Need::Reader, Some(other), 0), Some(StatusCode::FORBIDDEN), "{other}");
        }
        // A program that knows no collections serves only `default`.
        assert!(
            roster.judge(&proof, Need::Reader, None, 0).is_err()
                && roster.judge(&proof, Need::Routing, None, 0).is_ok()
        );
    }
}
