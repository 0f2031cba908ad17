//! Finds, signals and finally kills the *programs*, which the sidecars start as their children.
//!
//! A program outlives a killed sidecar, and the sidecar's pid file names only its newest one. So this module finds programs in
//! /proc by their command line, which has the path of this run's copy of `index.py` and the name of the node.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, waitpid};

const SOURCE: &str = include_str!("../index.py");

/// A deliberate bug of the program, which shows that the checks detect a wrong index.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum IndexBug {
    /// The program ignores one write in 8.
    DropsWrites,
    /// The program ignores one delete in 8.
    DropsDeletes,
    /// The program searches the rows of all partitions.
    IgnoresPartition,
}

/// The programs of all sidecars. Dropping this kills them.
pub(crate) struct Programs {
    /// The interpreter and its arguments, up to the script.
    prefix: Vec<String>,
    bug: Option<String>,
    /// The programs that [`Self::resume`] resumes.
    paused: Vec<Pid>,
    /// The programs of killed sidecars. They are now children of this process.
    orphans: Vec<Pid>,
}

impl Programs {
    /// Writes the script to `work`.
    pub(crate) fn prepare(work: &Path, bug: Option<IndexBug>) -> Result<Self> {
        // `python3` may be a wrapper script, which would change the command line.
        let found = Command::new("python3").args(["-c", "import sys; print(sys.executable)"]).output();
        let found = found.context("--sidecars requires python3")?;
        ensure!(found.status.success(), "python3 failed: {}", String::from_utf8_lossy(&found.stderr));
        let python = String::from_utf8(found.stdout)?.trim().to_owned();
        let script = work.join("index.py");
        fs::write(&script, SOURCE)?;
        // Otherwise a paused program's process group is orphaned when its sidecar dies, and the kernel ends it with SIGHUP.
        set_child_subreaper(Some(getpid()))?;
        let prefix = vec![python, "-IS".to_owned(), script.to_string_lossy().into_owned()];
        let bug = bug.and_then(|bug| Some(bug.to_possible_value()?.get_name().to_owned()));
        Ok(Self { prefix, bug, paused: Vec::new(), orphans: Vec::new() })
    }

    /// Returns the command that the sidecar `node` runs.
    pub(crate) fn command(&self, node: &str) -> Vec<String> {
        self.prefix.iter().cloned().chain([node.to_owned()]).chain(self.bug.clone()).collect()
    }

    /// Returns the live programs of `node`, including paused ones and orphans.
    pub(crate) fn of(&self, node: &str) -> Vec<Pid> {
        processes_of(&self.command(node))
    }

    /// Sends SIGSTOP to the programs of `node`, and returns them.
    pub(crate) fn stop(&self, node: &str) -> Vec<Pid> {
        let pids = self.of(node);
        signal(&pids, Signal::STOP);
        pids
    }

    /// Like [`Self::stop`], until the next [`Self::resume`]. Returns whether the node had a program.
    pub(crate) fn pause(&mut self, node: &str) -> bool {
        let pids = self.stop(node);
        self.paused.extend(&pids);
        !pids.is_empty()
    }

    /// Sends SIGKILL to the programs of `node`. Returns whether it had one.
    pub(crate) fn kill(&self, node: &str) -> bool {
        let pids = self.of(node);
        signal(&pids, Signal::KILL);
        !pids.is_empty()
    }

    /// Call this before killing the sidecar `node`, so that its program is reaped later.
    pub(crate) fn adopt(&mut self, node: &str) {
        self.orphans.extend(self.of(node));
    }

    /// Resumes the paused programs, and reaps the orphans that have exited.
    pub(crate) fn resume(&mut self) {
        let mut alive = processes_of(&self.prefix);
        alive.retain(|pid| self.paused.contains(pid));
        signal(&alive, Signal::CONT);
        self.paused.clear();
        self.orphans.retain(|pid| matches!(waitpid(Some(*pid), WaitOptions::NOHANG), Ok(None)));
    }

    /// Returns the programs of `node` if two of them are alive at the same moment.
    pub(crate) fn overlapping(&self, node: &str) -> Option<Vec<Pid>> {
        // A scan is not atomic. But the processes that two scans both find were all alive between them.
        let mut both = Some(self.of(node)).filter(|first| first.len() > 1)?;
        let second = self.of(node);
        both.retain(|pid| second.contains(pid));
        (both.len() > 1).then_some(both)
    }
}

impl Drop for Programs {
    fn drop(&mut self) {
        signal(&processes_of(&self.prefix), Signal::KILL);
    }
}

fn signal(pids: &[Pid], signal: Signal) {
    for pid in pids {
        // This fails if the program has just exited.
        kill_process(*pid, signal).ok();
    }
}

/// Returns the processes whose command line starts with `words`. A zombie has no command line.
fn processes_of(words: &[String]) -> Vec<Pid> {
    let prefix = words.join("\0") + "\0";
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let matches = |pid: &i32| {
        fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.starts_with(prefix.as_bytes()))
    };
    pids.filter(matches).filter_map(Pid::from_raw).collect()
}
