//! Sends requests on one connection to the program, one at a time.
//!
//! Requests have no ids, so a connection that is out of step could return the response to another request. Therefore a timeout,
//! an invalid response or any unrequested byte fails the whole [`Link`], and the program is killed.

use std::io::{self, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::link::{Failure, Link};
use crate::protocol::{self, MAX_LINE_BYTES, Request, Unexpected};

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
}

pub(crate) struct Connection {
    stream: UnixStream,
    link: Arc<Link>,
}

impl Connection {
    pub(super) fn new(stream: UnixStream, link: Arc<Link>) -> Self {
        Self { stream, link }
    }

    pub(crate) fn call<T: DeserializeOwned>(&mut self, request: &Request<'_>) -> Result<T, CallError> {
        self.check_idle().map_err(CallError::Unsent)?;
        let line = request.encode().map_err(|error| CallError::Refused(error.to_string()))?;
        let (op, timeout) = (request.op(), self.link.timeout_of(request));
        let deadline = Instant::now() + timeout;
        let response =
            write_line(&self.stream, &line, deadline).and_then(|()| read_line(&self.stream, deadline));
        let failure = match response.map(|line| protocol::decode(&line)) {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(Unexpected::Error(why))) => return Err(CallError::Refused(why)),
            Ok(Err(Unexpected::Invalid(why))) => {
                Failure::Broke(format!("the program's response to `{op}` is invalid: {why}"))
            }
            Err(error) => Failure::of_io(&error, &format!("the response to `{op}`"), timeout),
        };
        self.link
            .was_serving
            .fetch_or(!matches!(request, Request::Open { .. } | Request::Stamps { .. }), Ordering::SeqCst);
        Err(CallError::Failed(self.link.fail(failure)))
    }

    pub(crate) fn belongs_to(&self, link: &Arc<Link>) -> bool {
        Arc::ptr_eq(&self.link, link)
    }

    /// Checks that the program still runs, and has sent nothing since its last response.
    pub(crate) fn check_idle(&self) -> Result<(), Failure> {
        self.link.failure().map_or(Ok(()), Err)?;
        let read = self.stream.set_nonblocking(true).map(|()| expect_silence(&self.stream));
        let silent = read.and_then(|silent| self.stream.set_nonblocking(false).map(|()| silent));
        silent.unwrap_or(Err(Failure::Closed)).map_err(|failure| self.link.fail(failure))
    }

    /// Closes the index, and waits until the program has closed its end too. Returns false after `timeout`.
    pub(crate) fn close(self, timeout: Duration) -> bool {
        self.stream.shutdown(Shutdown::Write).ok();
        !read_line(&self.stream, Instant::now() + timeout).is_err_and(|error| is_timeout(&error))
    }
}

/// Reads once from a connection on which no response is due.
pub(super) fn expect_silence(mut stream: &UnixStream) -> Result<(), Failure> {
    let mut bytes = [0; 256];
    match stream.read(&mut bytes) {
        Err(error) if is_timeout(&error) || error.kind() == ErrorKind::Interrupted => Ok(()),
        Ok(0) | Err(_) => Err(Failure::Closed),
        Ok(count) => Err(Failure::Broke(format!(
            "the program sent {} without a request",
            protocol::shown(&bytes[..count])
        ))),
    }
}

pub(super) fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}

/// Returns the time until `deadline`. A socket's timeout applies to each system call, so a trickle of bytes would outlast it.
fn time_left(deadline: Instant) -> io::Result<Option<Duration>> {
    let left = deadline.saturating_duration_since(Instant::now());
    if left.is_zero() { Err(ErrorKind::TimedOut.into()) } else { Ok(Some(left)) }
}

pub(super) fn write_line(mut stream: &UnixStream, line: &str, deadline: Instant) -> io::Result<()> {
    let mut rest = line.as_bytes();
    while !rest.is_empty() {
        stream.set_write_timeout(time_left(deadline)?)?;
        match stream.write(rest) {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            written => rest = &rest[written?..],
        }
    }
    Ok(())
}

/// Reads one line. Nothing may follow it.
pub(super) fn read_line(mut stream: &UnixStream, deadline: Instant) -> io::Result<Vec<u8>> {
    let invalid = |why: String| Err(io::Error::new(ErrorKind::InvalidData, why));
    let (mut line, mut buffer) = (Vec::new(), [0; 16 << 10]);
    loop {
        stream.set_read_timeout(time_left(deadline)?)?;
        let part = match stream.read(&mut buffer) {
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            count => &buffer[..count?],
        };
        line.extend_from_slice(part);
        let before_end = part.strip_suffix(b"\n");
        if before_end.unwrap_or(part).contains(&b'\n') {
            return invalid(format!("has more than one line: {}", protocol::shown(&line)));
        } else if line.len() - usize::from(before_end.is_some()) > MAX_LINE_BYTES {
            return invalid(format!("is longer than {} MiB", MAX_LINE_BYTES >> 20));
        } else if before_end.is_some() {
            return Ok(line);
        }
    }
}
