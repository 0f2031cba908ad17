//! Records the program's process group, so that the successor of a killed sidecar can find what is left of it. Needs `/proc`.
//!
//! An id alone could name another group by then. So a record also has the leader's session and start time, and is valid only for
//! one boot, one namespace of process ids and one directory. A copy of a data directory must not name the original's program.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::process::{Pid, test_kill_process_group};

use crate::proc_stat::Stat;

/// Returns the record of the group that `leader` leads, for a file in `dir`.
pub(super) fn record(dir: &Path, leader: u32) -> Option<String> {
    Some(format!("{}{}", scope(dir)?, Stat::text_of(leader.into())?))
}

/// Returns the recorded group, if any of its processes still runs.
pub(super) fn running(dir: &Path, record: &str) -> Option<Pid> {
    let leader = Stat::parse(record.strip_prefix(&scope(dir)?)?).filter(|leader| leader.group > 1)?;
    let group = Pid::from_raw(leader.group.try_into().ok()?)?;
    test_kill_process_group(group).ok()?;
    if Stat::of(leader.group).is_some_and(|process| process.start_ticks != leader.start_ticks) {
        return None;
    }
    let is_member = |one: &Stat| !one.is_zombie && one.group == leader.group && one.session == leader.session;
    Stat::all()?.iter().any(is_member).then_some(group)
}

fn scope(dir: &Path) -> Option<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let (namespace, dir) = (fs::read_link("/proc/self/ns/pid").ok()?, fs::metadata(dir).ok()?);
    Some(format!("{} {} {}:{}\n", boot.trim(), namespace.display(), dir.dev(), dir.ino()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::CommandExt;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn group_outlasts_its_leader_and_is_not_confused_with_another() {
        let (dir, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        // `wait` closes the input, which ends the process.
        let spawn = |group| Command::new("cat").stdin(Stdio::piped()).process_group(group).spawn().unwrap();
        let mut leader = spawn(0);
        let group = Pid::from_child(&leader);
        let mut member = spawn(group.as_raw_pid());
        let saved = record(dir.path(), leader.id()).unwrap();
        let earlier = saved.replace(&format!(" {} ", Stat::parse(&saved).unwrap().start_ticks), " 1 ");
        assert_eq!((running(dir.path(), &earlier), running(copy.path(), &saved)), (None, None));
        leader.wait().unwrap();
        assert_eq!(running(dir.path(), &saved), Some(group));
        member.wait().unwrap();
        assert_eq!(running(dir.path(), &saved), None);
    }
}
