//! Applies the command that creates a token for some collections. Its scope is a row of its own, which goes with the token.

use std::sync::Arc;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::security::Role;

use super::validate::{check_range, shortened};
use crate::engine::metadata::apply::tx::Tx;
use crate::engine::metadata::events::Edit;
use crate::engine::metadata::messages::CollectionReason;
use crate::engine::metadata::{Rejection, SecurityChange, TokenRow};

/// Each data node holds the scopes of up to 1,000 tokens.
const MAX_PATTERNS: u64 = 16;

impl Tx<'_> {
    pub(super) fn create_scoped_token(
        &mut self,
        token: &TokenRow,
        collections: &[String],
    ) -> Result<(), Rejection> {
        // The other roles act on the cluster, where a scope would promise a limit that doesn't exist.
        if !matches!(token.role, Role::Reader | Role::Writer) {
            return Err(CollectionReason::RoleHasNoScope.into());
        }
        check_range("collections", collections.len() as u64, 1, MAX_PATTERNS)?;
        let is_valid = |pattern: &str| {
            pattern == "*" || NodeId::new(pattern.strip_suffix('*').unwrap_or(pattern)).is_ok()
        };
        if let Some(pattern) = collections.iter().find(|pattern| !is_valid(pattern)) {
            return Err(CollectionReason::InvalidPattern { pattern: shortened(pattern) }.into());
        }
        self.secure(&SecurityChange::CreateToken(token.clone()))?;
        self.with_changes(Edit::of("collections", None, Some(collections.join(","))));
        self.rows
            .insert(self.state.tables.token_scopes.put(token.name.clone(), Arc::new(collections.to_vec())));
        Ok(())
    }
}
