//! Opens connections to one run of the program, and records why that run has failed.

use std::io::{self, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::event::PollFlags;
use tokio::time::Instant;

use super::activity::{Activity, Task, Timeouts};
use super::connection::{CallError, Connection, expect_silence};
use super::exchange::{accept, wait_for};
use super::fingerprint::Fingerprint;
use super::home::Socket;
use crate::command_line::ProgramFlags;
use crate::protocol::{Declared, Request};

/// How long a blocking call waits before it checks for other events.
pub(super) const POLL: Duration = Duration::from_millis(50);
/// After this long, a run's failing indexes have been reported, and the leader has said whether other nodes share their fault.
const TRIAL: Duration = Duration::from_secs(5);

/// Why a run of the program is over.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// Its exit status probably says more.
    #[error("the program exited, or closed a connection")]
    Closed,
    /// It broke the protocol.
    #[error("{0}")]
    Broke(String),
    /// It took too long, which says nothing about its files.
    #[error("the program hangs: {0}")]
    Hung(String),
}

impl Failure {
    /// Describes the error that occurred while `what` was awaited.
    pub(super) fn of_io(error: &io::Error, what: &str, timeout: Duration) -> Self {
        match error.kind() {
            io::ErrorKind::TimedOut => Self::Hung(format!("{what} did not arrive within {timeout:?}")),
            io::ErrorKind::InvalidData => {
                Self::Broke(format!("the program broke the protocol: {what} {error}"))
            }
            _ => Self::Closed,
        }
    }
}

/// The sidecar's side of a program that has connected.
pub(crate) struct Link {
    /// The program's first connection.
    control: UnixStream,
    socket: Socket,
    /// When the `connect` was sent whose connection has not arrived yet. Locked while a thread waits for that.
    connecting_since: Mutex<Option<Instant>>,
    /// With the number of calls that may have caused it.
    failure: OnceLock<(Failure, usize)>,
    activity: Mutex<Activity>,
    connected: Instant,
    has_indexed: AtomicBool,
    pub(super) timeouts: Timeouts,
    pub(crate) declared: Declared,
    fingerprint: Fingerprint,
}

/// Counts as a call of the program until it is dropped.
pub(super) struct InFlight {
    link: Arc<Link>,
    id: u64,
}

impl Link {
    pub(super) fn new(
        control: UnixStream,
        socket: Socket,
        flags: &ProgramFlags,
        declared: Declared,
        fingerprint: Fingerprint,
    ) -> Arc<Self> {
        let timeouts =
            Timeouts { call: flags.call_timeout, long: flags.open_timeout.max(flags.call_timeout) };
        let (connecting_since, failure, activity, has_indexed) = Default::default();
        let connected = Instant::now();
        Arc::new(Self {
            control,
            socket,
            connecting_since,
            failure,
            activity,
            connected,
            has_indexed,
            timeouts,
            declared,
            fingerprint,
        })
    }

    /// Returns the version of the indexes that this run writes: the declared one, or else a hash of the program.
    pub(crate) fn index_version(&self) -> String {
        match self.declared.index_version.as_str() {
            "" => self.fingerprint.index_version(&self.declared.source_hash),
            declared => declared.to_owned(),
        }
    }

