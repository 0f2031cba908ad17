//! Ranges of a fill that bypass the journal must be as durable as those that don't.

use proptest::prelude::*;

use super::lost_rows::error_with_empty_database;
use super::*;

fn large(position: Position, key: &str) -> Write {
    let value = format!("{:<1$}", position.n, Plain::MIN_DIRECT_BYTES as usize);
    Write { position, key: key.into(), value: Some(value.into()) }
}

fn range(after: Option<&str>, upto: Option<&str>, writes: Vec<Write>) -> Chunk {
    Chunk { after: after.map(Key::from), upto: upto.map(Key::from), at: at(1, 9), writes, total_bytes: None }
}

fn filling(dir: &Path) -> Kept<Plain> {
    let store = open(dir);
    store.create().unwrap();
    store.begin_fill(at(1, 9)).unwrap();
    store
}

fn fill(store: &Kept<Plain>, chunk: &Chunk) {
    store.fill_range(Epoch(1), at(1, 9), chunk).unwrap();
}

#[test]
fn large_range_is_durable_without_a_record() {
    let dir = tempfile::tempdir().unwrap();
    let store = filling(dir.path());
    let journal = || std::fs::read(dir.path().join("7/journal")).unwrap();
    fill(&store, &range(None, Some("a"), vec![write(1, 1, "a", Some(1))]));
    let before = journal();
    fill(&store, &range(Some("a"), None, vec![large(at(1, 2), "b")]));
    assert!(journal() == before);
    drop(store);
    assert_eq!(everything(&open(dir.path())).1, [write(1, 1, "a", Some(1)), large(at(1, 2), "b")]);
}

#[test]
fn replay_of_an_earlier_removal_keeps_the_rows() {
    let empty_range = |store: &Kept<Plain>| fill(store, &range(None, Some("b"), Vec::new()));
    let delete = |store: &Kept<Plain>| {
        store.append(&[write(1, 10, "a", None)]).unwrap();
        store.end_fill().unwrap();
    };
    for (remove, restarts) in
        [empty_range, delete].into_iter().flat_map(|remove| [(remove, false), (remove, true)])
    {
        let dir = tempfile::tempdir().unwrap();
        let mut store = filling(dir.path());
        remove(&store);
        if restarts {
            store = open(dir.path());
        }
        let chunk = range(None, None, vec![large(at(1, 11), "a")]);
        store.begin_fill(at(1, 20)).unwrap();
        store.fill_range(Epoch(1), at(1, 20), &chunk).unwrap();
        drop(store);
        assert_eq!(everything(&open(dir.path())).1, chunk.writes);
    }
}

#[test]
fn range_with_a_rejected_value_is_journaled() {
    let dir = tempfile::tempdir().unwrap();
    let refused = Write { value: Some(REFUSED.into()), ..write(1, 2, "b", None) };
    let chunk = range(None, None, vec![large(at(1, 1), "a"), refused]);
    fill(&filling(dir.path()), &chunk);
    assert_eq!(everything(&open(dir.path())).1, chunk.writes);
}

#[test]
fn loss_of_direct_rows_is_noticed() {
    for restarts in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let mut store = filling(dir.path());
        fill(&store, &range(None, None, vec![large(at(1, 1), "a")]));
        if restarts {
            store = open(dir.path());
        }
        assert_eq!(store.carry_out_all(&[StoreAction::EndFill]), [StoreResult::Done]);
        drop(store);
        assert!(error_with_empty_database(dir.path()).ends_with("should have at least 1"));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// The source has applied all of `writes` when it reads each range. The copy gets them before, between or after the ranges.
    #[test]
    fn fill_with_forwarded_writes_equals_the_source_after_a_crash(
        writes in prop::collection::vec((0..6u64, any::<bool>()), 0..8),
        forwarded_before in prop::array::uniform3(0..4usize),
        ends in any::<bool>(),
    ) {
        let stream = writes.iter().zip(10..).map(|((key, puts), n)| write(1, n, &key.to_string(), puts.then_some(n)));
        let mut source: Vec<Write> = (0..6).map(|key| large(at(1, key + 1), &key.to_string())).collect();
        for ((key, _), write) in writes.iter().zip(stream.clone()) {
            source[*key as usize] = write;
        }
        let live = |writes: &[Write]| writes.iter().filter(|write| write.value.is_some()).cloned().collect::<Vec<_>>();
        let mut appends = stream.map(|write| StoreAction::Append(vec![write.into()]));
        let (mut actions, bounds) = (Vec::new(), [None, Some("1"), Some("3"), None]);
        for (nth, rows) in source.chunks(2).enumerate() {
            actions.extend(appends.by_ref().take(forwarded_before[nth]));
            let chunk = range(bounds[nth], bounds[nth + 1], live(rows));
            actions.push(StoreAction::FillRange { epoch: Epoch(1), base: at(1, 9), chunk });
        }
        actions.extend(appends.chain(ends.then_some(StoreAction::EndFill)));
        let dir = tempfile::tempdir().unwrap();
        prop_assert_eq!(filling(dir.path()).carry_out_all(&actions), vec![StoreResult::Done; actions.len()]);
        prop_assert_eq!(everything(&open(dir.path())).1, live(&source));
    }
}
