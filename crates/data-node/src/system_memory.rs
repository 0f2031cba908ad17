//! Measures how much memory this process can still get from its machine and its cgroups. Works only on Linux.
//!
//! A cgroup's own total (`memory.current`) includes the page cache, which grows to the limit on any node that
//! writes files. So this module adds up the kinds of memory that the kernel can't reclaim.
//!
//! A container sees only its own cgroup. Version 1 still shows the lowest limit of the cgroups above it, but version 2 doesn't.
//! An operator can declare such a hidden limit ([`set_memory_limit`]).
//!
//! ZFS has a cache of its own, the ARC, which the kernel counts as used although ZFS shrinks it on demand. It counts as available
//! on the machine. No cgroup is charged for it, so it frees nothing under a cgroup's limit.
//!
//! Caveats: cgroups must be mounted under `/sys/fs/cgroup`. Swap never counts as available. The memory that other containers
//! use under a hidden cgroup is unknown.

use std::fs::read_to_string;
use std::num::NonZeroU64;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use ruvector_cluster_protocol::wire::MemoryReport;

/// Memory is low once less than this percentage is available.
const MIN_AVAILABLE_PERCENT: u64 = 5;

/// The limit of [`set_memory_limit`] in bytes, or 0.
static DECLARED_LIMIT: AtomicU64 = AtomicU64::new(0);

/// The file layout of one version of cgroups.
struct Hierarchy {
    /// The controller's name in `/proc/self/cgroup`, and its directory. Version 2 has neither.
    controller: &'static str,
    limit_files: &'static [&'static str],
    /// The field of `memory.stat` with the lowest limit of the cgroup and its ancestors, visible or not.
    inherited_limit: Option<&'static str>,
    /// Disjoint fields of `memory.stat`, which include the cgroup's descendants.
    unreclaimable: &'static [&'static str],
}

const V1: Hierarchy = Hierarchy {
    controller: "memory",
    limit_files: &["memory.limit_in_bytes"],
    inherited_limit: Some("hierarchical_memory_limit"),
    unreclaimable: &["total_rss", "total_shmem"],
};

const V2: Hierarchy = Hierarchy {
    controller: "",
    // The kernel throttles a process above `memory.high`.
    limit_files: &["memory.max", "memory.high"],
    inherited_limit: None,
    unreclaimable: &["anon", "shmem", "slab_unreclaimable", "kernel_stack", "pagetables", "sock"],
};

impl Hierarchy {
    /// Reads the visible cgroups that enclose this process, innermost first. `memberships` is the text of `/proc/self/cgroup`.
    fn enclosing(&self, root: &Path, memberships: &str) -> Vec<Cgroup> {
        let own = memberships.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
            controllers.split(',').any(|name| name == self.controller).then_some(path)
        });
        let mount = root.join("sys/fs/cgroup").join(self.controller);
        // A container may see the host's path, but have its own cgroup at the mount: the last ancestor.
        let enclosing = Path::new(own.unwrap_or_default()).ancestors();
        enclosing.filter_map(|path| self.read_cgroup(&mount.join(path))).collect()
    }

    fn read_cgroup(&self, dir: &Path) -> Option<Cgroup> {
        let read = |file: &str| read_to_string(dir.join(file)).ok();
        let stat = read("memory.stat")?;
        // Without a limit, version 2 has `max`, and version 1 a number above any machine's memory.
        let own_limits = self.limit_files.iter().filter_map(|file| read(file)?.trim().parse().ok());
        let limit_bytes = own_limits.chain(self.inherited_limit.and_then(|name| field(&stat, name))).min();
        let used = self.unreclaimable.iter().filter_map(|name| field(&stat, name));
        Some(Cgroup { limit_bytes, used_bytes: used.fold(0, u64::saturating_add) })
    }
}

/// The limit of a cgroup, and its memory that the kernel can't reclaim.
struct Cgroup {
    limit_bytes: Option<u64>,
    used_bytes: u64,
}

/// Declares a memory limit that this process can't see, such as that of a parent cgroup under cgroup v2. `None` removes it.
///
/// All data nodes in the process then treat it like a limit on the process's own cgroup, or without cgroups, on the process. It
/// counts for the memory watermark, and for whether a split or compaction fits. Lower limits still apply. The limit is not
/// enforced, and has an effect only on Linux.
pub fn set_memory_limit(bytes: Option<NonZeroU64>) {
    DECLARED_LIMIT.store(bytes.map_or(0, NonZeroU64::get), Ordering::Relaxed);
}