    /// Has the program open another connection. If that is late, the next caller gets it.
    pub(crate) fn connect(self: &Arc<Self>) -> Result<Connection, CallError> {
        let (Timeouts { call, long }, what) = (self.timeouts, "the connection for `connect`");
        let late = || CallError::Late(format!("{what} did not arrive within {call:?}"));
        let fail = |error: io::Error| CallError::Unsent(self.fail(Failure::of_io(&error, what, long)));
        let (_in_flight, began) = (self.begin(Task::Connect), Instant::now());
        let mut since = self.connecting_since.try_lock_for(call).ok_or_else(late)?;
        loop {
            self.failure().map_or(Ok(()), |failure| Err(CallError::Unsent(failure)))?;
            if since.is_none() {
                // At most one such line is unread, so it fits into the socket's buffer.
                let line = Request::Connect.encode().map_err(io::Error::from);
                line.and_then(|line| (&self.control).write_all(line.as_bytes())).map_err(fail)?;
            }
            let waited = since.get_or_insert_with(Instant::now).elapsed();
            match accept(&self.socket.listener, POLL) {
                Ok(Some(stream)) => {
                    *since = None;
                    return Ok(Connection::new(stream, self.clone()));
                }
                // Waiting can't help, and the next run gets a new socket.
                Ok(None) if matches!(self.socket.path.try_exists(), Ok(false)) => {
                    let why = "the file of the program's socket was removed".to_owned();
                    return Err(CallError::Unsent(self.fail(Failure::Broke(why))));
                }
                Ok(None) if waited >= long => return Err(fail(io::ErrorKind::TimedOut.into())),
                Ok(None) if began.elapsed() >= call => return Err(late()),
                Ok(None) => {}
                Err(error) => {
                    let why = format!("cannot accept the program's connection: {error}");
                    return Err(CallError::Unsent(self.fail(Failure::Broke(why))));
                }
            }
        }
    }

    /// Records that an index has opened and taken a batch.
    pub(crate) fn note_indexed(&self) {
        self.has_indexed.store(true, Ordering::SeqCst);
    }

    /// Whether this run is new, and no index has worked with it yet.
    pub(crate) fn is_on_trial(&self) -> bool {
        !self.has_indexed.load(Ordering::SeqCst) && self.connected.elapsed() < TRIAL
    }

    pub(super) fn begin(self: &Arc<Self>, task: Task) -> InFlight {
        InFlight { link: self.clone(), id: self.activity.lock().begin(task) }
    }

    pub(crate) fn failure(&self) -> Option<Failure> {
        self.failure.get().map(|(failure, _)| failure.clone())
    }

    /// Whether the program has failed while it worked on exactly one call.
    pub(crate) fn failed_in_one_call(&self) -> bool {
        matches!(self.failure.get(), Some((_, 1)))
    }

    /// Ends the run, and returns the first of its failures.
    pub(crate) fn fail(&self, failure: Failure) -> Failure {
        let (first, _) = self.failure.get_or_init(|| (failure, self.activity.lock().working_calls()));
        // This interrupts `watch`. The program doesn't notice it, and so doesn't exit for a wrong reason.
        self.control.shutdown(Shutdown::Read).ok();
        first.clone()
    }

    /// Describes a program that has been silent for the call timeout. It serves nothing, but may only be busy.
    pub(crate) fn stall(&self) -> Option<String> {
        let (silence, call) = (self.activity.lock().silence(), self.timeouts.call);
        (silence >= call)
            .then(|| format!("the program has not responded on any connection for over {call:?}"))
    }

    /// Watches the first connection for up to [`POLL`], and checks that the program doesn't hang.
    pub(crate) fn watch(&self) -> Result<(), Failure> {
        let began = Instant::now();
        wait_for(&self.control, PollFlags::IN, POLL).ok();
        expect_silence(&self.control).map_err(|failure| self.fail(failure))?;
        let mut activity = self.activity.lock();
        // A much longer wait means that the sidecar itself was paused.
        activity.tick(began.elapsed().min(2 * POLL));
        let (silence, limit) = (activity.silence(), activity.silence_limit(self.timeouts));
        drop(activity);
        if silence < limit {
            return Ok(());
        }
        Err(self.fail(Failure::Hung(format!("it has not responded on any connection for {limit:?}"))))
    }

    /// Asks the program to exit.
    pub(super) fn hang_up(&self) {
        self.failure.get_or_init(|| (Failure::Closed, 0));
        self.control.shutdown(Shutdown::Both).ok();
    }
}

impl InFlight {
    pub(super) fn is_queued(&self) -> bool {
        self.link.activity.lock().is_queued(self.id)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.link.activity.lock().end(self.id);
    }
}
