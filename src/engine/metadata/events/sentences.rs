//! Reads values from the events of command versions 1 to 7. Those are stored as sentences, which never change.

use super::StoredEvent;

impl StoredEvent {
    /// Returns the name of the token, if the event is its revocation.
    pub(super) fn revoked_token(&self) -> Option<&str> {
        if self.row.kind != "token_revoked" {
            return None;
        }
        self.row.detail.strip_prefix("token ")?.strip_suffix(" was revoked")
    }

    /// Returns the part of a `place_changed` event that names the locations, without its counts of copies.
    pub(in crate::engine::metadata) fn locations(&self) -> &str {
        let detail = &self.row.detail;
        detail.rsplit_once(": of its ").map_or(detail, |(locations, _)| locations)
    }
}
