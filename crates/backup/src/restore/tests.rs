//! Tests the listing and the writes against a collection in memory. tests/cluster/vector_backups.rs has real clusters.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use bytes::Bytes;
use ruvector_cluster_protocol::hashing::Partition;
use ruvector_cluster_protocol::ids::Position;
use ruvector_cluster_server::raw::{Key, MissingRow, RowPage, RowState, digest_of};
use ruvector_cluster_server::refusal::Refusal;

use super::compare::bucket_of;
use super::destination::Destination;
use super::list::Origin;
use super::source::{BATCH_ROWS, batches};
use super::write::write_rows;
use super::*;
use crate::catalog::tests::{PACE, catalog_of, error_of, rows, write_backup};
use crate::client::RequestError;
use crate::kind::Row;

#[derive(Default)]
struct Memory {
    rows: RefCell<BTreeMap<Key, RowState>>,
    /// A write with this key fails.
    failing: Cell<Option<&'static str>>,
    /// A write with one of these keys is refused as invalid.
    invalid: Vec<&'static str>,
}

impl Memory {
    fn with(rows: &[Row]) -> Self {
        let rows = rows.iter().map(|row| (Key::from(row.key.as_str()), present(&row.value)));
        Self { rows: RefCell::new(rows.collect()), ..Self::default() }
    }

    fn get(&self, key: &str) -> RowState {
        self.rows.borrow().get(key).copied().unwrap_or(RowState::Absent)
    }

    fn set(&self, key: &str, state: RowState) {
        self.rows.borrow_mut().insert(key.into(), state);
    }
}

impl Destination for Memory {
    async fn states(&self, keys: Vec<Key>) -> anyhow::Result<Vec<RowState>> {
        Ok(keys.iter().map(|key| self.get(key)).collect())
    }

    async fn write_missing(&self, rows: Vec<MissingRow>) -> anyhow::Result<Vec<Key>> {
        ensure!(rows.iter().all(|row| Some(&*row.key) != self.failing.get()), "unavailable");
        if rows.iter().any(|row| self.invalid.iter().any(|key| **key == *row.key)) {
            let refusal =
                Refusal { no_effect: true, refused_field: Some("rows".to_owned()), ..Refusal::default() };
            return Err(rejection("empty", refusal));
        }
        let mut skipped = Vec::new();
        for MissingRow { key, value, lost_at } in rows {
            if self.get(&key) == lost_at.map_or(RowState::Absent, |stamp| RowState::Lost { stamp }) {
                self.set(&key, present(&value));
            } else {
                skipped.push(key);
            }
        }
        Ok(skipped)
    }

    async fn scan(
        &self,
        _: Option<&Partition>,
        _: usize,
        visit: &impl AsyncFn(&RowPage) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let all = self.rows.borrow().clone();
        let intact = all.into_iter().filter(|(_, state)| matches!(state, RowState::Present { .. }));
        visit(&RowPage { rows: intact.map(|(key, _)| (key, Bytes::new())).collect(), ..RowPage::default() })
            .await
    }
}

fn rejection(detail: &str, refusal: Refusal) -> anyhow::Error {
    RequestError::Rejected {
        status: http::StatusCode::UNPROCESSABLE_ENTITY,
        detail: detail.to_owned(),
        refusal,
    }
    .into()
}

fn present(value: &[u8]) -> RowState {
    RowState::Present { digest: digest_of(value) }
}

fn lost(n: u64) -> RowState {
    RowState::Lost { stamp: Position { n, ..Position::default() } }
}

async fn backup_of(segments: &[Vec<Row>]) -> (tempfile::TempDir, Catalog) {
    let dir = tempfile::tempdir().unwrap();
    write_backup(dir.path(), 1, segments);
    let catalog = catalog_of(dir.path()).await;
    (dir, catalog)
}

