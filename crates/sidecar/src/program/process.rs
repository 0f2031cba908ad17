//! Starts and ends one process of the program.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};
use tokio::time::Instant;

use super::connection::read_line;
use super::home::{Home, Socket};
use super::link::{self, Failure, Link};
use crate::command_line::ProgramFlags;
use crate::protocol::{self, SOCKET_VARIABLE};

/// How long a program may take to connect. That covers loading large libraries from a cold disk.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a program that has closed a connection gets to exit, so that its exit status can be reported.
const EXIT_WAIT: Duration = Duration::from_millis(500);
const EXIT_POLL: Duration = Duration::from_millis(2);

/// The leader of the program's process group. Dropping it kills the group.
pub(crate) struct Process {
    child: Child,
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
        let mut command = Command::new(name);
        command.args(arguments).env(SOCKET_VARIABLE, &socket.path).env_remove("NOTIFY_SOCKET");
        let child = command.stdin(lock).stdout(io::stderr()).process_group(0).spawn().map_err(|error| {
            format!("cannot start the program {name:?}: {error}{}", hint_for(Path::new(name), &error))
        })?;
        home.save_pid(child.id());
        Ok(Self { child, socket: Some(socket), is_reaped: false })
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
        let (socket, deadline) = (self.socket.take().ok_or(Failure::Closed)?, Instant::now() + START_TIMEOUT);
        let failure =
            |error: io::Error| Failure::Broke(format!("cannot accept the program's connection: {error}"));
        let control = loop {
            match link::accept(&socket).map_err(failure)? {
                Some(control) => break control,
                None if self.has_exited() || !is_wanted() => return Err(Failure::Closed),
                None if Instant::now() < deadline => {}
                None => {
                    return Err(Failure::Broke(format!(
                        "the program did not connect to ${SOCKET_VARIABLE} within {START_TIMEOUT:?}"
                    )));
                }
            }
        };
        let line = read_line(&control, Instant::now() + flags.call_timeout);
        let line = line.map_err(|error| Failure::of_io(&error, "its first line", flags.call_timeout))?;
        protocol::check_greeting(&line).map_err(Failure::Broke)?;
        Link::new(control, socket, flags).map_err(failure)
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
            (Failure::Broke(why), ..) => why,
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
