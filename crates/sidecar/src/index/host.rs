//! Holds what the indexes of a node share: the program, the limits on background calls, and the connections for validation.

use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use ruvector_cluster_protocol::recurring::Recurring;
use serde_json::value::RawValue;
use tokio::sync::Semaphore;

use super::Index;
use crate::now_ms;
use crate::program::{CallError, Connection, Failure, Program};
use crate::protocol::{Done, Request};

/// How many indexes are opened at once.
const MAX_OPENS: usize = 8;
/// How many requests are validated at once.
const MAX_VALIDATIONS: usize = 4;
/// How often an empty validation shows that the program doesn't hang.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Indexes {
    pub(crate) program: Arc<Program>,
    pub(crate) rejected_rows: Counter,
    pub(crate) validations: Arc<Semaphore>,
    /// A thousand indexes that were all rebuilt at once would slow each other down beyond the timeout.
    pub(super) opens: Semaphore,
    pub(super) batches: Semaphore,
    all: Mutex<Vec<Weak<Index>>>,
    idle_validators: Mutex<Vec<Connection>>,
    rejections: Recurring,
}

impl Indexes {
    pub(crate) fn new(program: Arc<Program>) -> Arc<Self> {
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let (rejected_rows, all, idle_validators, rejections) = Default::default();
        let (validations, opens, batches) = (
            Arc::new(Semaphore::new(MAX_VALIDATIONS)),
            Semaphore::new(MAX_OPENS),
            Semaphore::new(cores.clamp(2, 8)),
        );
        let indexes = Arc::new(Self {
            program,
            rejected_rows,
            validations,
            opens,
            batches,
            all,
            idle_validators,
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
            // A program may be blocked while it opens an index, which has its own timeout.
            if self.opens.available_permits() == MAX_OPENS {
                self.validate(RawValue::NULL, &[]).ok();
            }
        }
    }

    /// Asks the program whether it can index `values`. Blocks.
    pub(crate) fn validate(&self, config: &RawValue, values: &[&RawValue]) -> Result<(), CallError> {
        let link = self.program.link().map_err(|why| CallError::Unsent(Failure::Broke(why)))?;
        let idle =
            std::iter::from_fn(|| self.idle_validators.lock().pop()).find(|idle| idle.belongs_to(&link));
        let mut connection = idle.map_or_else(|| link.connect(), Ok)?;
        let validated = connection.call::<Done>(&Request::Validate { config, values });
        self.idle_validators.lock().push(connection);
        validated.map(drop)
    }

    /// Returns the number of keys that wait for an index.
    pub(crate) fn backlog(&self) -> u64 {
        self.all.lock().iter().filter_map(Weak::upgrade).map(|index| index.lacking_keys()).sum()
    }

    /// Whether any index has yet to get the rows that the node started with.
    pub(crate) fn is_loading(&self) -> bool {
        self.all.lock().iter().filter_map(Weak::upgrade).any(|index| index.is_loading())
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
