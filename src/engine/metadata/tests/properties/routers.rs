//! Routers that follow `GET /v1/map/changes`: after each response, a router has exactly the map of that revision.

use ruvector_cluster_protocol::map::CompactMap;
use ruvector_cluster_protocol::wire::FullShardMap;

use crate::engine::metadata::view::{self, ChangedRows, Noted};
use crate::engine::metadata::{Metadata, Modified};

/// After how many entries each router gets a response.
const PERIODS: [u64; 3] = [1, 7, 40];

/// Each router's map, and the rows that have changed since.
#[derive(Default)]
pub(super) struct Routers(Vec<(CompactMap, ChangedRows)>);

impl Routers {
    /// Makes all read the whole map, as they do after a 410.
    pub(super) fn reload(&mut self, state: &Metadata) {
        let loaded = whole_map(state).into_iter().flat_map(|map| PERIODS.map(|_| map.clone()));
        self.0 = loaded.map(|map| (map, ChangedRows::default())).collect();
    }

    /// Follows the entry at `index`, which has led to `state`.
    pub(super) fn follow(&mut self, state: &Metadata, index: u64, changes: &[Modified], at: &str) {
        if changes.contains(&Modified::Founded) || state.replication_changed_at() == Some(state.revision()) {
            return self.reload(state);
        }
        let Some(whole) = whole_map(state) else { return };
        let in_map = changes.iter().filter(|_| state.map_revision() == state.revision());
        let noted: Vec<Noted> = in_map.filter_map(|change| Noted::capture(state, change)).collect();
        for ((map, changed), period) in self.0.iter_mut().zip(PERIODS) {
            noted.iter().for_each(|change| change.add_to(changed));
            if index.is_multiple_of(period) {
                let response = view::map_changes(state, map.revision, std::mem::take(changed));
                if response.generation > map.generation {
                    // The router reads the whole map.
                    *map = whole.clone();
                    continue;
                }
                let response = serde_json::from_slice(&serde_json::to_vec(&response).unwrap()).unwrap();
                *map = map.with_changes(&response);
                assert_eq!(map.to_full(), whole.to_full(), "a router that asks every {period} entries, {at}");
            }
        }
    }
}

fn whole_map(state: &Metadata) -> Option<CompactMap> {
    let json = serde_json::to_vec(&view::map(state)?).unwrap();
    Some(CompactMap::from_full(FullShardMap::from_json(&json).unwrap()))
}
