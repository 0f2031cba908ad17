//! Stalls the disks of data nodes, through the library `stall.c` that is preloaded into each node.
//!
//! A node's rule is the file `NAME.stall` beside its data directory. A sidecar's program inherits the library, so its indexes
//! stall with the sidecar's rows.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

const SOURCE: &str = include_str!("../stall.c");

/// How a disk stalls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stall {
    /// Each sync takes 400 ms, which is too short to count as a stall.
    LaggingSyncs,
    /// Each sync takes 3 s.
    SlowSyncs,
    /// Syncs block.
    Syncs,
    /// Reads, writes and syncs block.
    Data,
    /// Calls such as open, stat and rename block too, as on a hung network volume.
    Volume,
    /// Each read of a copy of `default` takes 6 s. Copies open in parallel, and a small one needs only a few reads.
    SlowOpening,
    /// Reads of saved indexes block.
    IndexReads,
}

impl Stall {
    /// Returns the rule for `stall.c`. An hour outlasts any fault.
    fn rule(self) -> &'static str {
        match self {
            Self::LaggingSyncs => "s 400",
            Self::SlowSyncs => "s 3000",
            Self::Syncs => "s 3600000",
            Self::Data => "rws 3600000",
            Self::Volume => "rwsm 3600000",
            Self::SlowOpening => "r 6000 /shards/",
            Self::IndexReads => "r 3600000 .hnsw",
        }
    }
}

/// The library and its rules, for the nodes whose data directories are in one directory.
pub struct Stalls {
    work: PathBuf,
}

impl Stalls {
    /// Compiles the library into `work`.
    ///
    /// # Errors
    /// If there is no C compiler, or `work` is not writable.
    pub fn prepare(work: &Path) -> Result<Self> {
        let work = work.canonicalize()?;
        fs::write(work.join("stall.c"), SOURCE)?;
        let mut cc = Command::new("cc");
        cc.current_dir(&work).args(["-shared", "-fPIC", "-fno-builtin", "-o", "stall.so", "stall.c", "-ldl"]);
        let built = cc.output().context("the faults of data nodes' disks require a C compiler, `cc`")?;
        ensure!(built.status.success(), "cc failed: {}", String::from_utf8_lossy(&built.stderr));
        Ok(Self { work })
    }

    /// Returns the environment for the process of `node`.
    pub fn environment(&self, node: &str) -> Vec<(&'static str, PathBuf)> {
        vec![
            ("LD_PRELOAD", self.work.join("stall.so")),
            ("CHAOS_STALL_DIR", self.work.join(node)),
            ("CHAOS_STALL_RULE", self.rule_file(node)),
            ("CHAOS_STALL_MARK", self.mark_file(node)),
        ]
    }

    fn rule_file(&self, node: &str) -> PathBuf {
        self.work.join(format!("{node}.stall"))
    }

    fn mark_file(&self, node: &str) -> PathBuf {
        self.work.join(format!("{node}.stalled"))
    }

    /// Stalls the disk of `node` until [`Self::end`].
    ///
    /// # Errors
    /// If the rule can't be written.
    pub fn begin(&self, node: &str, stall: Stall) -> Result<()> {
        // The mark exists only after an earlier stall.
        fs::remove_file(self.mark_file(node)).ok();
        // The node must never see a partly written rule.
        let draft = self.work.join("stall.draft");
        fs::write(&draft, stall.rule())?;
        Ok(fs::rename(draft, self.rule_file(node))?)
    }

    /// Whether the latest stall of `node` has delayed a call.
    pub fn has_delayed(&self, node: &str) -> bool {
        self.mark_file(node).exists()
    }

    /// Lets the blocked calls of `node` continue.
    pub fn end(&self, node: &str) {
        // The rule exists only during a stall.
        fs::remove_file(self.rule_file(node)).ok();
    }
}

#[cfg(test)]
mod tests {
    use std::process::Stdio;
    use std::time::Duration;

    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods, reason = "bounds the wait for a real process")]
    fn only_the_chosen_calls_on_the_nodes_files_block_until_the_end() {
        let work = tempfile::tempdir().unwrap();
        let stalls = Stalls::prepare(work.path()).unwrap();
        for (stall, program, dir, blocks) in [
            (Stall::Syncs, "sync", "d1", true),
            (Stall::Syncs, "head", "d1", false),
            (Stall::Data, "head", "d1", true),
            (Stall::Data, "rm", "d1", false),
            (Stall::Volume, "rm", "d1", true),
            (Stall::Volume, "head", "d10", false),
            (Stall::IndexReads, "head", "d1", false),
            (Stall::IndexReads, "head", "d1/a.hnsw", true),
        ] {
            let (case, file) = (format!("{stall:?}: {program} in {dir}"), stalls.work.join(dir).join("file"));
            fs::create_dir_all(stalls.work.join(dir)).unwrap();
            fs::write(&file, "text").unwrap();
            stalls.begin("d1", stall).unwrap();
            let mut command = Command::new(program);
            command.arg(file).envs(stalls.environment("d1")).stdout(Stdio::null());
            let (mut child, mut polls) = (command.spawn().unwrap(), 0..12_000);
            while !stalls.has_delayed("d1") && child.try_wait().unwrap().is_none() {
                assert!(polls.next().is_some(), "{case}");
                std::thread::sleep(Duration::from_millis(5));
            }
            let is_blocked = stalls.has_delayed("d1") && child.try_wait().unwrap().is_none();
            stalls.end("d1");
            assert!(child.wait().unwrap().success(), "{case}");
            assert_eq!(is_blocked, blocks, "{case}");
        }
    }
}
