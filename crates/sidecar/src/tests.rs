//! Tests one copy with its journal, against a real child process. tests/sidecar has the tests of whole clusters.

mod program;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs, thread};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::process::{Pid, Signal, kill_process};
use ruvector_cluster_data_node::copies::{BlockingStore as _, Idle};
use ruvector_cluster_data_node::node::{Kept, Row, SearchFault, ShardIndex as _, ShardStore as _};
use ruvector_cluster_data_node::replica::store::ReplicaStore as _;
use ruvector_cluster_data_node::replica::wire::Write;
use ruvector_cluster_protocol::ids::{CollectionId, Epoch, Position};
use ruvector_cluster_server::http::{ResponseBudget, Round, Scroll};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::command_line::ProgramFlags;
use crate::index::Indexes;
use crate::now_ms;
use crate::program::Program;
use crate::protocol::SOCKET_VARIABLE;
use crate::store::{Found, Options, Query, Rows};

struct Rig {
    copy: Option<Kept<Rows>>,
    options: Options,
    /// What the copy should have.
    rows: BTreeMap<String, Value>,
    dir: TempDir,
}

fn until<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let deadline_ms = now_ms() + 60_000;
    loop {
        if let Some(done) = attempt() {
            return done;
        }
        assert!(now_ms() < deadline_ms, "timed out waiting for {what}");
        thread::sleep(Duration::from_millis(5));
    }
}

const CALL_TIMEOUT: Duration = Duration::from_secs(3);

fn start_program(dir: &TempDir, open_timeout: Duration) -> Arc<Program> {
    let command =
        vec![env::current_exe().unwrap().into(), "queries_see_every_write".into(), "--format=terse".into()];
    let flags = ProgramFlags { call_timeout: CALL_TIMEOUT, open_timeout, command };
    Program::start(flags, &dir.path().join("program")).unwrap()
}

impl Rig {
    fn start() -> Self {
        Self::with_open_timeout(10 * CALL_TIMEOUT)
    }

    fn with_open_timeout(open_timeout: Duration) -> Self {
        // The child runs a test, which becomes the program here.
        if let Ok(socket) = env::var(SOCKET_VARIABLE) {
            program::run(&socket);
        }
        let dir = tempfile::tempdir().unwrap();
        let options = Options::new("test".to_owned(), Indexes::new(start_program(&dir, open_timeout)));
        let mut rig = Self { copy: None, options, rows: BTreeMap::new(), dir };
        rig.reopen();
        rig.copy().create().unwrap();
        rig
    }

    fn copy(&self) -> &Kept<Rows> {
        self.copy.as_ref().unwrap()
    }

    fn program(&self) -> &Program {
        &self.options.indexes.program
    }

    fn reopen(&mut self) {
        self.copy = None;
        self.copy = Some(Kept::open(self.dir.path().join("7"), self.options.clone()));
    }

    fn write(&mut self, changes: impl IntoIterator<Item = (String, Option<Value>)>) {
        let (mut writes, last) = (Vec::new(), self.copy().last().unwrap().n);
        for (n, (key, value)) in (last + 1..).zip(changes) {
            let text = value.as_ref().map(|value| value.to_string().into());
            writes.push(Write {
                position: Position { epoch: Epoch(1), n },
                key: key.as_str().into(),
                value: text,
            });
            match value {
                Some(value) => self.rows.insert(key, value),
                None => self.rows.remove(&key),
            };
        }
        self.copy().append(&writes).unwrap();
    }

    fn fill(&mut self, count: usize, value: &str) {
        self.write((0..count).map(|n| (format!("k{n}"), Some(json!(value)))));
    }

    fn flush(&self) {
        while self.copy().tend(Idle::Yes).unwrap() {}
    }

    /// Retries a query as the gateway would.
    fn query(&self, query: &str) -> Found {
        until(query, || self.copy().try_search(&Query::Program(json!(query).to_string())).ok())
    }

    fn result(&self, query: &str) -> Value {
        // A kill may reach the program during this query.
        until(query, || if let Found::Result(text) = self.query(query) { text.parse().ok() } else { None })
    }

    fn assert_indexed(&self) {
        assert_eq!(self.result("rows"), json!(self.rows));
    }

    fn scroll(&self) -> BTreeMap<String, Value> {
        let (mut rows, mut after) = (BTreeMap::new(), None);
        loop {
            let mut scroll = Scroll::new(after, 5);
            while let Some(window) = scroll.window(1) {
                let Ok(Found::Page(page)) = self.copy().try_search(&Query::Scroll(window)) else {
                    panic!("no page")
                };
                let mut round = Round::default();
                round.add(page);
                scroll
                    .add(round, &mut ResponseBudget::new("").reservation(Default::default(), None))
                    .unwrap();
            }
            let (page, last) = scroll.finish();
            rows.extend(
                page.into_values()
                    .map(|row| (row.key.to_string(), serde_json::from_slice(&row.value.unwrap()).unwrap())),
            );
            let Some(last) = last else { return rows };
            after = Some(last);
        }
    }