/// Returns the lowest limit, and the fewest bytes that any limit leaves. Reads no disk.
pub(crate) fn measure() -> Option<MemoryReport> {
    measure_under(Path::new("/"), NonZeroU64::new(DECLARED_LIMIT.load(Ordering::Relaxed)))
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

fn measure_under(root: &Path, declared_limit: Option<NonZeroU64>) -> Option<MemoryReport> {
    let memberships = read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let cgroups: Vec<Cgroup> =
        [V1, V2].into_iter().flat_map(|hierarchy| hierarchy.enclosing(root, &memberships)).collect();
    let report = |limit: u64, used: u64| MemoryReport::new(limit.saturating_sub(used), limit);
    let declared = declared_limit.and_then(|limit| {
        let used = cgroups.first().map(|own| own.used_bytes).or_else(|| used_by_process(root))?;
        Some(report(limit.get(), used))
    });
    let visible = cgroups.iter().filter_map(|cgroup| Some(report(cgroup.limit_bytes?, cgroup.used_bytes)));
    visible.chain(declared).chain(measure_machine(root)).reduce(|a, b| {
        MemoryReport::new(a.available_bytes.min(b.available_bytes), a.total_bytes.min(b.total_bytes))
    })
}

fn used_by_process(root: &Path) -> Option<u64> {
    let status = read_to_string(root.join("proc/self/status")).ok()?;
    field(&status, "RssAnon:")?.checked_add(field(&status, "RssShmem:")?)?.checked_mul(1_024)
}

fn measure_machine(root: &Path) -> Option<MemoryReport> {
    let info = read_to_string(root.join("proc/meminfo")).ok()?;
    let bytes = |name| field(&info, name)?.checked_mul(1_024);
    let total = bytes("MemTotal:")?;
    let available = bytes("MemAvailable:")?.saturating_add(reclaimable_from_zfs(root, total).unwrap_or(0));
    Some(MemoryReport::new(available.min(total), total))
}

/// Returns the bytes by which ZFS's cache can shrink, if that is part of the `total_bytes` in `/proc/meminfo`.
fn reclaimable_from_zfs(root: &Path, total_bytes: u64) -> Option<u64> {
    let stats = read_to_string(root.join("proc/spl/kstat/zfs/arcstats")).ok()?;
    // Each line has a name, a type and a value.
    let stat = |name| column(&stats, name, 1);
    // LXCFS shows a container its cgroup's figures in `/proc/meminfo`, but the cache is the host's. The margin of 1% allows for
    // memory that is plugged or unplugged between the two reads.
    if stat("memory_all_bytes").is_some_and(|host_bytes| host_bytes / 100 * 99 > total_bytes) {
        return None;
    }
    stat("size")?.checked_sub(stat("c_min")?)
}

fn field(text: &str, name: &str) -> Option<u64> {
    column(text, name, 0)
}

/// Returns a number from the line that starts with `name`. `index` counts the words after the name, from 0.
fn column(text: &str, name: &str, index: usize) -> Option<u64> {
    text.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        words.next().filter(|first| *first == name).and(words.nth(index))?.parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: (u64, u64) = (51_200, 102_400);

    /// Writes one file after another, and checks the available and total bytes after each.
    fn assert_steps(steps: &[(&str, &str, (u64, u64))]) {
        assert_steps_with(None, steps);
    }

    fn assert_steps_with(declared: Option<NonZeroU64>, steps: &[(&str, &str, (u64, u64))]) {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(measure_under(root.path(), declared), None);
        let machine = [("proc/meminfo", "MemTotal:  100 kB\nMemFree: 1 kB\nMemAvailable:  50 kB\n", MACHINE)];
        for &(file, text, (available, total)) in machine.iter().chain(steps) {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
            assert_eq!(
                measure_under(root.path(), declared),
                Some(MemoryReport::new(available, total)),
                "{file}"
            );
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
    fn version_1_limit_of_a_hidden_parent_counts() {
        let stat = "sys/fs/cgroup/memory/memory.stat";
        assert_steps(&[
            ("proc/self/cgroup", "4:memory:/task/container\n", MACHINE),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n", MACHINE),
            (stat, "hierarchical_memory_limit 9223372036854771712\ntotal_rss 500\n", MACHINE),
            (stat, "hierarchical_memory_limit 512\ntotal_rss 500\n", (12, 512)),
        ]);
    }

    #[test]
    fn declared_limit_applies_to_the_own_cgroup_or_else_to_the_process() {
        assert_steps_with(
            NonZeroU64::new(4_096),
            &[
                ("proc/self/status", "RssAnon:\t2 kB\nRssFile:\t9 kB\nRssShmem:\t1 kB\n", (1_024, 4_096)),
                ("proc/self/cgroup", "0::/node\n", (1_024, 4_096)),
                ("sys/fs/cgroup/node/memory.stat", "anon 4000\nfile 900\n", (96, 4_096)),
                ("sys/fs/cgroup/memory.stat", "anon 9000\n", (96, 4_096)),
                ("sys/fs/cgroup/node/memory.max", "8000\n", (96, 4_096)),
                ("sys/fs/cgroup/node/memory.max", "4010\n", (10, 4_010)),
            ],
        );
    }

    #[test]
    fn cache_of_zfs_is_available_on_the_machine_but_not_under_a_limit() {
        let arc = "proc/spl/kstat/zfs/arcstats";
        assert_steps(&[
            (arc, "name type data\nc_min 4 3000\nsize 4 2000\n", MACHINE),
            (arc, "c_min 4 3000\nsize 4 99000\n", (102_400, 102_400)),
            // A container's `/proc/meminfo` on a larger host.
            (arc, "c_min 4 3000\nsize 4 43000\nmemory_all_bytes 4 409600\n", MACHINE),
            (arc, "c_min 4 3000\nl2_size 4 7\nsize 4 43000\nmemory_all_bytes 4 102400\n", (91_200, 102_400)),
            ("proc/self/cgroup", "0::/\n", (91_200, 102_400)),
            ("sys/fs/cgroup/memory.stat", "anon 9000\n", (91_200, 102_400)),
            ("sys/fs/cgroup/memory.max", "80000\n", (71_000, 80_000)),
        ]);
    }

    #[test]
    fn memory_is_low_below_five_percent() {
        assert!(is_nearly_exhausted(MemoryReport::new(49, 1_000)));
        assert!(!is_nearly_exhausted(MemoryReport::new(50, 1_000)));
    }
}
