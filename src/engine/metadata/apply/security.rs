//! Applies the commands for access control. These commands change access tokens, change the public keys of data nodes, and turn
//! enforcement on or off.
//!
//! The state holds hashes of the tokens and keys. Each event that these commands record contains the name of the token or node,
//! and never a hash.

use std::sync::Arc;

use ruvector_cluster_protocol::ids::{NodeId, Revision};
use ruvector_cluster_protocol::wire::security::{Digest, NodeKind};

use super::reject;
use super::tx::{About, Tx};
use crate::engine::metadata::messages::Message;
use crate::engine::metadata::outcome::Rejection;
use crate::engine::metadata::outcome::RejectionCode::{Conflict, Invalid, NotFound};
use crate::engine::metadata::rows::RowId;
use crate::engine::metadata::security::{FirstTokens, MAX_FORMER, SecurityChange, SecurityRow, TokenRow};
use crate::engine::metadata::versions::REPLACES_EXPIRED_TOKENS;

/// Bounded because each request is compared with all tokens.
const MAX_TOKENS: usize = 1_000;
/// Bounded because each data node holds all keys, at about 100 bytes each.
const MAX_KEYS: usize = 10_000;

impl Tx<'_> {
    pub(super) fn secure(&mut self, change: &SecurityChange) -> Result<(), Rejection> {
        if self.state.security.row.is_none() && !matches!(change, SecurityChange::Begin(_)) {
            return Err(reject(
                Conflict,
                "the cluster has no security: start its control nodes with --security-dir",
            ));
        }
        match change {
            SecurityChange::Begin(first) => self.begin_security(first)?,
            SecurityChange::CreateToken(token) => self.create_token(token)?,
            SecurityChange::RevokeToken(name) => self.revoke_token(name)?,
            SecurityChange::RecordKey(node, key) => self.record_key(node, *key)?,
            SecurityChange::ClearKey(node) => {
                if !self.clear_key(node) {
                    self.node(node)?;
                }
            }
            SecurityChange::Enforce(enforced) => self.enforce(*enforced),
            SecurityChange::RetireBefore(generation) => self.retire_before(*generation),
            SecurityChange::Move(domain) => self.begin_move(domain)?,
            SecurityChange::FinishMove => self.finish_move()?,
            SecurityChange::Deny(denied) => self.deny(denied)?,
            SecurityChange::Readmit(kind, node) => self.readmit_name(*kind, node)?,
            SecurityChange::ReplaceGossipKey => self.replace_gossip_key()?,
        }
        Ok(())
    }

    pub(super) fn begin_security(&mut self, first: &FirstTokens) -> Result<(), Rejection> {
        let (old, trust) = (&self.state.security, first.trust.clone());
        if old.trust() == Some(&trust) {
            return Ok(());
        }
        if old.is_enforced() {
            return Err(reject(Conflict, "the cluster enforces the security of another directory"));
        }
        let old = std::mem::take(&mut self.state.security);
        self.rows.extend(old.tokens().map(|token| RowId::Token(token.name.clone())));
        self.rows.extend(old.tokens().filter_map(|token| self.state.tables.token_scopes.delete(&token.name)));
        self.rows.extend(old.keys().map(|(node, _)| RowId::NodeKey(node.clone())));
        self.clear_bars();
        let former = old.row.iter().flat_map(|row| [&row.trust].into_iter().chain(&row.former));
        let former: Vec<_> = former.take(MAX_FORMER).cloned().collect();
        let count = if former.contains(&trust) { 0 } else { MAX_TOKENS };
        let row = SecurityRow {
            trust,
            former,
            oldest_ca: 1,
            enforced: false,
            revision: self.revision,
            previous: None,
            gossip_revision: Revision(0),
        };
        self.state.security.row = Some(Arc::new(row));
        self.security_changed(
            RowId::Security,
            "security_begun",
            format!("the cluster has the trust id {}", first.trust),
        );
        first.tokens.iter().take(count).for_each(|token| self.put_token(token));
        Ok(())
    }

    fn create_token(&mut self, token: &TokenRow) -> Result<(), Rejection> {
        let (security, replaced) = (&self.state.security, self.replaced_by(token));
        let is_taken = |other: &&TokenRow| {
            other.sha256 == token.sha256
                || (other.name == token.name && replaced.as_ref() != Some(&other.name))
        };
        if let Some(other) = security.tokens().find(is_taken) {
            return Err(reject(
                Conflict,
                format!("token {} exists: revoke it, or make one of another name", other.name),
            ));
        }
        if let Some(name) = replaced {
            self.state.security.tokens.remove(&name);
            self.rows.extend(self.state.tables.token_scopes.delete(&name));
            self.rows.insert(RowId::Token(name.clone()));
            self.emit(About::default(), Message::ExpiredTokenRemoved { name });
        } else if security.tokens.len() >= MAX_TOKENS {
            return Err(reject(Invalid, format!("a cluster has at most {MAX_TOKENS} tokens: revoke some")));
        }
        self.put_token(token);
        Ok(())
    }

    /// Returns the name of the expired token that is in the way of `token`: the one with its name, or at the limit the one that
    /// expired first. The others stay, so that their holders learn why they are refused, and so that a leader with a wrong clock
    /// can't delete them all.
    fn replaced_by(&self, token: &TokenRow) -> Option<String> {
        if self.state.command_version() < REPLACES_EXPIRED_TOKENS {
            return None;
        }
        let (security, day_ms) = (&self.state.security, self.state.day_ms(self.log_ms()));
        let is_full = security.tokens.len() >= MAX_TOKENS;
        let expired = security.tokens().filter(|other| other.expires_ms.is_some_and(|ms| ms <= day_ms));
        let candidates = expired.filter(|other| is_full || other.name == token.name);
        candidates
            .min_by_key(|other| (other.name != token.name, other.expires_ms))
            .map(|other| other.name.clone())
    }

    fn put_token(&mut self, token: &TokenRow) {
        self.state.security.tokens.insert(token.name.clone(), Arc::new(token.clone()));
        let detail = format!("token {} has the role {}", token.name, token.role);
        self.security_changed(RowId::Token(token.name.clone()), "token_created", detail);
    }

    pub(super) fn revoke_token(&mut self, name: &String) -> Result<(), Rejection> {
        self.state
            .security
            .tokens
            .remove(name)
            .ok_or_else(|| reject(NotFound, format!("there is no token {name}")))?;
        self.rows.extend(self.state.tables.token_scopes.delete(name));
        self.security_changed(
            RowId::Token(name.clone()),
            "token_revoked",
            format!("token {name} was revoked"),
        );
        Ok(())
    }

    fn record_key(&mut self, node: &NodeId, key: Digest) -> Result<(), Rejection> {
        let keys = &mut self.state.security.keys;
        match keys.get(node) {
            Some(recorded) if *recorded == key => Ok(()),
            Some(_) => Err(reject(
                Conflict,
                format!(
                    "another key is recorded for {node}: if it has lost its key, run `ruvector-cluster nodes rekey {node}`"
                ),
            )),
            None if keys.len() >= MAX_KEYS => Err(reject(
                Invalid,
                format!("a cluster records at most {MAX_KEYS} keys: remove or rekey some nodes"),
            )),
            None => {
                keys.insert(node.clone(), key);
                self.security_changed(
                    RowId::NodeKey(node.clone()),
                    "key_recorded",
                    format!("the key of {node} was signed"),
                );
                Ok(())
            }
        }
    }

    /// Refuses the certificates of a removed data node, whichever CA has issued them.
    pub(super) fn lock_out(&mut self, node: &NodeId) {
        self.clear_key(node);
        self.bar_name(NodeKind::Data, node);
    }

    /// Returns whether a key was recorded.
    pub(super) fn clear_key(&mut self, node: &NodeId) -> bool {
        let was_recorded = self.state.security.keys.remove(node).is_some();
        if was_recorded {
            self.security_changed(
                RowId::NodeKey(node.clone()),
                "key_cleared",
                format!("the key of {node} is void"),
            );
        }
        was_recorded
    }

    pub(super) fn enforce(&mut self, enforced: bool) {
        let Some(row) = self.state.security.row.as_mut().filter(|row| row.enforced != enforced) else {
            return;
        };
        Arc::make_mut(row).enforced = enforced;
        if enforced {
            // Until now, a follower may have forwarded the gossip key without TLS.
            self.outdate_gossip_key();
        }
        let (kind, detail) = match enforced {
            true => ("security_enforced", "TLS and roles are enforced"),
            false => ("security_relaxed", "TLS and roles are no longer enforced"),
        };
        self.security_changed(RowId::Security, kind, detail.to_owned());
    }

    fn retire_before(&mut self, generation: u32) {
        let Some(row) = self.state.security.row.as_mut().filter(|row| row.oldest_ca < generation) else {
            return;
        };
        Arc::make_mut(row).oldest_ca = generation;
        self.security_changed(
            RowId::Security,
            "ca_retired",
            format!("the CAs before CA {generation} are void"),
        );
    }

    fn security_changed(&mut self, key: RowId, kind: &str, detail: String) {
        self.state.security.row.iter_mut().for_each(|row| Arc::make_mut(row).revision = self.revision);
        let node = if let RowId::NodeKey(node) = &key { Some(node) } else { None };
        self.event(kind, About { node, ..About::default() }, detail);
        self.rows.extend([key, RowId::Security]);
    }
}
