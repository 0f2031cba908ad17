//! Keeps the program's index of one copy up to date, and queries it.
//!
//! A write reaches the index in three steps. The data node library journals it, and acknowledges it. Later the library flushes it
//! to the row file, which puts its key into the *backlog*. A background thread (`worker`) then sends the row to the program.
//!
//! A query must see every acknowledged write, so it catches up on all three:
//! 1. It sends the keys that were in the backlog when it began.
//! 2. It sends the rows that are only in the journal, which its view has. Those keys become *unsettled* (`session`).
//! 3. It restores all other unsettled keys from the file, since their journaled writes may have been rolled back.
//!
//! It holds the index's lock from step 2 until the response. So the queries of one copy run one at a time, and its
//! partitions take turns (`turn`).
//!
//! A call that exceeds the call timeout is *late*. Its caller gives up, and the background thread waits for the response. Until
//! then the index reports a fault, so that another copy takes its queries.

mod backlog;
mod collection;
mod directory;
mod host;
mod opening;
mod pace;
mod queue;
mod session;
mod suspects;
mod turn;
mod worker;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, Thread};
use std::time::Duration;

use parking_lot::Mutex;
use ruvector_cluster_data_node::node::{HOLD_MS, Row, SearchFault, ShardStore, StoreFault, View};
use ruvector_cluster_data_node::replica::Key;
use ruvector_cluster_data_node::unstable::{Permits, Tenant, release_core};
use ruvector_cluster_protocol::hashing::Partition;
use ruvector_cluster_protocol::recurring::Recurring;
use ruvector_cluster_row_file::RowFile;
use ruvector_cluster_server::json::JsonText;
use serde_json::value::RawValue;

use crate::program::{CallError, Link};
use crate::protocol::{Answer, Request};
use crate::{isolation, now_ms};
use backlog::Backlog;
pub(crate) use collection::Collection;
pub(crate) use host::Indexes;
pub(crate) use opening::list_stamps;
use queue::Kind;
use session::{Caller, Change, Session};
use suspects::{Harm, Suspects};

/// How often a waiting query checks whether its request has ended.
const POLL: Duration = Duration::from_millis(5);
/// Each index has a thread, so their stacks are small.
const STACK_BYTES: usize = 512 << 10;

pub(crate) struct Index {
    pub(crate) rows: RowFile,
    /// Whether the row file had rows when it was opened.
    had_rows: bool,
    dir: PathBuf,
    collection: Arc<Collection>,
    host: Arc<Indexes>,
    /// Locked during calls to the program, and before `backlog`.
    calls: Mutex<Calls>,
    /// A query needs one before it waits for `calls`, which is not fair among partitions.
    turns: Permits,
    /// Never locked during I/O.
    backlog: Mutex<Backlog>,
    worker: OnceLock<Thread>,
    is_closed: AtomicBool,
    errors: Recurring,
}

/// The outcome of a query that must not be retried. Its text is fit for the query's client.
pub(crate) enum Reply {
    Result(JsonText),
    Refused(String),
    Failed(String),
    /// The query has a partition, but the program doesn't filter.
    Undeclared,
}

#[derive(Default)]
struct Calls {
    session: Option<Session>,
    suspects: Suspects,
}

impl Calls {
    fn caller<'a>(&'a mut self, index: &'a Index) -> Option<Caller<'a>> {
        Some(Caller {
            index,
            session: self.session.as_mut()?,
            suspects: &mut self.suspects,
            yield_now: &|| {},
        })
    }
}

impl Index {
    /// Opens the row file at `path`. The index is opened in the background.
    pub(crate) fn start(
        path: &Path,
        collection: Arc<Collection>,
        host: Arc<Indexes>,
    ) -> io::Result<Arc<Self>> {
        let (rows, dir) = (RowFile::open(path)?, path.with_added_extension("index"));
        let backlog = Mutex::new(Backlog::new(host.program.flags.call_timeout, now_ms()));
        let (calls, worker, is_closed, errors) = Default::default();
        let had_rows = rows.count() > 0;
        let index = Arc::new(Self {
            rows,
            had_rows,
            dir,
            collection,
            host,
            calls,
            turns: Permits::new(1),
            backlog,
            worker,
            is_closed,
            errors,
        });
        let working = index.clone();
        let worker = thread::Builder::new()
            .name("index".to_owned())
            .stack_size(STACK_BYTES)
            .spawn(move || working.work())?;
        index.worker.get_or_init(|| worker.thread().clone());
        index.host.register(&index);
        Ok(index)
    }

