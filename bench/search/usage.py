"""Reads the CPU time and the memory of a process from the Linux kernel."""

from __future__ import annotations

import time
from pathlib import Path


def cpu_s(pid: int) -> float:
    """Returns the user and system time of all threads, including those that have exited. The clock counts nanoseconds."""
    # The clock id that clock_getcpuclockid(3) returns. Python does not wrap that function.
    return time.clock_gettime_ns((~pid << 3) | 2) / 1e9


def resident_bytes(pid: int) -> int:
    """Returns the resident set size, including mapped files."""
    return _status_bytes(pid, "VmRSS")


def peak_resident_bytes(pid: int) -> int:
    """Returns the largest resident set size since the process started."""
    return _status_bytes(pid, "VmHWM")


def _status_bytes(pid: int, field: str) -> int:
    fields = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    return int(fields[field].split()[0]) * 1024
