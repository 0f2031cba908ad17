//! Applies the changes of a cluster whose certificates come from an external CA: the move to that CA, and the *bars*.
//!
//! The cluster can't revoke such a certificate, so it refuses one that is still valid. Removing a node bars its name, and a denial
//! bars a public key. Bars reach the nodes in the roster, so each change here raises the security revision.
//!
//! Caveat: the gossip key is a secret, and is never in the log. The state has only the revision at which it must be replaced.

use std::sync::Arc;

use ruvector_cluster_protocol::ids::NodeId;
use ruvector_cluster_protocol::wire::security::{NodeKind, Role, Trust};

use super::tx::{About, Tx, cut};
use crate::engine::metadata::messages::{CaMessage, CaReason, Message, Reason};
use crate::engine::metadata::outcome::Rejection;
use crate::engine::metadata::rows::RowId;
use crate::engine::metadata::security::{DeniedRow, MAX_DENIED_KEYS, MAX_FORMER, MAX_REMOVED_NAMES};

impl Tx<'_> {
    /// Makes `domain` the cluster's trust id. The tokens and the recorded keys stay, since nodes still accept the built-in CA.
    pub(super) fn begin_move(&mut self, domain: &Trust) -> Result<(), Rejection> {
        if !domain.is_domain() {
            return Err(Reason::Ca(CaReason::NotADomain { trust: domain.clone() }).into());
        }
        let Some(row) = self.state.security.row.as_mut().filter(|row| row.trust != *domain) else {
            return Ok(());
        };
        if row.trust.is_domain() {
            return Err(Reason::Ca(CaReason::OtherDomain { committed: row.trust.clone() }).into());
        }
        let row = Arc::make_mut(row);
        let previous = std::mem::replace(&mut row.trust, domain.clone());
        row.former.insert(0, previous.clone());
        row.former.truncate(MAX_FORMER);
        row.previous = Some(previous);
        self.roster_changed(None, CaMessage::MoveBegun { trust: domain.clone() });
        Ok(())
    }

    /// Retires the built-in CA, and revokes the join tokens. The recorded keys admit nobody any more. They stay, because one of
    /// them marks the data node of an embedded cluster.
    pub(super) fn finish_move(&mut self) -> Result<(), Rejection> {
        self.require_domain()?;
        let Some(row) = self.state.security.row.as_mut().filter(|row| row.previous.is_some()) else {
            return Ok(());
        };
        Arc::make_mut(row).previous = None;
        self.roster_changed(None, CaMessage::MoveFinished);
        let join_tokens = self.state.security.tokens().filter(|token| token.role == Role::Join);
        let names: Vec<String> = join_tokens.map(|token| token.name.clone()).collect();
        names.iter().try_for_each(|name| self.revoke_token(name))
    }

    /// Bars a key, and drops the denials of expired certificates.
    pub(super) fn deny(&mut self, denied: &DeniedRow) -> Result<(), Rejection> {
        self.require_domain()?;
        let key = String::from(denied.key);
        let table = &self.state.tables.denied_keys;
        // Several certificates may have one key. The denial lasts until the last of them expires.
        if table.get(&key).is_some_and(|known| known.until_ms >= denied.until_ms) {
            return Ok(());
        }
        let day_ms = self.state.day_ms(self.log_ms());
        let expired = table.iter().filter(|(_, row)| row.until_ms < day_ms);
        let expired: Vec<String> = expired.map(|(key, _)| key.clone()).collect();
        if table.len() >= MAX_DENIED_KEYS && expired.is_empty() && !table.contains(&key) {
            return Err(Reason::Ca(CaReason::TooManyDenials { limit: MAX_DENIED_KEYS }).into());
        }
        for key in &expired {
            self.rows.extend(self.state.tables.denied_keys.delete(key));
        }
        let subject = cut(denied.subject.clone());
        let row = DeniedRow { key: denied.key, subject: subject.clone(), until_ms: denied.until_ms };
        let id = self.state.tables.denied_keys.put(key, Arc::new(row));
        self.changed(id);
        // The holder of the leaked key may have fetched the gossip key.
        self.outdate_gossip_key();
        self.roster_changed(None, CaMessage::KeyDenied { subject });
        Ok(())
    }

    /// Bars the name of a removed node, if the CA is external. Forgets the oldest removal if the table is full.
    pub(super) fn bar_name(&mut self, kind: NodeKind, node: &NodeId) {
        if !self.state.security.has_domain() {
            return;
        }
        let name = kind.qualified(node.as_str());
        let table = &self.state.tables.removed_names;
        if table.len() >= MAX_REMOVED_NAMES
            && !table.contains(&name)
            && let Some((oldest, _)) = table.iter().min_by_key(|(_, revision)| **revision)
        {
            let oldest = oldest.clone();
            self.rows.extend(self.state.tables.removed_names.delete(&oldest));
            self.roster_changed(None, CaMessage::NameForgotten { name: oldest, limit: MAX_REMOVED_NAMES });
        }
        let id = self.state.tables.removed_names.put(name, self.revision);
        self.changed(id);
        self.roster_changed(Some(node), CaMessage::NameBarred { kind, node: node.clone() });
    }

    /// Returns whether the name was barred.
    pub(super) fn unbar_name(&mut self, kind: NodeKind, node: &NodeId) -> bool {
        let Some(id) = self.state.tables.removed_names.delete(&kind.qualified(node.as_str())) else {
            return false;
        };
        self.changed(id);
        self.roster_changed(Some(node), CaMessage::NameReadmitted { kind, node: node.clone() });
        true
    }

    pub(super) fn readmit_name(&mut self, kind: NodeKind, node: &NodeId) -> Result<(), Rejection> {
        if self.unbar_name(kind, node) {
            return Ok(());
        }
        Err(Reason::Ca(CaReason::NotBarred { kind, node: node.clone() }).into())
    }

    /// Deletes all bars, for a cluster that begins with another trust id.
    pub(super) fn clear_bars(&mut self) {
        let tables = &mut self.state.tables;
        for (name, _) in tables.removed_names.owned() {
            self.rows.extend(tables.removed_names.delete(&name));
        }
        for (key, _) in tables.denied_keys.owned() {
            self.rows.extend(tables.denied_keys.delete(&key));
        }
    }

    pub(super) fn replace_gossip_key(&mut self) -> Result<(), Rejection> {
        self.require_domain()?;
        self.outdate_gossip_key();
        self.roster_changed(None, CaMessage::GossipKeyReplaced);
        Ok(())
    }

    /// Makes the leader generate another gossip key, if the CA is external. The caller reports the security row as changed.
    pub(super) fn outdate_gossip_key(&mut self) {
        if let Some(row) = self.state.security.row.as_mut().filter(|row| row.trust.is_domain()) {
            Arc::make_mut(row).gossip_revision = self.revision;
        }
    }

    fn require_domain(&self) -> Result<(), Rejection> {
        if self.state.security.has_domain() { Ok(()) } else { Err(Reason::Ca(CaReason::BuiltIn).into()) }
    }

    /// Raises the security revision, so that nodes fetch the roster, and emits the event.
    fn roster_changed(&mut self, node: Option<&NodeId>, message: CaMessage) {
        if let Some(row) = &mut self.state.security.row {
            Arc::make_mut(row).revision = self.revision;
        }
        self.changed(RowId::Security);
        self.emit(About { node, ..About::default() }, Message::Ca(message));
    }
}