    /// Closes the index in the background.
    pub(crate) fn stop(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.worker.get().into_iter().for_each(Thread::unpark);
    }

    /// Records keys that have just changed in the row file.
    pub(crate) fn mark(&self, put: &[Row], remove: &[Key]) {
        let (rows, puts) = (self.rows.count(), put.iter().map(|row| (row.key.clone(), Kind::Put)));
        self.backlog.lock().mark(
            puts.chain(remove.iter().map(|key| (key.clone(), Kind::Removal))),
            rows,
            now_ms(),
        );
        self.worker.get().into_iter().for_each(Thread::unpark);
    }

    pub(crate) fn fault(&self) -> Option<SearchFault> {
        if self.collection.is_dropped() {
            return None;
        }
        match self.host.program.link() {
            Ok(link) => link.stall().map(SearchFault::Behind).or_else(|| self.backlog.lock().fault(now_ms())),
            Err(why) => Some(SearchFault::Failed(why)),
        }
    }

    /// Reports a program that can't serve this copy's partitions. Unlike [`Index::fault`], it stops no query without a partition.
    pub(crate) fn partition_fault(&self) -> Option<SearchFault> {
        let is_unsupported = self.collection.is_partitioned()
            && !self.collection.is_dropped()
            && self.host.program.link().is_ok_and(|link| !link.declared.partitions);
        // `Failed` would be reported for new copies too. If all nodes run this program, that would hinder repairs and drains.
        is_unsupported.then(|| SearchFault::Behind(isolation::UNDECLARED_FAULT.to_owned()))
    }

    /// Leaves a late call to the background thread.
    fn note_late(&self, why: &str) {
        if let Some(times) = self.errors.came(now_ms()) {
            tracing::warn!(dir = %self.dir.display(), times, "{why}; this index answers no queries until it does");
        }
        self.backlog.lock().late_call = Some(why.to_owned());
        self.worker.get().into_iter().for_each(Thread::unpark);
    }

    /// Classifies the failure of `link` during a call of this index.
    fn harm_of_crash(&self, link: &Link) -> Harm {
        let is_costly = link.failed_in_one_call() && self.host.serves_others(&self.collection);
        if is_costly { Harm::CostlyCrash } else { Harm::Crash }
    }

    fn is_in_use(&self) -> bool {
        !self.is_closed.load(Ordering::SeqCst) && !self.collection.is_dropped()
    }

    /// Whether the index has yet to get the rows that the node found on its disk. Moves, splits and compactions start with an
    /// empty file, so they don't take the node out of a load balancer.
    fn is_loading(&self) -> bool {
        self.had_rows && self.is_in_use() && self.backlog.lock().is_in_first_fill()
    }

    fn lacking_keys(&self) -> u64 {
        let rows = self.rows.count();
        if self.collection.is_dropped() { 0 } else { self.backlog.lock().keys(rows) }
    }

    /// Returns 0 if a query would wait only briefly, and otherwise the number of keys that the index lacks, but at least 1.
    pub(crate) fn keys_until_ready(&self) -> u64 {
        let is_ready = self.host.program.link().is_ok() && self.backlog.lock().is_ready();
        if is_ready || self.collection.is_dropped() { 0 } else { self.lacking_keys().max(1) }
    }

    pub(crate) fn throttles(&self) -> bool {
        self.backlog.lock().throttles()
    }

