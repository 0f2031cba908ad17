//! Sends requests on one connection to the program, one at a time.
//!
//! Requests have no ids, so a connection that is out of step could return the response to another request. Therefore an
//! invalid response or any unrequested byte fails the whole [`Link`], and the program is killed. For the same reason, a connection
//! whose call is *late* takes no request until that response has arrived.

use std::io::{ErrorKind, Read};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::activity::Task;
use super::exchange::{Exchange, is_transient};
use super::link::{Failure, InFlight, Link, POLL};
use crate::protocol::{self, Done, Request, Unexpected};

/// A call that has lasted this long lets other work run. Doing that sooner would delay ordinary responses.
const YIELD_AFTER: Duration = Duration::from_millis(250);

/// Why a request has no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// The program has responded with `error`. The connection stays usable.
    #[error("{0}")]
    Refused(String),
    /// The program had failed before, so it never saw the request.
    #[error("{0}")]
    Unsent(Failure),
    /// The program failed while it had the request.
    #[error("{0}")]
    Failed(Failure),
    /// The program has not responded in time, and keeps running.
    #[error("{0}")]
    Late(String),
}

pub(crate) struct Connection {
    stream: UnixStream,
    link: Arc<Link>,
    late: Option<Call>,
}

struct Call {
    op: &'static str,
    began: Instant,
    exchange: Exchange,
    in_flight: InFlight,
}

impl Connection {
    pub(super) fn new(stream: UnixStream, link: Arc<Link>) -> Self {
        Self { stream, link, late: None }
    }

    /// Makes a call. Except for `open` and `stamps`, it is late after the call timeout.
    pub(crate) fn call<T: DeserializeOwned>(&mut self, request: &Request<'_>) -> Result<T, CallError> {
        self.call_yielding(request, &|| {})
    }

    /// Like [`Connection::call`], but calls `yield_now` repeatedly during a long wait.
    pub(crate) fn call_yielding<T: DeserializeOwned>(
        &mut self,
        request: &Request<'_>,
        yield_now: &dyn Fn(),
    ) -> Result<T, CallError> {
        if let Some(Call { op, .. }) = &self.late {
            return Err(CallError::Unsent(Failure::Hung(format!("it has yet to respond to `{op}`"))));
        }
        self.check_idle().map_err(CallError::Unsent)?;
        let line = request.encode().map_err(|error| CallError::Refused(error.to_string()))?;
        let timeouts = self.link.timeouts;
        let (task, timeout) = match request {
            Request::Open { .. } | Request::Stamps { .. } => (Task::Load, timeouts.long),
            Request::Connect | Request::Validate { values: [], .. } => (Task::Probe, timeouts.call),
            Request::Apply { .. } | Request::Query { .. } | Request::Validate { .. } => {
                (Task::Work, timeouts.call)
            }
        };
        let (exchange, in_flight) = (Exchange::new(line), self.link.begin(task));
        let call = Call { op: request.op(), began: Instant::now(), exchange, in_flight };
        let result = self.wait(call, timeout, yield_now);
        // In a program with one thread, another call may have used up this one's time.
        match self.late.take_if(|call| call.in_flight.is_queued()) {
            Some(call) => self.wait(call, 2 * timeout, yield_now),
            None => result,
        }
    }

    /// Waits for the response to the late call. Fails at once if there is none.
    pub(crate) fn finish<T: DeserializeOwned>(&mut self) -> Result<T, CallError> {
        let call = self.late.take().ok_or(CallError::Unsent(Failure::Closed))?;
        self.wait(call, self.link.timeouts.long, &|| {})
    }

    pub(crate) fn is_late(&self) -> bool {
        self.late.is_some()
    }

    /// Like [`Connection::is_late`], but first discards the response if it has arrived.
    pub(crate) fn is_still_late(&mut self) -> bool {
        if let Some(call) = self.late.take() {
            self.wait::<Done>(call, Duration::ZERO, &|| {}).ok();
        }
        self.is_late()
    }

    /// Waits for the response until the call has lasted for `timeout`.
    fn wait<T: DeserializeOwned>(
        &mut self,
        mut call: Call,
        timeout: Duration,
        yield_now: &dyn Fn(),
    ) -> Result<T, CallError> {
        let (op, long) = (call.op, self.link.timeouts.long);
        let failure = loop {
            // The time is taken before the read, so that a pause of the sidecar is not blamed on the program.
            let elapsed = call.began.elapsed();
            let error = match call.exchange.advance(&self.stream, POLL.min(timeout.saturating_sub(elapsed))) {
                Ok(Some(line)) => match protocol::decode(&line) {
                    Ok(response) => return Ok(response),
                    Err(Unexpected::Error(why)) => return Err(CallError::Refused(why)),
                    Err(Unexpected::Invalid(why)) => {
                        break Failure::Broke(format!("the program's response to `{op}` is invalid: {why}"));
                    }
                },
                // A child of the program may keep the connection open.
                Ok(None) if self.link.failure().is_some() => break Failure::Closed,
                Ok(None) if elapsed >= long => ErrorKind::TimedOut.into(),
                Ok(None) if elapsed >= timeout => {
                    self.late = Some(call);
                    return Err(CallError::Late(format!(
                        "the program did not respond to `{op}` within {timeout:?}"
                    )));
                }
                Ok(None) => {
                    if elapsed >= YIELD_AFTER {
                        yield_now();
                    }
                    continue;
                }
                Err(error) => error,
            };
            break Failure::of_io(&error, &format!("the response to `{op}`"), long);
        };
        Err(CallError::Failed(self.link.fail(failure)))
    }

    pub(crate) fn link(&self) -> &Arc<Link> {
        &self.link
    }

    /// Checks that the program still runs, and has sent nothing since its last response.
    pub(crate) fn check_idle(&self) -> Result<(), Failure> {
        self.link.failure().map_or(Ok(()), Err)?;
        expect_silence(&self.stream).map_err(|failure| self.link.fail(failure))
    }

    /// Closes the index, and waits until the program has closed its end too, or has failed. Returns false after `timeout`.
    pub(crate) fn close(mut self, timeout: Duration) -> bool {
        self.finish::<Done>().ok();
        let (_in_flight, began, mut rest) =
            (self.link.begin(Task::Load), Instant::now(), Exchange::default());
        self.stream.shutdown(Shutdown::Write).ok();
        while self.link.failure().is_none() && matches!(rest.advance(&self.stream, POLL), Ok(None)) {
            if began.elapsed() >= timeout {
                return false;
            }
        }
        true
    }

    /// Closes the index. A program that keeps it open is killed, since its directory may be opened again or deleted next.
    pub(crate) fn close_or_fail(self) {
        let (link, timeout) = (self.link.clone(), self.link.timeouts.long.max(super::GRACE));
        if !self.close(timeout) {
            link.fail(Failure::Hung(format!("it did not close an index's connection within {timeout:?}")));
        }
    }
}

/// Reads once from a connection on which no response is due.
pub(super) fn expect_silence(mut stream: &UnixStream) -> Result<(), Failure> {
    let mut bytes = [0; 256];
    match stream.read(&mut bytes) {
        Err(error) if is_transient(&error) => Ok(()),
        Ok(0) | Err(_) => Err(Failure::Closed),
        Ok(count) => Err(Failure::Broke(format!(
            "the program sent {} without a request",
            protocol::shown(&bytes[..count])
        ))),
    }
}
