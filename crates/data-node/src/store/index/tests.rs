//! Tests which calls a required and an optional index get.

use std::sync::Mutex;

use super::*;
use crate::replica::{Key, Value};
use crate::store::View;
use crate::store::row::{Row, Stamp};

/// A database without rows, which records the calls that change its index.
struct Database {
    status: IndexStatus,
    calls: Mutex<Vec<String>>,
}

impl Database {
    fn new(status: IndexStatus) -> Self {
        Self { status, calls: Mutex::default() }
    }

    fn record(&self, call: String) {
        self.calls.lock().unwrap().push(call);
    }
}

impl ShardIndex for Database {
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

impl ShardStore for Database {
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

    fn index(&self) -> Option<&dyn ShardIndex> {
        Some(self)
    }
}

#[test]
fn required_index_is_awaited_and_never_transferred() {
    let failed = Some(SearchFault::Failed("broken".to_owned()));
    let database = Database::new(IndexStatus { fault: failed.clone(), ..IndexStatus::required(5) });
    assert_eq!((missing_rows(&database), awaited_rows(&database), backlog(&database)), (Some(5), Some(5), 5));
    assert_eq!(fault(&database), failed);
    assert!(optional(&database).is_none());
    defer(&database, true);
    start_from(&database, &database);
    assert_eq!(import(&database, Path::new("index")).unwrap_err().to_string(), NO_IMPORT);
    assert!(database.calls.lock().unwrap().is_empty());
}

#[test]
fn optional_index_is_transferred_and_never_awaited() {
    let database = Database::new(IndexStatus { backlog: 3, ..IndexStatus::optional(0) });
    assert_eq!((missing_rows(&database), awaited_rows(&database), backlog(&database)), (Some(0), None, 3));
    assert_eq!(fault(&database), None);
    let index = optional(&database).unwrap();
    assert_eq!(index.file_bytes(), 100);
    defer(&database, true);
    start_from(&database, &Database::new(IndexStatus::optional(7)));
    import(&database, &index.export().unwrap()).unwrap();
    assert_eq!(*database.calls.lock().unwrap(), ["defer true", "inherit 7", "defer false", "import index"]);
}
