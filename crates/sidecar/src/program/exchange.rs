//! Writes a line to a nonblocking socket and reads one back, in as many steps as the caller likes.
//!
//! All waits use `poll`, since sockets' timeouts are not portable: on macOS, `accept` ignores them.

use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use crate::protocol::{self, MAX_LINE_BYTES};

/// The default sends nothing, and only reads a line.
#[derive(Default)]
pub(super) struct Exchange {
    request: String,
    sent_bytes: usize,
    response: Vec<u8>,
}

impl Exchange {
    pub(super) fn new(request: String) -> Self {
        Self { request, ..Self::default() }
    }

    /// Continues until the socket blocks, and waits for it at most once. Returns the response once it is complete.
    pub(super) fn advance(&mut self, mut stream: &UnixStream, wait: Duration) -> io::Result<Option<Vec<u8>>> {
        while self.sent_bytes < self.request.len() {
            match stream.write(&self.request.as_bytes()[self.sent_bytes..]) {
                Err(error) if is_transient(&error) => {
                    return wait_for(stream, PollFlags::OUT, wait).map(|()| None);
                }
                written => self.sent_bytes += written?,
            }
        }
        wait_for(stream, PollFlags::IN, wait)?;
        let invalid = |why: String| Err(io::Error::new(ErrorKind::InvalidData, why));
        let (line, mut buffer) = (&mut self.response, [0; 16 << 10]);
        loop {
            let part = match stream.read(&mut buffer) {
                Err(error) if is_transient(&error) => return Ok(None),
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                count => &buffer[..count?],
            };
            line.extend_from_slice(part);
            let before_end = part.strip_suffix(b"\n");
            if before_end.unwrap_or(part).contains(&b'\n') {
                return invalid(format!("has more than one line: {}", protocol::shown(line)));
            } else if line.len() - usize::from(before_end.is_some()) > MAX_LINE_BYTES {
                return invalid(format!("is longer than {} MiB", MAX_LINE_BYTES >> 20));
            } else if before_end.is_some() {
                return Ok(Some(std::mem::take(line)));
            }
        }
    }
}

/// Waits for a connection to a nonblocking listener.
pub(super) fn accept(listener: &UnixListener, wait: Duration) -> io::Result<Option<UnixStream>> {
    wait_for(listener, PollFlags::IN, wait)?;
    match listener.accept() {
        Ok((stream, _)) => stream.set_nonblocking(true).map(|()| Some(stream)),
        Err(error) if is_transient(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns once `socket` may be ready, or after `wait`.
pub(super) fn wait_for(socket: &impl AsFd, events: PollFlags, wait: Duration) -> io::Result<()> {
    let timeout = Timespec::try_from(wait).map_err(io::Error::other)?;
    match poll(&mut [PollFd::new(socket, events)], Some(&timeout)) {
        Ok(_) | Err(Errno::INTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

pub(super) fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}
