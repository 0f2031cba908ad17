//! Detects that the process is about to run out of memory. Works only on Linux.

use std::fs::read_to_string;
use std::path::Path;

/// Memory is low once less than this percentage is available.
const MIN_AVAILABLE_PERCENT: u64 = 5;

/// Whether the machine, or a cgroup (v2) of this process, is low on memory. `root` is the root of the file system.
pub(super) fn is_low(root: &Path) -> bool {
    let machine = || {
        let info = read_to_string(root.join("proc/meminfo")).ok()?;
        field(&info, "MemAvailable:").zip(field(&info, "MemTotal:"))
    };
    let cgroup = |path: &Path| {
        let read = |file| read_to_string(root.join("sys/fs/cgroup").join(path).join(file)).ok();
        let limit: u64 = read("memory.max")?.trim().parse().ok()?;
        // `memory.current` would include the page cache, which the kernel reclaims.
        Some((limit.saturating_sub(field(&read("memory.stat")?, "anon ")?), limit))
    };
    let cgroups = read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let own = Path::new(cgroups.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default());
    own.ancestors()
        .filter_map(cgroup)
        .chain(machine())
        .any(|(available, total)| available < total / 100 * MIN_AVAILABLE_PERCENT)
}

fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machine_and_every_enclosing_cgroup_count() {
        let root = tempfile::tempdir().unwrap();
        for (file, text, expected) in [
            ("proc/self/cgroup", "0::/pod/node\n", false),
            ("proc/meminfo", "MemTotal:  1000 kB\nMemAvailable:  49 kB\n", true),
            ("proc/meminfo", "MemTotal:  1000 kB\nMemAvailable:  50 kB\n", false),
            ("sys/fs/cgroup/pod/memory.stat", "anon 960\nfile 1040\n", false),
            ("sys/fs/cgroup/pod/memory.max", "max\n", false),
            ("sys/fs/cgroup/pod/memory.max", "2000\n", false),
            ("sys/fs/cgroup/pod/memory.max", "1000\n", true),
        ] {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
            assert_eq!(is_low(root.path()), expected, "{file}: {text}");
        }
    }
}