    fn signal(&self, signal: Signal) {
        until("the program", || self.program().link().ok());
        let pid = fs::read_to_string(self.dir.path().join("program/pid")).unwrap();
        kill_process(Pid::from_raw(pid.trim().parse().unwrap()).unwrap(), signal).ok();
    }

    fn index_dirs(&self) -> Vec<PathBuf> {
        let paths = fs::read_dir(self.dir.path().join("7")).unwrap().map(|entry| entry.unwrap().path());
        paths.filter(|path| path.extension().is_some_and(|extension| extension == "index")).collect()
    }

    /// Opens a database without a journal, whose state the test can see.
    fn database(&self, values: impl IntoIterator<Item = &'static str>) -> Rows {
        let database = Rows::open(&self.dir.path().join("database-1"), &self.options).unwrap();
        until("the index", || (database.status().missing_rows == 0).then_some(()));
        let row = |(n, value): (u64, &str)| {
            let position = Position { epoch: Epoch(1), n };
            Row { key: format!("k{n}").into(), position, value: json!(value).to_string().into() }
        };
        database.write(&(1..).zip(values).map(row).collect::<Vec<_>>(), &[]).unwrap();
        database
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        self.program().stop();
    }
}

#[test]
fn queries_see_every_write_despite_flushes_kills_and_restarts() {
    let mut rig = Rig::start();
    let seed = env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut rng = StdRng::seed_from_u64(seed);
    for step in 0..300 {
        let change =
            |_| (format!("k{}", rng.random_range(0..40)), rng.random_ratio(2, 3).then(|| json!(step)));
        rig.write((0..step % 9 + 1).map(change));
        match rng.random_range(0..10) {
            _ if step % 80 == 79 => rig.signal(Signal::KILL),
            0 => rig.reopen(),
            1..4 => rig.flush(),
            _ => {}
        }
        if rng.random() {
            rig.assert_indexed();
            assert_eq!(rig.scroll(), rig.rows);
        }
    }
}

#[test]
fn concurrent_queries_never_miss_a_write_that_is_being_flushed() {
    let rig = Rig::start();
    let newest = |rig: &Rig| rig.result("rows")["k"].as_u64().unwrap_or(0);
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for n in 1..=300 {
                let write = Write {
                    position: Position { epoch: Epoch(1), n },
                    key: "k".into(),
                    value: Some(n.to_string().into()),
                };
                rig.copy().append(&[write]).unwrap();
                assert_eq!(newest(&rig), n);
            }
        });
        while !writer.is_finished() {
            rig.flush();
            let written = rig.copy().last().unwrap().n;
            assert!(newest(&rig) >= written);
        }
    });
}

#[test]
fn saved_index_gets_only_the_differences_and_a_corrupt_one_is_rebuilt() {
    let mut rig = Rig::start();
    rig.fill(30, "a");
    rig.flush();
    rig.assert_indexed();
    rig.copy().close().unwrap();
    rig.reopen();
    rig.write([("k1".to_owned(), Some(json!("b"))), ("k2".to_owned(), None)]);
    rig.assert_indexed();
    assert_eq!(rig.result("puts"), 1);

    fs::write(rig.index_dirs()[0].join("rows.json"), "corrupt").unwrap();
    rig.signal(Signal::KILL);
    until("a rebuild", || (rig.result("puts").as_u64() >= Some(29)).then_some(()));
    rig.assert_indexed();
}

#[test]
fn program_that_breaks_the_protocol_fails_only_that_query() {
    let mut rig = Rig::with_open_timeout(CALL_TIMEOUT);
    rig.fill(3, "a");
    assert!(matches!(rig.query("nonsense"), Found::Refused(why) if why == "unknown query"));
    let causes = [
        ("crash", "exited"),
        ("hang", "hangs"),
        ("garbage", "not a JSON object"),
        ("twice", "more than one line"),
        ("flood", "longer than 16 MiB"),
    ];
    for (restarts, (query, cause)) in (1..).zip(causes) {
        let Found::Failed(why) = rig.query(query) else { panic!("{query} did not fail") };
        assert!(why.contains(cause), "{why}");
        rig.fill(4, query.trim_end_matches('h'));
        rig.assert_indexed();
        assert_eq!(rig.program().restarts.get(), restarts);
    }
}

#[test]
fn late_apply_counts_and_costs_no_restart() {
    let mut rig = Rig::start();
    rig.fill(1, "late");
    rig.assert_indexed();
    assert_eq!((rig.result("puts"), rig.program().restarts.get()), (json!(1), 0));
}

#[test]
fn late_query_that_never_ends_costs_a_restart_after_the_open_timeout() {
    let rig = Rig::with_open_timeout(2 * CALL_TIMEOUT);
    assert!(matches!(rig.query("hang"), Found::Failed(why) if why.contains("did not respond to `query`")));
    rig.assert_indexed();
    assert_eq!(rig.program().restarts.get(), 1);
}