async fn source_of(catalog: &Catalog) -> Source<'_> {
    let request = Request { program: "vector-node", ..Request::default() };
    let choice = select::select(&[&catalog.folders[0]], &request).unwrap().choices.remove(0);
    Source::open(catalog, choice, PACE, "point").await.unwrap()
}

async fn listed(source: &Source<'_>, memory: &Memory, other_rows: OtherRows) -> anyhow::Result<List> {
    let mut list = List::temporary(None, source.origin());
    compare::list_missing(source, memory, &mut list, other_rows).await.map(|()| list)
}

#[tokio::test]
async fn plain_restore_completes_any_subset() {
    let (_dir, catalog) = backup_of(&[rows(0..3), Vec::new(), rows(3..6)]).await;
    let source = source_of(&catalog).await;
    for range in [0..0, 1..4, 3..6, 0..6] {
        let (present, memory) = (range.len() as u64, Memory::with(&rows(range)));
        let mut list = listed(&source, &memory, OtherRows::Refused).await.unwrap();
        let tally = write_rows(&source, &memory, Some(&mut list)).await.unwrap();
        assert_eq!(tally, Tally { present, restored: 6 - present, ..Tally::default() });
        assert_eq!(memory.rows, Memory::with(&rows(0..6)).rows);
    }
}

#[tokio::test]
async fn plain_restore_refuses_any_other_row() {
    let (_dir, catalog) = backup_of(&[rows(0..3)]).await;
    let source = source_of(&catalog).await;
    let beside =
        |key: &str| (0..u32::MAX).map(|n| n.to_string()).find(|other| bucket_of(other) == bucket_of(key));
    for key in ["k1", "other", &beside("k0").unwrap(), &beside("k2").unwrap()] {
        let memory = Memory::with(&rows(0..2));
        memory.set(key, present(b"other"));
        let error = error_of(listed(&source, &memory, OtherRows::Refused).await);
        assert!(error.contains(&format!("such as the point {key:?}")), "{error}");
    }
}

#[tokio::test]
async fn only_rows_that_stay_missing_are_written() {
    use RowState::{Absent, Unreadable};
    let newer = present(b"newer");
    // Each row's state at the listing, before the writes, and after them.
    let cases = [
        (Absent, Absent, present(b"0")),
        (lost(1), lost(1), present(b"1")),
        (newer, newer, newer),
        (newer, Absent, Absent),
        (Absent, newer, newer),
        (lost(1), lost(2), lost(2)),
        (lost(1), Absent, Absent),
        (lost(1), Unreadable, Unreadable),
        (Unreadable, lost(1), lost(1)),
    ];
    let (_dir, catalog) = backup_of(&[rows(0..cases.len())]).await;
    let (source, memory) = (source_of(&catalog).await, Memory::default());
    let each = || rows(0..cases.len()).into_iter().zip(cases);
    each().for_each(|(row, (state, ..))| memory.set(&row.key, state));
    let mut list = listed(&source, &memory, OtherRows::Allowed).await.unwrap();
    each().for_each(|(row, (_, state, _))| memory.set(&row.key, state));
    let tally = write_rows(&source, &memory, Some(&mut list)).await.unwrap();
    each().for_each(|(row, (.., state))| assert_eq!(memory.get(&row.key), state, "{}", row.key));
    assert_eq!(tally.restored, 2);
    assert_eq!(
        tally.remarks("point"),
        "; it already had 2; 1 replaced lost point; 3 changed meanwhile; 2 unreadable"
    );
}

