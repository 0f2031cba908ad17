//! Starts child processes that log to a file and die with this process, however it ends.
//!
//! A child starts as this same binary (`chaos as-child PID PROGRAM ..`), which sets its parent-death signal and then execs
//! PROGRAM.
//!
//! Caveat: the kernel sends that signal when the parent *thread* exits, so processes are started from the main thread.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, Result};
use rustix::process::{Signal, getppid, set_parent_process_death_signal};
use ruvector_cluster_local::process::{Process, last_lines};

/// The first argument that selects the exec wrapper.
pub(crate) const AS_CHILD: &str = "as-child";

/// Sets the parent-death signal and execs the program. `args` are the parent's pid, the program, and its arguments.
pub(crate) fn become_child(args: &[String]) -> ExitCode {
    let [parent, program, rest @ ..] = args else { return ExitCode::from(2) };
    let bound = set_parent_process_death_signal(Some(Signal::KILL));
    let is_alive = getppid().is_some_and(|pid| pid.as_raw_nonzero().to_string() == *parent);
    if bound.is_err() || !is_alive {
        return ExitCode::FAILURE;
    }
    let error = Command::new(program).args(rest).exec();
    eprintln!("cannot start {program}: {error}");
    ExitCode::FAILURE
}

/// Starts `program`, appending its output to `log`.
pub(crate) fn start(program: &Path, args: &[String], log: &Path) -> Result<Process> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg(AS_CHILD).arg(std::process::id().to_string()).arg(program).args(args);
    // Use a separate process group, so that Ctrl-C reaches only this process.
    command.process_group(0);
    Process::start(command, log).with_context(|| format!("cannot start {}", program.display()))
}

/// A process's log file, with a cursor for incremental reads.
pub(crate) struct Log {
    pub(crate) path: PathBuf,
    read: usize,
    /// The offset at which the current process's output begins.
    begun: usize,
}

impl Log {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path, read: 0, begun: 0 }
    }

    /// Returns the panic messages logged since the last call.
    pub(crate) fn new_panics(&mut self) -> Vec<String> {
        let bytes = std::fs::read(&self.path).unwrap_or_default();
        let text = String::from_utf8_lossy(bytes.get(self.read..).unwrap_or_default()).into_owned();
        self.read = bytes.len();
        text.lines().filter(|line| line.contains("panicked at")).map(str::to_owned).collect()
    }

    /// Marks the start of a new process's output.
    pub(crate) fn begin(&mut self) {
        self.begun = std::fs::metadata(&self.path).map_or(0, |data| data.len() as usize);
    }

    /// Whether the most recently started process has logged `text`.
    pub(crate) fn says(&self, text: &str) -> bool {
        let bytes = std::fs::read(&self.path).unwrap_or_default();
        String::from_utf8_lossy(bytes.get(self.begun..).unwrap_or_default()).contains(text)
    }

    /// Returns the last lines of the log.
    pub(crate) fn tail(&self) -> String {
        let bytes = std::fs::read(&self.path).unwrap_or_default();
        last_lines(&String::from_utf8_lossy(&bytes), 6)
    }
}
