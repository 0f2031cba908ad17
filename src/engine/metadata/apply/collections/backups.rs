//! Records when the last complete backup of a collection started. No decision depends on that time.
//!
//! It is stored as log time, which never goes back. So a clock that was ahead once can't hide the backups after its correction.

use ruvector_cluster_protocol::ids::CollectionId;

use crate::engine::metadata::Rejection;
use crate::engine::metadata::apply::tx::{About, Tx};
use crate::engine::metadata::messages::CollectionMessage;

impl Tx<'_> {
    pub(super) fn record_backup(&mut self, id: CollectionId, started_ms: u64) -> Result<(), Rejection> {
        self.require_serving()?;
        let name = self.collection_named(&format!("@{id}"))?.name.clone();
        let started_ms = started_ms.min(self.log_ms());
        if Some(started_ms) > self.state.last_backup_ms(id) {
            let row = self.state.tables.backups.put(id, started_ms);
            self.changed(row);
            self.emit(About::default(), CollectionMessage::BackedUp { name, id });
        }
        Ok(())
    }
}
