//! A child process that can be signalled and awaited, and is killed on drop.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::time::Instant;

/// How often [`Process::wait`] checks whether the process has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How many lines of its log a process prints when it is dropped during a panic, such as a failed test.
const LINES_ON_PANIC: usize = 60;

/// A child process, which may be running, paused or exited.
#[derive(Debug)]
pub struct Process {
    /// `None` after [`Process::detach`].
    child: Option<Child>,
    id: u32,
    log: Option<Log>,
}

/// A process's log. It stays open, since a failed test may remove its directory before it drops the process.
#[derive(Debug)]
struct Log {
    path: PathBuf,
    file: File,
}

impl Log {
    fn tail(&self, count: usize) -> String {
        log_tail(Path::new(&format!("/proc/self/fd/{}", self.file.as_raw_fd())), count)
    }
}

impl Process {
    /// Starts `command`, and appends its stdout and stderr to `log`.
    ///
    /// # Errors
    /// If the log can't be opened, or the program can't be started.
    pub fn start(mut command: Command, log: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(log)?;
        let child =
            command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file.try_clone()?).spawn()?;
        Ok(Self { id: child.id(), child: Some(child), log: Some(Log { path: log.to_path_buf(), file }) })
    }

    /// Starts `command` with the standard streams that the caller has configured.
    ///
    /// # Errors
    /// If the program can't be started.
    pub fn start_without_log(mut command: Command) -> io::Result<Self> {
        let child = command.spawn()?;
        Ok(Self { id: child.id(), child: Some(child), log: None })
    }

    /// Returns the process id.
    pub fn id(&self) -> u32 {
        self.id
    }

    /// Takes the read end of stdout, if it is a pipe.
    pub fn take_stdout(&mut self) -> Option<ChildStdout> {
        self.child.as_mut()?.stdout.take()
    }

    /// Sends a signal: `STOP` pauses the process, `CONT` resumes it, and `TERM` starts a graceful shutdown.
    ///
    /// # Errors
    /// If the process no longer exists.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        let child = self.child.as_ref().ok_or(io::ErrorKind::NotFound)?;
        Ok(kill_process(Pid::from_child(child), signal)?)
    }

    /// Returns the exit status, or `None` if the process has not exited.
    ///
    /// # Errors
    /// If the system call fails.
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        self.child.as_mut().map_or(Ok(None), Child::try_wait)
    }

    /// Waits for the process to exit. Returns `None` if it is still running after `timeout`.
    ///
    /// # Errors
    /// If the system call fails.
    pub async fn wait(&mut self, timeout: Duration) -> io::Result<Option<ExitStatus>> {
        let deadline = Instant::now() + timeout;
        while self.try_wait()?.is_none() && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.try_wait()
    }

    /// Sends SIGKILL and reaps the process.
    pub fn kill(&mut self) {
        if let Some(child) = &mut self.child {
            // These fail only if the process is already gone.
            child.kill().ok();
            child.wait().ok();
        }
    }

    /// Leaves the process running, even after this one exits.
    pub fn detach(mut self) {
        self.child = None;
    }

    /// Returns the whole log, including the output of earlier processes that used the same file.
    pub fn log(&self) -> String {
        self.log.as_ref().map(|log| read_log(&log.path)).unwrap_or_default()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let exited = self.try_wait().ok().flatten();
        self.kill();
        if let Some(log) = self.log.as_ref().filter(|_| std::thread::panicking()) {
            if let Some(status) = exited {
                eprintln!("---- the process had ended ({status}) after: {}", log.tail(1));
            }
            eprintln!("---- the end of {} ----\n{}", log.path.display(), log.tail(LINES_ON_PANIC));
        }
    }
}

/// Returns the path of the binary `name` in `dir`.
///
/// # Errors
/// If there is no such file.
pub fn binary(dir: &Path, name: &str) -> anyhow::Result<PathBuf> {
    let path = dir.join(name);
    anyhow::ensure!(
        path.exists(),
        "{} is missing: run `cargo build --workspace --bins --examples` first",
        path.display()
    );
    Ok(path)
}

/// Returns the last `count` lines of a log file.
pub fn log_tail(path: &Path, count: usize) -> String {
    let log = read_log(path);
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}

fn read_log(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}
