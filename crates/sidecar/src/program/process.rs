//! Starts and ends one process of the program.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};
use ruvector_cluster_server::process::with_inherited_pages;
use tokio::time::Instant;

use super::exchange::{Exchange, accept};
use super::fingerprint::Fingerprint;
use super::home::{Home, Socket};
use super::link::{Failure, Link, POLL};
use crate::command_line::ProgramFlags;
use crate::protocol::{self, SOCKET_VARIABLE};

/// The least time that a program gets to connect, even with a short open timeout. That covers loading libraries from a cold disk.
const MIN_START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a program that has closed a connection gets to exit, so that its exit status can be reported.
const EXIT_WAIT: Duration = Duration::from_millis(500);
const EXIT_POLL: Duration = Duration::from_millis(2);

/// The leader of the program's process group. Dropping it kills the group.
pub(crate) struct Process {
    child: Child,
    home: Home,
    fingerprint: Fingerprint,
    /// `None` once the program has connected.
    socket: Option<Socket>,
    /// Once the leader is reaped, its id may belong to another process.
    is_reaped: bool,
}

impl Process {
    /// Starts the program. `lock` comes from [`Home::try_lock`].
    pub(crate) fn spawn(flags: &ProgramFlags, home: &Home, lock: File) -> Result<Self, String> {
        let (name, arguments) = flags.command.split_first().ok_or("no program is given")?;
        let socket = home.listen().map_err(|error| format!("cannot create the program's socket: {error}"))?;
        let fingerprint = Fingerprint::of(&flags.command);
        let mut command = Command::new(name);
        command.args(arguments).env(SOCKET_VARIABLE, &socket.path).env_remove("NOTIFY_SOCKET");
        command.stdin(lock).stdout(io::stderr()).process_group(0);
        let child = with_inherited_pages(|| command.spawn()).map_err(|error| {
            format!("cannot start the program {name:?}: {error}{}", hint_for(Path::new(name), &error))
        })?;
        home.save_pid(child.id());
        Ok(Self { child, home: home.clone(), fingerprint, socket: Some(socket), is_reaped: false })
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Waits for the program's first connection, while `is_wanted` holds.
    pub(crate) fn connect(
        &mut self,
        flags: &ProgramFlags,
        is_wanted: impl Fn() -> bool,
    ) -> Result<Arc<Link>, Failure> {
        let (socket, began) = (self.socket.take().ok_or(Failure::Closed)?, Instant::now());
        let timeout = flags.open_timeout.max(MIN_START_TIMEOUT);
        let keep_waiting = |what: &str| {
            if self.has_exited() || !is_wanted() {
                Err(Failure::Closed)
            } else if began.elapsed() >= timeout {
                Err(Failure::Hung(format!(
                    "it did not {what} ${SOCKET_VARIABLE} within {timeout:?} (--open-timeout)"
                )))
            } else {
                Ok(())
            }
        };
        let failure =
            |error: io::Error| Failure::Broke(format!("cannot accept the program's connection: {error}"));
        let control = loop {
            match accept(&socket.listener, POLL).map_err(failure)? {
                Some(control) => break control,
                None => keep_waiting("connect to")?,
            }
        };
        let mut greeting = Exchange::default();
        let line = loop {
            match greeting.advance(&control, POLL) {
                Ok(Some(line)) => break line,
                Ok(None) => keep_waiting("send its first line to")?,
                Err(error) => return Err(Failure::of_io(&error, "its first line", timeout)),
            }
        };
        let declared = protocol::parse_greeting(&line).map_err(Failure::Broke)?;
        Ok(Link::new(control, socket, flags, declared, self.fingerprint))
    }

    /// Whether a signal has stopped the process.
    pub(super) fn is_stopped(&self) -> bool {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        matches!(waitid(WaitId::Pid(Pid::from_child(&self.child)), options), Ok(Some(_)))
    }

    /// Leaves the process unreaped, so that its id still names its group.
    pub(crate) fn has_exited(&self) -> bool {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        !matches!(waitid(WaitId::Pid(Pid::from_child(&self.child)), options), Ok(None))
    }

    /// Ends the process after `failure`, and describes the cause.
    pub(crate) fn end_after(&mut self, failure: Failure) -> String {
        let has_exited = matches!(failure, Failure::Closed) && self.exits_within(EXIT_WAIT);
        let status = self.kill().filter(|_| has_exited);
        match (failure, status.and_then(|status| status.code()), status.and_then(|status| status.signal())) {
            (failure @ (Failure::Broke(_) | Failure::Hung(_)), ..) => failure.to_string(),
            (Failure::Closed, Some(code), _) => format!("the program exited with code {code}"),
            (Failure::Closed, _, Some(signal)) => format!("the program was killed by signal {signal}"),
            (Failure::Closed, None, None) => "the program closed a connection".to_owned(),
        }
    }

    /// Like [`Process::end_after`], for a failure of [`Process::connect`].
    pub(crate) fn end_after_start(&mut self, failure: Failure) -> String {
        let why = self.end_after(failure);
        let hint = "; it must connect to the sidecar (in Python, call `serve`), and stay in the foreground";
        format!(
            "{why} while starting{}",
            if self.kill().is_some_and(|status| status.success()) { hint } else { "" }
        )
    }

    /// Asks the program to exit, and kills it after `timeout`. Returns whether it has exited by itself.
    pub(crate) fn finish(&mut self, link: &Link, timeout: Duration) -> bool {
        link.hang_up();
        let has_exited = self.exits_within(timeout);
        self.kill();
        has_exited
    }

    /// Kills the process group, and reaps its leader.
    pub(crate) fn kill(&mut self) -> Option<ExitStatus> {
        if !std::mem::replace(&mut self.is_reaped, true) {
            kill_process_group(Pid::from_child(&self.child), Signal::KILL).ok();
            // The leader may have left its group.
            self.child.kill().ok();
            self.home.forget_group();
        }
        self.child.wait().ok()
    }

    fn exits_within(&self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        while !self.has_exited() && Instant::now() < deadline {
            std::thread::sleep(EXIT_POLL);
        }
        self.has_exited()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Explains why the file `name` can't be executed.
fn hint_for(name: &Path, error: &io::Error) -> &'static str {
    let mut start = Vec::new();
    let is_read =
        name.is_file() && File::open(name).and_then(|file| file.take(256).read_to_end(&mut start)).is_ok();
    let first_line = start.split(|byte| *byte == b'\n').next().unwrap_or_default();
    match error.kind() {
        _ if first_line.starts_with(b"#!") && first_line.ends_with(b"\r") => {
            "; the file has Windows line endings"
        }
        _ if is_read => "; to run a script, name its interpreter first, as in `-- python3 index.py`",
        io::ErrorKind::NotFound if name.to_string_lossy().contains(' ') => {
            "; give each argument separately, without quotes around them all"
        }
        _ => "",
    }
}
