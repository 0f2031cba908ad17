//! Identifies a state, so that the control nodes can later tell whether it is in their past. If a data node
//! has seen a state that is not, the control nodes' disks were rolled back.
//!
//! A revision alone is not enough, because a rolled-back cluster issues the lost revisions again. So the id
//! also has the revision and the log time of the state's newest event. Once two histories have diverged,
//! their events differ.
//!
//! Caveat: if that event is no longer retained, only the revisions are compared.

use ruvector_cluster_protocol::hashing::hash_of_key;
use ruvector_cluster_protocol::ids::{Revision, ShardId};

use super::Metadata;
use super::versions::KNOWS_STATE_IDS;

impl Metadata {
    /// Returns the id of this state: `REVISION.EVENT_REVISION.EVENT_TIME.CHECKSUM`.
    pub(crate) fn state_id(&self) -> Option<String> {
        let event = self.events.newest().filter(|_| self.command_version() >= KNOWS_STATE_IDS)?;
        self.with_checksum(&format!("{}.{}.{}", self.revision(), event.revision, event.at_ms))
    }

    fn with_checksum(&self, fields: &str) -> Option<String> {
        let checksum = hash_of_key(&format!("{}.{fields}", self.founded()?.cluster_id));
        Some(format!("{fields}.{checksum:x}"))
    }

    /// Returns the revision of `state_id`, if this cluster has issued that id but doesn't have the state in
    /// its past. Ignores a damaged id, and one from before a restore.
    pub(crate) fn lost_revision(&self, state_id: &str) -> Option<Revision> {
        let (fields, _) = state_id.rsplit_once('.')?;
        if self.with_checksum(fields)? != state_id {
            return None;
        }
        let mut numbers = fields.split('.').map_while(|field| field.parse::<u64>().ok());
        let (revision, event_revision) = (Revision(numbers.next()?), Revision(numbers.next()?));
        let event_ms = numbers.next()?;
        let has_event = self
            .events
            .from(event_revision)
            .next()
            .is_some_and(|event| (event.row.revision, event.row.at_ms) == (event_revision, event_ms));
        let was_newest = self.events(event_revision, 1).all(|next| next.revision > revision);
        let is_comparable = event_revision > self.events_compacted_below();
        let has_diverged = is_comparable && !(has_event && was_newest);
        (revision > self.revision() || has_diverged).then_some(revision)
    }

    /// Whether this state lacks the cut by which a data node of this cluster has split off `shard`. A cut
    /// from before a restore doesn't count, since the cluster may have resumed without it. Neither does an
    /// id that a purged collection may have had.
    pub(crate) fn has_lost_split(&self, shard: ShardId) -> bool {
        let may_be_purged = || {
            self.tables.last_collection_shard.row().is_some_and(|last| shard <= *last)
                && self.active_splits().all(|(_, split)| split.into != shard)
        };
        self.shard(shard).is_none() && !self.is_id_of_earlier_generation(shard) && !may_be_purged()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::metadata::{COMMAND_VERSION, Command, LogEntry, Settings, apply_log_entry};

    fn after(state: &Metadata, time_ms: u64, command: Command) -> Metadata {
        let entry = LogEntry { version: COMMAND_VERSION, actor: "test".to_owned(), key: None, command };
        let mut next = state.clone();
        apply_log_entry(&mut next, state.revision().0 + 1, time_ms, &entry).outcome.result.unwrap();
        next
    }

    #[test]
    fn rollback_is_detected_even_after_the_revision_has_caught_up() {
        let settings = Settings {
            num_shards: 2,
            replication_factor: 1,
            failure_timeout_ms: 5_000,
            lease_ms: 4_000,
            heartbeat_interval_ms: 1_000,
        };
        let changed =
            |state: &Metadata, time_ms| after(state, time_ms, Command::SetPaused { paused: !state.paused() });
        let old = after(
            &Metadata::new(),
            1,
            Command::Bootstrap { cluster_id: "c".to_owned(), settings, first_tokens: None },
        );
        let (seen, diverged) = (changed(&old, 2), changed(&changed(&old, 3), 4));
        let id = seen.state_id().unwrap();
        assert_eq!(seen.lost_revision(&id), None);
        assert_eq!(changed(&seen, 3).lost_revision(&id), None);
        assert_eq!(old.lost_revision(&id), Some(seen.revision()));
        assert_eq!(diverged.lost_revision(&id), Some(seen.revision()));
        assert_eq!(old.lost_revision(&format!("9{id}")), None, "a damaged id");

        let restored = old.restored_as(&old.restored_id(1, 1).unwrap()).unwrap().unwrap();
        assert_eq!(restored.lost_revision(&id), None);
        assert!(old.has_lost_split(ShardId(2)) && !restored.has_lost_split(ShardId(2)));
    }
}