    /// Runs a query, within the view's partition if it has one.
    pub(crate) fn query<S: ShardStore>(
        &self,
        view: &View<'_, S>,
        query: &RawValue,
    ) -> Result<Reply, StoreFault> {
        let tenant = Tenant::new(Arc::as_ptr(&self.collection), (), (), view.partition());
        let Some(_permit) = self.host.queries.try_acquire(tenant, 1) else {
            return Err(SearchFault::Behind("too many queries wait for the program".to_owned()).into());
        };
        let mut has_turn = turn::waiter(&self.turns, tenant);
        // A query that has to wait releases its core. The permits leave each a thread for that.
        let (mark, until_ms) = (self.backlog.lock().end(), now_ms() + HOLD_MS);
        while view.keep_searching() && now_ms() < until_ms {
            let is_open = self.backlog.lock().is_open();
            match self.fault() {
                // The view may have the delete of a row that the program refuses.
                Some(SearchFault::Failed(_) | SearchFault::FailedRow { .. }) if is_open => {}
                // Another copy may serve sooner.
                Some(fault) => return Err(fault.into()),
                None => {}
            }
            if !is_open {
                release_core();
                thread::sleep(POLL);
                continue;
            }
            let Some(mut calls) = has_turn(POLL).then(|| self.calls.try_lock_for(POLL)).flatten() else {
                release_core();
                continue;
            };
            let Some(mut caller) = calls.caller(self).filter(|caller| !caller.session.connection.is_late())
            else {
                continue;
            };
            if view.partition().is_some() && !caller.session.connection.link().declared.partitions {
                return Ok(Reply::Undeclared);
            }
            caller.yield_now = &release_core;
            if !self.backlog.lock().has_passed(mark) {
                caller.refresh(|| self.backlog.lock().pop())?;
                continue;
            }
            let changes = changes_for(view, &mut caller)?;
            caller.apply(changes, until_ms)?;
            let request = Request::query(query, view.partition());
            return match caller.session.connection.call_yielding(&request, &release_core) {
                Err(CallError::Unsent(failure)) => Err(SearchFault::Failed(failure.to_string()).into()),
                Err(CallError::Late(why)) => {
                    self.note_late(&why);
                    Ok(Reply::Failed(why))
                }
                answer => Ok(self.screen(answer, view.partition())),
            };
        }
        Err(SearchFault::Behind("the request has ended".to_owned()).into())
    }

    /// Withholds and logs an answer that may show a key outside `partition`.
    fn screen(&self, answer: Result<Answer, CallError>, partition: Option<&Partition>) -> Reply {
        let separator = partition.map(Partition::separator);
        let log = |why: &str| {
            if let Some(times) = self.errors.came(now_ms()) {
                tracing::warn!(dir = %self.dir.display(), why, times, "withheld the response to a partition's query");
            }
        };
        match answer {
            Ok(Answer { result }) => {
                match partition.map(|own| isolation::check_result(result.borrowed(), own)) {
                    None | Some(Ok(())) => Reply::Result(result),
                    Some(Err(why)) => {
                        log(why);
                        Reply::Failed(why.to_owned())
                    }
                }
            }
            Err(ref error @ CallError::Refused(ref why)) => {
                let shown = isolation::describe(error, separator);
                if shown != *why {
                    log(why);
                }
                Reply::Refused(shown)
            }
            // The program's supervisor logs its failure.
            Err(error) => Reply::Failed(isolation::describe(&error, separator)),
        }
    }
}

/// Returns the state of each key in which the index may differ from `view`, apart from the backlog.
fn changes_for<S: ShardStore>(
    view: &View<'_, S>,
    caller: &mut Caller<'_>,
) -> Result<Vec<Change>, StoreFault> {
    let earlier: Vec<Key> =
        caller.session.unsettled_keys().filter(|key| view.is_current(key)).cloned().collect();
    let unflushed = view.outdated_keys().map(|key| {
        let at = view.fresh().binary_search_by(|row| row.key.cmp(key)).ok();
        Ok(Change { key: key.clone(), row: at.map(|at| view.fresh()[at].clone()), is_flushed: false })
    });
    earlier.into_iter().map(|key| caller.read(key)).chain(unflushed).collect()
}
