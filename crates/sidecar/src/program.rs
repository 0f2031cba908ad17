//! Keeps the program running: restarts it after a failure, and stops it with the node.
//!
//! Invariant: a program starts only after the previous one, its process group, and every child that inherited its lock have
//! exited.

mod activity;
mod connection;
mod exchange;
mod fingerprint;
mod group;
mod home;
mod link;
mod process;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, Thread};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use prometheus_client::metrics::counter::Counter;
use tokio::time::Instant;

use crate::command_line::ProgramFlags;
pub(crate) use connection::{CallError, Connection};
pub(crate) use home::Home;
use link::POLL;
pub(crate) use link::{Failure, Link};
pub(crate) use process::Process;

/// How long a program gets to save its indexes and exit, once the node stops.
pub(crate) const GRACE: Duration = Duration::from_secs(10);
/// The initial and the maximum wait before a restart. A run that lasts for [`STABLE`] resets it.
const FIRST_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
const STABLE: Duration = Duration::from_secs(10);

pub(crate) struct Program {
    pub(crate) flags: ProgramFlags,
    pub(crate) restarts: Counter,
    home: Home,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The running program, or why there is none. `None` until the first start has succeeded or failed.
    link: Option<Result<Arc<Link>, String>>,
    /// The thread of each index, by its directory.
    users: BTreeMap<PathBuf, Thread>,
    /// When the program is killed, once the node is stopping.
    stop_by: Option<Instant>,
    has_stopped: bool,
}

/// A thread's exclusive use of an index's directory.
pub(crate) struct Claim<'a> {
    program: &'a Program,
    dir: &'a Path,
}

impl Program {
    /// Starts the program, with its files in `dir`. Fails if it can't be executed at all, which a restart wouldn't fix.
    pub(crate) fn start(flags: ProgramFlags, dir: &Path) -> Result<Arc<Self>, String> {
        let unusable = |error| format!("cannot use {}: {error}", dir.display());
        let home = Home::create(dir).map_err(unusable)?;
        let first =
            home.try_lock().map_err(unusable)?.map(|lock| Process::spawn(&flags, &home, lock)).transpose()?;
        let (restarts, state, changed) = Default::default();
        let program = Arc::new(Self { flags, restarts, home, state, changed });
        let supervised = program.clone();
        let supervisor =
            thread::Builder::new().name("program".to_owned()).spawn(move || supervised.supervise(first));
        supervisor.map_err(|error| format!("cannot start a thread: {error}"))?;
        Ok(program)
    }

    /// Returns the running program, or why there is none.
    pub(crate) fn link(&self) -> Result<Arc<Link>, String> {
        let link = self.state.lock().link.clone().ok_or("the program has not connected yet")??;
        link.failure().map_or(Ok(link), |failure| Err(failure.to_string()))
    }

    pub(crate) fn wait_for_first_start(&self, timeout: Duration) {
        self.changed.wait_while_for(&mut self.state.lock(), |state| state.link.is_none(), timeout);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.state.lock().stop_by.is_some()
    }

    /// Waits until no other thread uses `dir`, which a reopened copy's previous index may still do. While the claim lasts, the
    /// calling thread is unparked whenever the program starts, fails or is to stop.
    pub(crate) fn claim<'a>(&'a self, dir: &'a Path) -> Claim<'a> {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| state.users.contains_key(dir));
        state.users.insert(dir.to_owned(), thread::current());
        Claim { program: self, dir }
    }

    /// Closes the indexes, and waits until the program has exited or was killed.
    pub(crate) fn stop(&self) {
        self.update(|state| state.stop_by = Some(Instant::now() + GRACE));
        // A process that is stuck in the kernel can't be reaped.
        self.changed.wait_while_for(&mut self.state.lock(), |state| !state.has_stopped, 2 * GRACE);
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        state.users.values().for_each(Thread::unpark);
        self.changed.notify_all();
    }

    /// Waits for `time`, or until the node stops.
    fn pause(&self, time: Duration) {
        self.changed.wait_while_for(&mut self.state.lock(), |state| state.stop_by.is_none(), time);
    }

    fn supervise(&self, mut first: Option<Process>) {
        let mut backoff = FIRST_BACKOFF;
        loop {
            let began = Instant::now();
            let spawn = || Process::spawn(&self.flags, &self.home, self.lock_home()?);
            let why =
                first.take().map_or_else(spawn, Ok).map_or_else(|why| why, |process| self.watch(process));
            if self.is_stopping() {
                break;
            }
            backoff = if began.elapsed() >= STABLE { FIRST_BACKOFF } else { backoff };
            tracing::error!(
                ?backoff,
                "{why}; restarting it, and this node's indexes answer no queries meanwhile"
            );
            self.update(|state| state.link = Some(Err(why)));
            self.pause(backoff);
            if self.is_stopping() {
                break;
            }
            backoff = MAX_BACKOFF.min(2 * backoff);
            self.restarts.inc();
        }
        self.update(|state| {
            (state.link, state.has_stopped) = (Some(Err("the node is stopping".to_owned())), true)
        });
    }

    /// Waits until earlier programs have exited, and kills them after [`GRACE`].
    fn lock_home(&self) -> Result<File, String> {
        let (mut deadline, mut has_killed) = (Instant::now() + GRACE, false);
        while !self.is_stopping() {
            if let Some(lock) =
                self.home.try_lock().map_err(|error| format!("cannot open the program's lock: {error}"))?
            {
                return Ok(lock);
            }
            if Instant::now() >= deadline {
                if has_killed {
                    break;
                }
                self.home.kill_survivors();
                (deadline, has_killed) = (Instant::now() + GRACE, true);
            }
            self.pause(POLL);
        }
        Err("an earlier program still runs, or holds the file program/lock, and can't be killed".to_owned())
    }

    /// Serves with `process` until it fails or the node stops. Returns why it has ended.
    fn watch(&self, mut process: Process) -> String {
        let link = match process.connect(&self.flags, || !self.is_stopping()) {
            Ok(link) => link,
            Err(failure) => return process.end_after_start(failure),
        };
        tracing::info!(pid = process.id(), "the program has connected");
        self.update(|state| state.link = Some(Ok(link.clone())));
        loop {
            if let Err(failure) = link.watch() {
                return process.end_after(failure);
            }
            // A child of the program may keep the connection open.
            if process.has_exited() {
                return process.end_after(link.fail(Failure::Closed));
            }
            // A stopped process is not busy, whatever calls it has.
            if link.stall().is_some() && process.is_stopped() {
                return process.end_after(link.fail(Failure::Hung("a signal has stopped it".to_owned())));
            }
            let state = self.state.lock();
            if let Some(stop_by) =
                state.stop_by.filter(|stop_by| state.users.is_empty() || Instant::now() >= *stop_by)
            {
                drop(state);
                if !process.finish(&link, stop_by.saturating_duration_since(Instant::now())) {
                    tracing::warn!("killed the program, since it did not exit within {GRACE:?}");
                }
                return String::new();
            }
        }
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.program.state.lock().users.remove(self.dir);
        self.program.changed.notify_all();
    }
}
