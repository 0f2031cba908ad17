"""Reads the CPU time, the memory and the disk space of a server from the Linux kernel."""

from __future__ import annotations

import os
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path


def cpu_s(pid: int) -> float:
    """Returns the user and system time of all threads, including those that have exited. The clock counts nanoseconds."""
    # The clock id that clock_getcpuclockid(3) returns. Python does not wrap that function.
    return time.clock_gettime_ns((~pid << 3) | 2) / 1e9


def threads_cpu_s(pid: int, prefix: str) -> dict[int, float]:
    """Returns the CPU time of each running thread whose name starts with `prefix`, by its id."""
    times = {}
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):
            if (thread / "comm").read_text().startswith(prefix):
                times[int(thread.name)] = int((thread / "schedstat").read_text().split()[0]) / 1e9
    return times


def tree_cpu_s(root: int) -> float:
    """Returns the CPU time of a process and all its descendants. Those that have exited count in clock ticks, usually of 10 ms."""
    children: dict[int, list[int]] = {}
    reaped_ticks = {}
    for pid in (int(name) for name in os.listdir("/proc") if name.isdecimal()):
        # A process may exit at any time.
        with suppress(OSError):
            # proc_pid_stat(5): ppid, cutime and cstime are the fields 4, 16 and 17. Field 2 is a name, which may contain anything.
            fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
            children.setdefault(int(fields[1]), []).append(pid)
            reaped_ticks[pid] = int(fields[13]) + int(fields[14])
    total_s, pending = 0.0, [root]
    while pending:
        pid = pending.pop()
        pending += children.get(pid, [])
        try:
            total_s += cpu_s(pid) + reaped_ticks[pid] / os.sysconf("SC_CLK_TCK")
        except OSError:
            # Its time has moved to its parent since that was read.
            if pid == root:
                raise
            return tree_cpu_s(root)
    return total_s


def resident_bytes(pid: int) -> int:
    """Returns the resident set size, including mapped files."""
    return _status_bytes(pid, "VmRSS")


def anonymous_bytes(pid: int) -> int:
    """Returns the part of the resident set that no file backs."""
    return _status_bytes(pid, "RssAnon")


def peak_resident_bytes(pid: int) -> int:
    """Returns the largest resident set size since the process started."""
    return _status_bytes(pid, "VmHWM")


def reset_peak(pid: int) -> None:
    """Makes `peak_resident_bytes` count from now."""
    Path(f"/proc/{pid}/clear_refs").write_text("5")


def disk_bytes(directory: Path) -> Counter[str]:
    """Returns the allocated space as du(1) counts it, by kind of file: its extension, or else the first word of its name."""
    sizes: Counter[str] = Counter()
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):
            sizes[path.suffix or path.name.partition("-")[0]] += 512 * path.lstat().st_blocks
    return sizes


def _status_bytes(pid: int, field: str) -> int:
    fields = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    return int(fields[field].split()[0]) * 1024
