//! Holds what the indexes of a node share: the program, the limits on background calls, and the connections for validation.

use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use ruvector_cluster_data_node::unstable::{Permit, Permits, Tenant};
use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::recurring::Recurring;
use ruvector_cluster_server::json::JsonText;
use serde_json::value::RawValue;
use tokio::sync::Semaphore;

use super::{Collection, Index};
use crate::now_ms;
use crate::program::{CallError, Connection, Failure, Link, Program};
use crate::protocol::{Done, Request};

/// How many indexes are opened at once.
pub(super) const MAX_OPENS: u32 = 8;
/// How many requests of one tenant are validated at once. The node allows twice as many, so that a slow tenant delays no
/// other. A collection with as many late validations gets no further ones.
const MAX_VALIDATIONS: usize = 4;
/// How often an empty validation shows that the program doesn't hang.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How many queries of a lone tenant may have started, for each core. The node allows half as many again, and the data node
/// library has as many threads for searches that pause.
const QUERIES_PER_CORE: usize = 12;

pub(super) static CORES: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, NonZeroUsize::get));

pub(crate) struct Indexes {
    pub(crate) program: Arc<Program>,
    pub(crate) rejected_rows: Counter,
    validations: Permits,
    /// A thousand indexes that were all rebuilt at once would slow each other down beyond the timeout.
    pub(super) opens: Semaphore,
    pub(super) batches: Semaphore,
    pub(super) queries: Permits,
    all: Mutex<Vec<Weak<Index>>>,
    idle_validators: Mutex<Vec<Connection>>,
    late_validators: Mutex<Vec<(CollectionId, Connection)>>,
    rejections: Recurring,
}

impl Indexes {
    pub(crate) fn new(program: Arc<Program>) -> Arc<Self> {
        let (rejected_rows, all, idle_validators, rejections) = Default::default();
        let (validations, opens, batches) = (
            Permits::new(MAX_VALIDATIONS),
            Semaphore::new(MAX_OPENS as usize),
            Semaphore::new((*CORES).clamp(2, 8)),
        );
        let indexes = Arc::new(Self {
            program,
            rejected_rows,
            validations,
            opens,
            batches,
            queries: Permits::new(*CORES * QUERIES_PER_CORE),
            all,
            idle_validators,
            late_validators: Mutex::default(),
            rejections,
        });
        let probing = indexes.clone();
        if let Err(error) =
            std::thread::Builder::new().name("probe".to_owned()).spawn(move || probing.probe())
        {
            tracing::warn!(%error, "cannot start a thread, so a hanging program is found only by the next request");
        }
        indexes
    }

    /// Notices a hanging program even without traffic, so that health doesn't claim that it serves.
    fn probe(&self) {
        while !self.program.is_stopping() {
            std::thread::sleep(PROBE_INTERVAL);
            self.late_validators.lock().retain_mut(|(_, connection)| connection.is_still_late());
            let Some(mut connection) = self.program.link().ok().and_then(|link| self.validator(&link).ok())
            else {
                continue;
            };
            connection.call::<Done>(&Request::Validate { config: RawValue::NULL, values: &[] }).ok();
            connection.finish::<Done>().ok();
            self.idle_validators.lock().push(connection);
        }
    }

    fn validator(&self, link: &Arc<Link>) -> Result<Connection, CallError> {
        let mut idle = std::iter::from_fn(|| self.idle_validators.lock().pop());
        idle.find(|idle| Arc::ptr_eq(idle.link(), link)).map_or_else(|| link.connect(), Ok)
    }

    /// Waits until a request of `collection` and `partition` may be validated.
    pub(crate) async fn validation_permit(
        &self,
        collection: CollectionId,
        partition: Option<&str>,
    ) -> Option<Permit> {
        self.validations.acquire(Tenant::new(collection, (), (), partition)).await
    }

    /// Asks the program whether it can index `values`. Blocks.
    pub(crate) fn validate(
        &self,
        collection: CollectionId,
        config: &RawValue,
        values: &[JsonText<&str>],
    ) -> Result<(), CallError> {
        let unsent = |why: String| CallError::Unsent(Failure::Broke(why));
        let link = self.program.link().map_err(unsent)?;
        if let Some(why) = link.stall() {
            return Err(unsent(why));
        }
        if self.late_validators.lock().iter().filter(|(id, _)| *id == collection).count() >= MAX_VALIDATIONS {
            return Err(unsent(
                "the program is still validating earlier values of this collection".to_owned(),
            ));
        }
        let mut connection = self.validator(&link).map_err(|error| unsent(error.to_string()))?;
        let validated = connection.call::<Done>(&Request::Validate { config, values });
        if connection.is_late() {
            self.late_validators.lock().push((collection, connection));
        } else {
            self.idle_validators.lock().push(connection);
        }
        validated.map(drop)
    }

    /// Whether another collection has rows here, and an index that works apart from the program's restarts.
    pub(super) fn serves_others(&self, collection: &Arc<Collection>) -> bool {
        self.all.lock().iter().filter_map(Weak::upgrade).any(|index| {
            let is_other = !Arc::ptr_eq(&index.collection, collection);
            is_other && index.is_in_use() && index.rows.count() > 0 && index.backlog.lock().failure.is_none()
        })
    }

    /// Returns the number of keys that wait for an index.
    pub(crate) fn backlog(&self) -> u64 {
        self.all.lock().iter().filter_map(Weak::upgrade).map(|index| index.lacking_keys()).sum()
    }

    /// Returns why the node is not ready, apart from its failing copies. Probes are unauthenticated, so this never quotes the
    /// program.
    pub(crate) fn unready_reason(&self) -> Option<&'static str> {
        let Ok(link) = self.program.link() else { return Some("its program is not running") };
        let all: Vec<_> = self.all.lock().iter().filter_map(Weak::upgrade).collect();
        if all.iter().any(|index| index.is_loading()) {
            return Some("its indexes are being filled");
        }
        // A program that crashes at its first call is connected for a moment in every run.
        let has_rows = all.iter().any(|index| index.is_in_use() && index.rows.count() > 0);
        (has_rows && link.is_on_trial()).then_some("its program has just started, and no index works yet")
    }

    pub(super) fn register(&self, index: &Arc<Index>) {
        let mut all = self.all.lock();
        all.retain(|index| index.strong_count() > 0);
        all.push(Arc::downgrade(index));
    }

    /// Records `count` rejected rows, of which `keys` are the first.
    pub(super) fn count_rejected(&self, dir: &Path, keys: &[String], count: usize) {
        self.rejected_rows.inc_by(count as u64);
        if count > 0
            && let Some(times) = self.rejections.came(now_ms())
        {
            tracing::warn!(dir = %dir.display(), count, ?keys, times, "the program rejected rows; they stay stored, but no query finds them");
        }
    }
}
