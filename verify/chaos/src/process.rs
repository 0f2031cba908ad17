//! Starts child processes that log to a file and die with this process, however it ends.
//!
//! A child starts as this same binary (`chaos as-child PID PROGRAM ..`), which sets its parent-death signal and then execs
//! PROGRAM.
//!
//! Caveat: the kernel sends that signal when the parent *thread* exits, so processes are started from the main thread.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, ExitStatus};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Signal, getppid, set_parent_process_death_signal};
use ruvector_cluster_local::process::{Process, binary, log_tail};
use ruvector_cluster_witness::HistoryRecorder;

use ruvector_cluster_witness::recorder::Recorder;

/// The first argument that selects the exec wrapper.
pub(crate) const AS_CHILD: &str = "as-child";
/// A graceful stop must end within this time, even on a busy machine.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Sets the parent-death signal and execs the program. `args` are the parent's pid, the program, and its arguments.
pub(crate) fn exec_as_child(args: &[String]) -> ExitCode {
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

/// Returns the absolute path of the binary `name` in `dir`.
pub(crate) fn program(dir: &Path, name: &str) -> Result<PathBuf> {
    Ok(binary(dir, name)?.canonicalize()?)
}

/// A node's process across restarts, and its log file. Dropping this kills the process.
pub(crate) struct NodeProcess {
    name: String,
    process: Option<Process>,
    log: PathBuf,
    /// Additional environment variables for each start.
    pub(crate) environment: Vec<(&'static str, PathBuf)>,
    /// The log offset up to which panics have been reported.
    checked: usize,
    /// The log offset at which the current process's output begins.
    started_at: usize,
}

impl NodeProcess {
    /// Starts no process. The log is `NAME.log` in `work`.
    pub(crate) fn new(name: &str, work: &Path) -> Self {
        let log = work.join(format!("{name}.log"));
        Self { name: name.to_owned(), process: None, log, environment: Vec::new(), checked: 0, started_at: 0 }
    }

    /// Starts `program`, and returns its process id.
    pub(crate) fn start(&mut self, program: &Path, args: &[String]) -> Result<u32> {
        self.started_at = std::fs::metadata(&self.log).map_or(0, |data| data.len() as usize);
        let mut command = Command::new(std::env::current_exe()?);
        command.arg(AS_CHILD).arg(std::process::id().to_string()).arg(program).args(args);
        command.envs(self.environment.iter().cloned());
        // Use a separate process group, so that Ctrl-C reaches only this process.
        command.process_group(0);
        let process = Process::start(command, &self.log)
            .with_context(|| format!("cannot start {}", program.display()))?;
        Ok(self.process.insert(process).id())
    }

    pub(crate) fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::id)
    }

    pub(crate) fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Kills the process with SIGKILL, and reaps it.
    pub(crate) fn kill(&mut self) {
        self.process = None;
    }

    /// Stops the process with SIGTERM, and requires a clean exit.
    pub(crate) async fn terminate(&mut self) -> Result<()> {
        self.signal(Signal::TERM);
        let Some(mut process) = self.process.take() else { return Ok(()) };
        let status =
            process.wait(STOP_TIMEOUT).await?.with_context(|| format!("{} does not stop", self.name))?;
        ensure!(status.success(), "{} stopped with {status}:\n{}", self.name, log_tail(&self.log, 6));
        Ok(())
    }

    /// If the process has exited, returns its status and its output. [`Self::check`] then doesn't report the exit.
    pub(crate) fn take_exit(&mut self) -> Option<(ExitStatus, String)> {
        let status = self.process.as_mut()?.try_wait().ok()??;
        self.process = None;
        Some((status, self.log_from(self.started_at).0))
    }

    /// Sends a signal, if the node is up.
    pub(crate) fn signal(&self, signal: Signal) {
        if let Some(process) = &self.process {
            // This fails if the process has exited, which `check` detects.
            process.signal(signal).ok();
        }
    }

    /// Records a violation if the process has exited on its own or logged a panic. Drops the handle of an exited process.
    pub(crate) fn check(&mut self, recorder: &Recorder) {
        if let Some((status, _)) = self.take_exit() {
            let detail = format!("{}: {status}; its log ends with:\n{}", self.name, log_tail(&self.log, 6));
            recorder.violation("no node exits unexpectedly", detail);
        }
        let (text, end) = self.log_from(self.checked);
        self.checked = end;
        for line in text.lines().filter(|line| line.contains("panicked at")) {
            recorder.violation("no node panics", format!("{}: {line}", self.name));
        }
    }

    /// Whether the most recently started process has logged `text`.
    pub(crate) fn has_logged(&self, text: &str) -> bool {
        self.log_from(self.started_at).0.contains(text)
    }

    /// Returns the log from `offset` on, and the offset of its end.
    pub(crate) fn log_from(&self, offset: usize) -> (String, usize) {
        let bytes = std::fs::read(&self.log).unwrap_or_default();
        (String::from_utf8_lossy(bytes.get(offset..).unwrap_or_default()).into_owned(), bytes.len())
    }
}
