//! Measures how much memory this process can still get from its machine and its cgroups. Works only on Linux.
//!
//! A cgroup's own total (`memory.current`) includes the page cache, which grows to the limit on any node that
//! writes files. So this module adds up the kinds of memory that the kernel can't reclaim.
//!
//! Caveats: cgroups must be mounted under `/sys/fs/cgroup`. Swap never counts as available.

use std::fs::read_to_string;
use std::path::Path;

use ruvector_cluster_protocol::wire::MemoryReport;

/// Memory is low once less than this percentage is available.
const MIN_AVAILABLE_PERCENT: u64 = 5;

/// The file layout of one version of cgroups.
struct Hierarchy {
    /// The controller's name in `/proc/self/cgroup`, and its directory. Version 2 has neither.
    controller: &'static str,
    limit_files: &'static [&'static str],
    /// Disjoint fields of `memory.stat`, which include the cgroup's descendants.
    unreclaimable: &'static [&'static str],
}

const V1: Hierarchy = Hierarchy {
    controller: "memory",
    limit_files: &["memory.limit_in_bytes"],
    unreclaimable: &["total_rss", "total_shmem"],
};

const V2: Hierarchy = Hierarchy {
    controller: "",
    // The kernel throttles a process above `memory.high`.
    limit_files: &["memory.max", "memory.high"],
    unreclaimable: &["anon", "shmem", "slab_unreclaimable", "kernel_stack", "pagetables", "sock"],
};

impl Hierarchy {
    /// Measures each enclosing cgroup that has a limit. `memberships` is the text of `/proc/self/cgroup`.
    fn measure(&self, root: &Path, memberships: &str) -> Vec<MemoryReport> {
        let own = memberships.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
            controllers.split(',').any(|name| name == self.controller).then_some(path)
        });
        let mount = root.join("sys/fs/cgroup").join(self.controller);
        // A container may see the host's path, but have its own cgroup at the mount: the last ancestor.
        let enclosing = Path::new(own.unwrap_or_default()).ancestors();
        enclosing.filter_map(|path| self.measure_cgroup(&mount.join(path))).collect()
    }

    fn measure_cgroup(&self, dir: &Path) -> Option<MemoryReport> {
        let read = |file: &str| read_to_string(dir.join(file)).ok();
        // Without a limit, version 2 has `max`, and version 1 a number above any machine's memory.
        let limit: u64 = self.limit_files.iter().filter_map(|file| read(file)?.trim().parse().ok()).min()?;
        let stat = read("memory.stat")?;
        let used = self.unreclaimable.iter().filter_map(|name| field(&stat, name));
        Some(MemoryReport::new(used.fold(limit, u64::saturating_sub), limit))
    }
}

/// Returns the lowest limit, and the fewest bytes that any limit leaves. Reads no disk.
pub(crate) fn measure() -> Option<MemoryReport> {
    measure_under(Path::new("/"))
}

/// Whether the process is about to run out of memory.
pub(crate) fn is_low() -> bool {
    is_low_after(0)
}

/// Whether it would be, after allocating `bytes`.
pub(crate) fn is_low_after(bytes: u64) -> bool {
    let after =
        |now: MemoryReport| MemoryReport::new(now.available_bytes.saturating_sub(bytes), now.total_bytes);
    measure().map(after).is_some_and(is_nearly_exhausted)
}

fn is_nearly_exhausted(memory: MemoryReport) -> bool {
    memory.available_bytes < memory.total_bytes / 100 * MIN_AVAILABLE_PERCENT
}

fn measure_under(root: &Path) -> Option<MemoryReport> {
    let memberships = read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let cgroups = [V1, V2].into_iter().flat_map(|hierarchy| hierarchy.measure(root, &memberships));
    cgroups.chain(measure_machine(root)).reduce(|a, b| {
        MemoryReport::new(a.available_bytes.min(b.available_bytes), a.total_bytes.min(b.total_bytes))
    })
}

fn measure_machine(root: &Path) -> Option<MemoryReport> {
    let info = read_to_string(root.join("proc/meminfo")).ok()?;
    let bytes = |name| field(&info, name)?.checked_mul(1_024);
    Some(MemoryReport::new(bytes("MemAvailable:")?, bytes("MemTotal:")?))
}

fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        words.next().filter(|first| *first == name).and(words.next())?.parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: (u64, u64) = (51_200, 102_400);

    /// Writes one file after another, and checks the available and total bytes after each.
    fn assert_steps(steps: &[(&str, &str, (u64, u64))]) {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(measure_under(root.path()), None);
        let machine = [("proc/meminfo", "MemTotal:  100 kB\nMemFree: 1 kB\nMemAvailable:  50 kB\n", MACHINE)];
        for &(file, text, (available, total)) in machine.iter().chain(steps) {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
            assert_eq!(measure_under(root.path()), Some(MemoryReport::new(available, total)), "{file}");
        }
    }

    #[test]
    fn the_machine_and_every_enclosing_cgroup_count() {
        assert_steps(&[
            ("proc/self/cgroup", "0::/pod/node\n", MACHINE),
            ("sys/fs/cgroup/pod/memory.stat", "anon_thp 7\nanon 900\nfile 1100\nshmem 60\n", MACHINE),
            ("sys/fs/cgroup/pod/memory.max", "max\n", MACHINE),
            ("sys/fs/cgroup/pod/memory.max", "2000\n", (1_040, 2_000)),
            ("sys/fs/cgroup/pod/memory.high", "1000\n", (40, 1_000)),
            ("proc/meminfo", "MemTotal: 100 kB\nMemAvailable: 0 kB\n", (0, 1_000)),
        ]);
    }

    #[test]
    fn version_1_limits_count_in_a_container_and_on_a_host() {
        assert_steps(&[
            ("proc/self/cgroup", "5:cpu,cpuacct:/other\n4:memory:/a/b\n0::/\n", MACHINE),
            ("sys/fs/cgroup/memory/memory.stat", "rss 1\ntotal_cache 1500\ntotal_rss 500\n", MACHINE),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n", MACHINE),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "2000\n", (1_500, 2_000)),
            ("sys/fs/cgroup/memory/a/memory.stat", "total_rss 400\n", (1_500, 2_000)),
            ("sys/fs/cgroup/memory/a/memory.limit_in_bytes", "300\n", (0, 300)),
        ]);
    }

    #[test]
    fn memory_is_low_below_five_percent() {
        assert!(is_nearly_exhausted(MemoryReport::new(49, 1_000)));
        assert!(!is_nearly_exhausted(MemoryReport::new(50, 1_000)));
    }
}
