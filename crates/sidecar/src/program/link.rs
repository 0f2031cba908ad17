//! Opens connections to one run of the program, and records why that run has failed.

use std::io;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use socket2::SockRef;
use tokio::time::Instant;

use super::connection::{CallError, Connection, expect_silence, is_timeout, write_line};
use super::home::Socket;
use crate::command_line::ProgramFlags;
use crate::protocol::Request;

/// How long a blocking call waits before it checks for other events.
pub(super) const POLL: Duration = Duration::from_millis(50);

/// Why a run of the program is over.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// Its exit status probably says more.
    #[error("the program exited, or closed a connection")]
    Closed,
    /// It broke the protocol.
    #[error("{0}")]
    Broke(String),
}

impl Failure {
    /// Describes the error that occurred while `what` was awaited.
    pub(super) fn of_io(error: &io::Error, what: &str, timeout: Duration) -> Self {
        match error.kind() {
            _ if is_timeout(error) => {
                Self::Broke(format!("the program hangs: {what} did not arrive within {timeout:?}"))
            }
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
    /// Locked from a `connect` until its connection has arrived.
    socket: Mutex<Socket>,
    failure: OnceLock<Failure>,
    /// The program failed while it had a request other than `open` and `stamps`.
    pub(crate) was_serving: AtomicBool,
    call_timeout: Duration,
    open_timeout: Duration,
}

impl Link {
    pub(super) fn new(control: UnixStream, socket: Socket, flags: &ProgramFlags) -> io::Result<Arc<Self>> {
        control.set_read_timeout(Some(POLL))?;
        let ProgramFlags { call_timeout, open_timeout, .. } = *flags;
        Ok(Arc::new(Self {
            control,
            socket: socket.into(),
            failure: OnceLock::new(),
            was_serving: AtomicBool::new(false),
            call_timeout,
            open_timeout,
        }))
    }

    /// Has the program open another connection.
    pub(crate) fn connect(self: &Arc<Self>) -> Result<Connection, CallError> {
        let socket = self.socket.lock();
        let (timeout, what) = (self.call_timeout, "the connection for `connect`");
        let (deadline, fail) =
            (Instant::now() + timeout, |error| self.fail(Failure::of_io(&error, what, timeout)));
        self.failure().map_or(Ok(()), |failure| Err(CallError::Unsent(failure)))?;
        let line = Request::Connect.encode().map_err(io::Error::from);
        line.and_then(|line| write_line(&self.control, &line, deadline))
            .map_err(|error| CallError::Unsent(fail(error)))?;
        loop {
            let failure = match accept(&socket) {
                Ok(Some(stream)) => return Ok(Connection::new(stream, self.clone())),
                Ok(None) if Instant::now() >= deadline => fail(io::ErrorKind::TimedOut.into()),
                Ok(None) => match self.failure() {
                    Some(failure) => failure,
                    None => continue,
                },
                // The connection is still queued, and would be taken for the next one.
                Err(error) => {
                    self.fail(Failure::Broke(format!("cannot accept the program's connection: {error}")))
                }
            };
            return Err(CallError::Unsent(failure));
        }
    }

    pub(crate) fn failure(&self) -> Option<Failure> {
        self.failure.get().cloned()
    }

    /// Ends the run, and returns the first of its failures.
    pub(crate) fn fail(&self, failure: Failure) -> Failure {
        let first = self.failure.get_or_init(|| failure).clone();
        // This interrupts `watch`. The program doesn't notice it, and so doesn't exit for a wrong reason.
        self.control.shutdown(Shutdown::Read).ok();
        first
    }

    /// Watches the first connection for up to [`POLL`].
    pub(crate) fn watch(&self) -> Result<(), Failure> {
        expect_silence(&self.control).map_err(|failure| self.fail(failure))
    }

    /// Asks the program to exit.
    pub(super) fn hang_up(&self) {
        self.failure.get_or_init(|| Failure::Closed);
        self.control.shutdown(Shutdown::Both).ok();
    }

    pub(super) fn timeout_of(&self, request: &Request<'_>) -> Duration {
        if matches!(request, Request::Open { .. }) { self.open_timeout } else { self.call_timeout }
    }
}

/// Waits up to [`POLL`] for a connection.
pub(super) fn accept(Socket { listener, .. }: &Socket) -> io::Result<Option<UnixStream>> {
    SockRef::from(listener).set_read_timeout(Some(POLL))?;
    match listener.accept() {
        Err(error) if is_timeout(&error) || error.kind() == io::ErrorKind::Interrupted => Ok(None),
        accepted => Ok(Some(accepted?.0)),
    }
}
