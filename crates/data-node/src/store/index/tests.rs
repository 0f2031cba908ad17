//! The node gets the same answers from a `ShardIndex` as from the released methods.

use std::sync::Mutex;

use super::*;
use crate::replica::{Key, Value};
use crate::store::View;
use crate::store::row::{Row, Stamp};

/// Implements a database without rows, plus the given methods.
macro_rules! database {
    ($name:ident { $($method:item)* }) => {
        #[allow(deprecated, reason = "one database uses the released methods")]
        impl ShardStore for $name {
            type Options = ();
            type Query = ();
            type Found = ();

            fn open(_: &Path, (): &()) -> Result<Self, StoreFault> {
                Err("the tests build it directly".into())
            }

            fn stamps(&self) -> Result<Vec<Stamp>, StoreFault> {
                Ok(Vec::new())
            }

            fn get(&self, _: &str) -> Result<Option<Value>, StoreFault> {
                Ok(None)
            }

            fn write(&self, _: &[Row], _: &[Key]) -> Result<(), StoreFault> {
                Ok(())
            }

            fn search(_: &View<'_, Self>, (): &()) -> Result<(), StoreFault> {
                Ok(())
            }

            $($method)*
        }
    };
}

/// Records the calls that change its index.
struct Current {
    status: IndexStatus,
    calls: Mutex<Vec<String>>,
}

impl Current {
    fn new(status: IndexStatus) -> Self {
        Self { status, calls: Mutex::default() }
    }

    fn record(&self, call: String) {
        self.calls.lock().unwrap().push(call);
    }
}

impl ShardIndex for Current {
    fn status(&self) -> IndexStatus {
        self.status.clone()
    }

    fn file_bytes(&self) -> u64 {
        100
    }

    fn defer(&self, is_deferred: bool) {
        self.record(format!("defer {is_deferred}"));
    }

    fn export(&self) -> Option<PathBuf> {
        Some("index".into())
    }

    fn import(&self, path: &Path) -> Result<(), StoreFault> {
        self.record(format!("import {}", path.display()));
        Ok(())
    }

    fn inherit(&self, parent: &dyn Any) {
        self.record(format!("inherit {}", parent.downcast_ref::<Self>().unwrap().status.missing_rows));
    }
}

database!(Current {
    fn index(&self) -> Option<&dyn ShardIndex> {
        Some(self)
    }
});

/// A database of a release, which forwards some methods to a current one.
struct Released(Current);

database!(Released {
    fn backlog(&self) -> u64 {
        panic!("it may block, so no heartbeat may wait for it")
    }

    fn cold_rows(&self) -> Option<u64> {
        self.0.cold_rows()
    }

    fn search_fault(&self) -> Option<SearchFault> {
        self.0.search_fault()
    }

    fn index_bytes(&self) -> u64 {
        self.0.index_bytes()
    }
});

/// Returns what a heartbeat reads.
fn report(database: &impl ShardStore) -> (Option<u64>, bool, u64, Option<SearchFault>) {
    let (rows, bytes) = (database.missing_index_rows(), database.index_file_bytes());
    (rows, database.has_optional_index(), bytes, database.index_fault())
}

#[test]
fn required_index_is_awaited_and_never_transferred() {
    let fault = Some(SearchFault::Failed("broken".to_owned()));
    let database = Current::new(IndexStatus { fault: fault.clone(), ..IndexStatus::required(5) });
    assert_eq!(report(&database), (Some(5), false, 0, fault));
    assert_eq!((database.awaited_index_rows(), database.index_backlog()), (Some(5), 5));
    database.expect_index();
    database.start_index_from(&database);
    assert_eq!(database.export_index_file(), None);
    assert!(database.calls.lock().unwrap().is_empty());
}

#[test]
fn optional_index_is_transferred_and_never_awaited() {
    let database = Current::new(IndexStatus { backlog: 3, ..IndexStatus::optional(0) });
    assert_eq!(report(&database), (Some(0), true, 100, None));
    assert_eq!((database.awaited_index_rows(), database.index_backlog()), (None, 3));
    database.expect_index();
    database.start_index_from(&Current::new(IndexStatus::optional(7)));
    database.import_index_file(&database.export_index_file().unwrap()).unwrap();
    assert_eq!(*database.calls.lock().unwrap(), ["defer true", "inherit 7", "defer false", "import index"]);
}

#[test]
fn released_database_gets_only_the_calls_that_it_overrides() {
    let fault = Some(SearchFault::Behind("late".to_owned()));
    let database = Released(Current::new(IndexStatus { fault: fault.clone(), ..IndexStatus::optional(5) }));
    assert_eq!(report(&database), (Some(5), true, 100, fault));
    assert_eq!((database.awaited_index_rows(), database.export_index_file()), (None, None));
    assert_eq!(database.import_index_file(Path::new("index")).unwrap_err().to_string(), NO_IMPORT);

    let database = Released(Current::new(IndexStatus::required(5)));
    assert_eq!(report(&database), (None, false, 0, None));
}
