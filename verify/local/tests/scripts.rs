//! Tests that scripts which use scripts/local-nodes.sh leave no process behind, however they end.
//!
//! A `sleep` stands in for a node. Like a real node, it has its own process group, and its command line names its directory.

#![allow(clippy::unwrap_used, reason = "a test that meets an error has failed")]

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process};

/// The polls of a wait. They take half a minute, which is far longer than any condition here needs.
const POLLS: u32 = 3_000;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A script whose program starts a node, and then runs `$THEN`. The node is ready once its command line names the directory.
const SCRIPT: &str = r#"
    set -euo pipefail
    . scripts/toolchain.sh
    . scripts/local-nodes.sh
    begin_work test
    export work
    run_program bash -c '
        set -m
        (exec -a "$work/d1" sleep 1000) &
        echo $! >"$work/pids"
        set +m
        until grep -qaF "$work" "/proc/$!/cmdline"; do sleep 0.01; done
        touch "$work/started"
        eval "$THEN"
    '
"#;

/// A running script.
struct Script {
    child: Child,
    folder: tempfile::TempDir,
}

impl Script {
    /// `rest` is what the script does after its program.
    fn start(then: &str, rest: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        // Tests that run in the background inherit an ignored SIGINT or SIGHUP, which a shell could not undo.
        let child = Command::new("env")
            .args(["--default-signal=INT,HUP", "bash", "-c", &format!("{SCRIPT}{rest}")])
            .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."))
            .env("THEN", then)
            // This differs from the directory's canonical path, which nodes have in their command lines.
            .env("TMPDIR", format!("{}/.", folder.path().display()))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .unwrap();
        Self { child, folder }
    }

    /// Waits until the node runs, and returns the script's work directory.
    fn work(&self) -> PathBuf {
        let mut found = None;
        wait_for("the node to run", || {
            let made = fs::read_dir(self.folder.path()).unwrap().next();
            found = made.map(|entry| entry.unwrap().path()).filter(|work| work.join("started").exists());
            found.is_some()
        });
        found.unwrap()
    }

    fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Waits until the script and its node have exited. Returns the exit code, and whether the script's files are gone.
    fn assert_leaves_no_node(&mut self, node: Pid) -> (Option<i32>, bool) {
        let mut ended = None;
        wait_for("the script to end", || {
            ended = self.child.try_wait().unwrap();
            ended.is_some()
        });
        wait_for("the node to end", || !is_running(node));
        let is_empty = fs::read_dir(self.folder.path()).unwrap().next().is_none();
        (ended.and_then(|ended| ended.code()), is_empty)
    }
}

impl Drop for Script {
    /// Stops the script even if the test fails.
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            kill_process(self.pid(), Signal::TERM).ok();
            self.child.wait().ok();
        }
    }
}

fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    for _ in 0..POLLS {
        if condition() {
            return;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    panic!("timed out waiting for {what}");
}

fn node_in(work: &Path) -> Pid {
    let text = fs::read_to_string(work.join("pids")).unwrap();
    Pid::from_raw(text.trim().parse().unwrap()).unwrap()
}

/// A zombie counts as dead.
fn is_running(pid: Pid) -> bool {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero()));
    test_kill_process(pid).is_ok() && !stat.is_ok_and(|stat| stat.contains(") Z "))
}

#[test]
fn signal_to_the_script_alone_stops_program_and_nodes() {
    for signal in [Signal::TERM, Signal::HUP, Signal::INT] {
        let mut script = Script::start("sleep 1000", "");
        let node = node_in(&script.work());
        kill_process(script.pid(), signal).unwrap();
        assert_eq!(script.assert_leaves_no_node(node), (Some(130), true), "{signal:?}");
    }
}

#[test]
fn a_signal_right_after_the_start_ends_the_program() {
    // The DEBUG trap runs before each command. It signals the script as soon as the second program exists.
    let rest = r#"
        first=$!
        set -T
        trap '[ "$!" = "$first" ] || { first=$!; echo $! >"$TMPDIR/second"; kill -TERM $$; }' DEBUG
        run_program sleep 1000
    "#;
    let mut script = Script::start("exit 0", rest);
    assert_eq!(script.child.wait().unwrap().code(), Some(130));
    let text = fs::read_to_string(script.folder.path().join("second")).unwrap();
    let program = Pid::from_raw(text.trim().parse().unwrap()).unwrap();
    wait_for("the program to end", || !is_running(program));
}

#[test]
fn second_ctrl_c_does_not_interrupt_the_cleanup() {
    let slow = r#"
        trap ': >"$work/signalled"' TERM
        : >"$work/trapped"
        until [ -e "$work/end" ]; do sleep 0.02; done
    "#;
    let mut script = Script::start(slow, "");
    let work = script.work();
    let node = node_in(&work);
    wait_for("the program to trap SIGTERM", || work.join("trapped").exists());
    kill_process_group(script.pid(), Signal::INT).unwrap();
    wait_for("the program to receive SIGTERM", || work.join("signalled").exists());
    kill_process_group(script.pid(), Signal::INT).unwrap();
    fs::write(work.join("end"), "").unwrap();
    assert_eq!(script.assert_leaves_no_node(node), (Some(130), true));
}

#[test]
fn a_program_that_fails_or_is_killed_leaves_logs_and_no_node() {
    for (then, code) in [("exit 3", 3), ("kill -KILL $$", 137)] {
        let mut script = Script::start(then, "");
        let node = node_in(&script.work());
        assert_eq!(script.assert_leaves_no_node(node), (Some(code), false));
    }
}

#[test]
fn failing_line_of_the_script_stops_the_nodes() {
    let mut script = Script::start("exit 0", "false\nstatus=0");
    let node = node_in(&script.work());
    assert_eq!(script.assert_leaves_no_node(node), (Some(1), false));
}

#[test]
fn kept_nodes_keep_running_after_a_success() {
    let mut script = Script::start("exit 0", "keep=--keep status=0");
    let node = node_in(&script.work());
    let ended = script.child.wait().unwrap();
    let runs_on = is_running(node);
    kill_process(node, Signal::KILL).ok();
    assert!(ended.success() && runs_on);
}
