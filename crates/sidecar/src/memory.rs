//! Measures the program's memory. The command may be a wrapper such as `sh` or `npm`, so its whole process group counts.
//!
//! Caveat: a page that several of those processes share counts once for each.

use std::fs;

/// The fields of /proc/PID/stat that matter here (proc_pid_stat(5)).
struct Process {
    parent: u64,
    group: u64,
    resident_pages: u64,
}

/// Returns the program's resident memory, or `None` without /proc. Blocks.
pub(crate) fn program_bytes() -> Option<u64> {
    let entries = fs::read_dir("/proc").ok()?.flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let stats = pids.filter_map(|pid| fs::read(format!("/proc/{pid}/stat")).ok());
    let all: Vec<Process> = stats.filter_map(|stat| parse(&String::from_utf8_lossy(&stat))).collect();
    Some(pages_of_children(&all, std::process::id().into()) * rustix::param::page_size() as u64)
}

fn parse(stat: &str) -> Option<Process> {
    // The process's name is the second field, and may have any characters.
    let (_, fields) = stat.rsplit_once(')')?;
    let field = |number: usize| fields.split_whitespace().nth(number - 3)?.parse::<u64>().ok();
    Some(Process { parent: field(4)?, group: field(5)?, resident_pages: field(24)? })
}

/// Sums the process groups of the children of `parent`.
fn pages_of_children(all: &[Process], parent: u64) -> u64 {
    let groups: Vec<u64> = all.iter().filter(|one| one.parent == parent).map(|one| one.group).collect();
    all.iter().filter(|one| groups.contains(&one.group)).map(|one| one.resident_pages).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_behind_a_wrapper_counts() {
        let all = [(10, 1, 10, 1), (11, 10, 11, 20), (12, 11, 11, 300), (13, 1, 13, 4_000)].map(
            |(pid, parent, group, pages)| {
                parse(&format!("{pid} (a) b) S {parent} {group} {}{pages} 0", "0 ".repeat(18))).unwrap()
            },
        );
        assert_eq!(pages_of_children(&all, 10), 320);
    }
}
