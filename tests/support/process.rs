//! A process under test, with fail points. A failed test prints the end of its log.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, waitid};
use ruvector_cluster_local::process;

/// An error that a data node of 1089ecb sometimes logs while it exits, although nothing failed. This build has no such message.
const FALSE_ERROR_OF_FIRST_RELEASE: &str = "the shard's store task has ended, and so does the shard's";

/// Returns the binary `name` beside the control node's, or in RUVECTOR_CLUSTER_TEST_BIN_DIR, such as a release build.
pub fn program(name: &str) -> PathBuf {
    let ours = Path::new(env!("CARGO_BIN_EXE_ruvector-cluster")).parent().unwrap();
    let dir =
        std::env::var_os("RUVECTOR_CLUSTER_TEST_BIN_DIR").map_or_else(|| ours.to_owned(), PathBuf::from);
    process::binary(&dir, name).unwrap()
}

/// A child process, which may be running, paused or exited.
#[derive(Debug)]
pub struct Process {
    name: String,
    inner: process::Process,
    log: PathBuf,
}

impl Process {
    /// Starts `program`, and appends its output to `log`.
    pub fn spawn(name: &str, program: &Path, args: &[String], log: &Path) -> Self {
        let mut command = Command::new(program);
        command.args(args).env("RUVECTOR_CLUSTER_FAIL_POINTS", Self::points(log));
        let inner = process::Process::start(command, log);
        let inner = inner.unwrap_or_else(|e| panic!("cannot start {}: {e}", program.display()));
        Self { name: name.to_owned(), inner, log: log.to_path_buf() }
    }

    /// Returns the directory of armed fail points for the process that logs to `log`. They stay armed across restarts.
    fn points(log: &Path) -> PathBuf {
        log.with_extension("points")
    }

    /// Arms a fail point: `kill.NAME` or `hold.NAME`.
    pub fn arm(&self, point: &str) {
        let folder = Self::points(&self.log);
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(folder.join(point), "").unwrap();
    }

    /// Disarms a fail point.
    pub fn disarm(&self, point: &str) {
        std::fs::remove_file(Self::points(&self.log).join(point)).unwrap();
    }

    fn signal(&self, signal: Signal) {
        self.inner.signal(signal).unwrap_or_else(|e| panic!("cannot signal {}: {e}", self.name));
    }

    /// Kills the process with SIGKILL, and reaps it.
    pub fn kill(mut self) {
        self.inner.kill();
    }

    /// Pauses the process with SIGSTOP. Its connections stay open, but it does not respond.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
        // The other threads keep running until one thread has been scheduled to take the signal.
        let pid = Pid::from_raw(self.inner.id().cast_signed()).unwrap();
        waitid(WaitId::Pid(pid), WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT)
            .unwrap();
    }

    /// Resumes the process with SIGCONT.
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    /// Sends SIGTERM, and waits for the exit.
    pub async fn terminate(&mut self, deadline: Duration) -> ExitStatus {
        self.signal(Signal::TERM);
        self.exit_status(deadline).await
    }

    /// Sends SIGTERM, and requires the exit code 0 and no new error in the log.
    pub async fn stop(&mut self, deadline: Duration) {
        let before = self.log().lines().count();
        let status = self.terminate(deadline).await;
        assert!(status.success(), "{} ended with {status}", self.name);
        let log = self.log();
        let is_error = |line: &&str| line.contains("ERROR") && !line.contains(FALSE_ERROR_OF_FIRST_RELEASE);
        let errors: Vec<&str> = log.lines().skip(before).filter(is_error).collect();
        assert!(errors.is_empty(), "{} logged errors at an orderly stop: {errors:#?}", self.name);
    }

    /// Waits until the process exits.
    pub async fn exit_status(&mut self, deadline: Duration) -> ExitStatus {
        let status = self.inner.wait(deadline).await.unwrap();
        status.unwrap_or_else(|| panic!("{} did not exit within {deadline:?}", self.name))
    }

    /// Whether the process has not exited.
    pub fn is_running(&mut self) -> bool {
        self.inner.try_wait().unwrap().is_none()
    }

    /// Returns the peak resident memory, in KiB.
    pub fn memory_peak_kib(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.inner.id())).unwrap();
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        peak.and_then(|peak| peak.trim().strip_suffix(" kB")?.parse().ok()).expect("the status has VmHWM")
    }

    /// Returns the whole log, including the output of earlier runs.
    pub fn log(&self) -> String {
        self.inner.log()
    }

    /// Waits until the log contains `text`. A separate thread writes the log, so a line may come after its effect is visible.
    pub async fn wait_for_log(&self, text: &str) {
        let read = async || Some(self.log()).filter(|log| log.contains(text)).ok_or("not logged yet");
        super::wait_for(text, super::DEADLINE, read).await;
    }
}