#[tokio::test]
async fn resume_of_missing_undoes_no_delete() {
    let (dir, catalog) = backup_of(&[rows(0..BATCH_ROWS + 3)]).await;
    let (source, memory) = (source_of(&catalog).await, Memory::with(&rows(0..1)));
    let open = || List::durable(Some(dir.path()), "c", CollectionId(1), source.origin());
    let mut list = open().unwrap();
    assert!(error_of(open()).contains("is running"));
    compare::list_missing(&source, &memory, &mut list, OtherRows::Allowed).await.unwrap();
    list.seal().unwrap();
    memory.failing.set(Some("k1002"));
    write_rows(&source, &memory, Some(&mut list)).await.unwrap_err();
    drop(list);

    // The collection had the first row all along, and the first run has restored the second.
    memory.set("k0", RowState::Absent);
    memory.set("k1", RowState::Absent);
    memory.failing.set(None);
    let mut list = open().unwrap();
    assert!(list.is_sealed());
    let tally = write_rows(&source, &memory, Some(&mut list)).await.unwrap();
    assert_eq!(tally, Tally { restored: 2, present: 1_001, ..Tally::default() });
    assert_eq!(
        ["k0", "k1", "k1002"].map(|key| memory.get(key)),
        [RowState::Absent, RowState::Absent, present(b"1002")]
    );
    list.remove().unwrap();
    assert!(!open().unwrap().is_sealed());
}

#[test]
fn list_of_another_backup_starts_without_keys_and_marks() {
    let dir = tempfile::tempdir().unwrap();
    let origin = |backup: &str| Origin { backup: backup.to_owned(), ..Origin::default() };
    let open = |backup: &str| List::durable(Some(dir.path()), "c", CollectionId(1), origin(backup)).unwrap();
    let mut first = open("a");
    first.append(&list::Missing { part: 0, keys: None }, Tally::default()).unwrap();
    first.seal().unwrap();
    first.read().unwrap().1.set(0, list::Mark { handled: 2, unreadable: 1 }).unwrap();
    drop(first);
    let mut second = open("b");
    assert_eq!((second.origin(), second.tally(1).unwrap().unreadable), (&origin("a"), 1));
    second.reset(origin("b")).unwrap();
    assert_eq!(second.tally(1).unwrap(), Tally::default());
    assert_eq!(second.read().unwrap().0.count(), 0);
}

#[test]
fn each_partition_has_a_list_of_its_own() {
    let dir = tempfile::tempdir().unwrap();
    let open = |name: Option<&str>| {
        let partition = name.map(|name| Partition::new(name, ":".parse().unwrap()).unwrap());
        List::durable(Some(dir.path()), "c", CollectionId(1), Origin { partition, ..Origin::default() })
            .unwrap()
    };
    open(Some("../acme")).seal().unwrap();
    let lists = [Some("../acme"), Some("acme"), None].map(open);
    assert_eq!(lists.each_ref().map(List::is_sealed), [true, false, false]);
}

#[test]
fn batch_is_bounded_by_count_and_bytes() {
    let sizes = |rows: &[Row]| batches(rows).map(<[Row]>::len).collect::<Vec<_>>();
    assert_eq!(sizes(&rows(0..BATCH_ROWS + 1)), [BATCH_ROWS, 1]);
    let large = Row { key: "k".to_owned(), value: vec![0; 1 << 20].into() };
    assert_eq!(sizes(&[large.clone(), large.clone(), large]), [2, 1]);
    assert!(sizes(&[]).is_empty());
}

#[tokio::test]
async fn invalid_rows_are_left_out_and_stop_no_other() {
    let (_dir, catalog) = backup_of(&[rows(0..BATCH_ROWS + 1)]).await;
    let source = source_of(&catalog).await;
    let memory = Memory { invalid: vec!["k0", "k7", "k8", "k1000"], ..Memory::default() };
    let tally = write_rows(&source, &memory, None).await.unwrap();
    assert_eq!(tally, Tally { restored: 997, refused: 4, ..Tally::default() });
    assert_eq!((memory.rows.borrow().len(), memory.get("k7")), (997, RowState::Absent));
}

#[test]
fn refusal_of_the_whole_collection_is_not_one_of_its_rows_whatever_it_says() {
    let refusal = Refusal { no_effect: true, ..Refusal::default() };
    assert!(!destination::is_invalid(&rejection("unusable; nothing was written", refusal)));
}