#[test]
fn frozen_program_is_replaced_without_any_request() {
    let rig = Rig::start();
    rig.assert_indexed();
    rig.signal(Signal::STOP);
    until("a restart", || (rig.program().restarts.get() == 1).then_some(()));
}

#[test]
fn harmful_row_is_named_spares_other_indexes_and_can_be_deleted() {
    for harm in ["crash", "error"] {
        let mut rig = Rig::start();
        rig.fill(3, "a");
        let database = rig.database(["a", "a", harm, "a"]);
        let names_row = |fault: &SearchFault| fault.to_string().contains(r#"the row "k3" can't be indexed"#);
        until("the row's name", || database.status().fault.filter(names_row));
        rig.assert_indexed();
        database.write(&[], &["k3".into()]).unwrap();
        until("the repair", || {
            (database.status().fault.is_none() && database.status().missing_rows == 0).then_some(())
        });
    }
}

#[test]
fn many_crashing_rows_cost_few_crashes() {
    let mut rig = Rig::start();
    rig.fill(3, "a");
    let database = rig.database(["crash"; 300]);
    let mut last_run = (0, now_ms());
    until("a run of 2 s", || {
        let restarts = rig.program().restarts.get();
        if restarts != last_run.0 || rig.program().link().is_err() {
            last_run = (restarts, now_ms());
        }
        (restarts > 0 && now_ms() >= last_run.1 + 2_000).then_some(())
    });
    rig.assert_indexed();
    let keys: Vec<_> = database.stamps().unwrap().into_iter().map(|stamp| stamp.key).collect();
    database.write(&[], &keys).unwrap();
    until("the repair", || (database.status().missing_rows == 0).then_some(()));
}

#[test]
fn unflushed_delete_of_a_harmful_row_repairs_queries() {
    let mut rig = Rig::start();
    rig.fill(2, "error");
    rig.flush();
    assert!(rig.copy().try_search(&Query::Program(json!("rows").to_string())).is_err());
    rig.write([("k0".to_owned(), None), ("k1".to_owned(), Some(json!("a")))]);
    rig.assert_indexed();
}

#[test]
fn rejected_row_stays_stored_and_is_counted() {
    let mut rig = Rig::start();
    rig.fill(1, "reject");
    assert_eq!((rig.result("rows"), rig.scroll()), (json!({}), rig.rows.clone()));
    assert_eq!(rig.options.indexes.rejected_rows.get(), 1);
}

#[test]
fn slow_index_throttles_writes_and_is_not_killed() {
    let rig = Rig::start();
    // One batch with all of them would exceed the timeout.
    let database = rig.database(["slow"; 250]);
    until("throttling", || database.throttles_writes().then_some(()));
    assert!(database.status().missing_rows > 0);
    until("the index", || (database.status().missing_rows == 0).then_some(()));
    assert_eq!((database.throttles_writes(), rig.program().restarts.get()), (false, 0));
}

#[test]
fn compaction_waits_for_the_new_index_and_removes_the_old_one() {
    let mut rig = Rig::start();
    rig.fill(600, "a");
    rig.fill(100, "slow");
    rig.flush();
    until("the index", || (rig.options.indexes.backlog() == 0).then(|| rig.assert_indexed()));
    let before = rig.index_dirs();
    rig.write((100..600).map(|n| (format!("k{n}"), None)));
    rig.flush();
    assert_eq!(rig.copy().search_backlog(), Some(0));
    until("the old index's removal", || {
        Some(rig.index_dirs()).filter(|dirs| dirs.len() == 1 && *dirs != before)
    });
    rig.assert_indexed();
}

#[test]
fn index_of_a_busy_copy_gets_a_trickle_of_writes_without_a_query() {
    let mut rig = Rig::start();
    until("the row to reach the program", || {
        rig.fill(1, "reject");
        rig.copy().tend(Idle::No).unwrap();
        (rig.options.indexes.rejected_rows.get() > 1).then_some(())
    });
}

#[test]
fn no_program_starts_beside_a_survivor() {
    let rig = Rig::start();
    rig.assert_indexed();
    let successor = start_program(&rig.dir, CALL_TIMEOUT);
    successor.wait_for_first_start(Duration::from_millis(500));
    assert!(successor.link().is_err() && rig.program().link().is_ok());
    rig.program().stop();
    until("the successor", || successor.link().ok());
    successor.stop();
}

#[test]
fn validation_does_not_wait_for_the_import_of_another_partition() {
    let rig = Rig::start();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let at_once = |partition: &str| {
        let permit = rig.options.indexes.validation_permit(CollectionId::DEFAULT, Some(partition));
        runtime.block_on(async { tokio::time::timeout(Duration::ZERO, permit).await }).ok().flatten()
    };
    let import: Vec<_> = std::iter::from_fn(|| at_once("big")).collect();
    assert_eq!((import.len(), at_once("small").is_some()), (4, true));
}
