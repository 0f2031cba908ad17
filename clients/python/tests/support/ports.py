"""Ports for test clusters: pairs (p, p + 1000) below the ephemeral range, each held by a lock file.

The same folder, ranges and rotation as verify/local/src/ports.rs, so that Rust's tests may run beside these.
"""

from __future__ import annotations

import fcntl
import os
import socket
import tempfile
from pathlib import Path

_FIRST = 10_000
_PAIRS = 11_000


class PortPair:
    """Two ports that no other test uses until it is closed, or the process ends."""

    def __init__(self) -> None:
        folder = Path(tempfile.gettempdir()) / f"ruvector-cluster-ports-{os.getuid()}"
        folder.mkdir(exist_ok=True)
        for _ in range(_PAIRS):
            place = _next_pair(folder)
            port = _FIRST + place // 1_000 * 2_000 + place % 1_000
            if self._lock(folder / str(port)):
                if _is_free(port) and _is_free(port + 1_000):
                    self.port = port
                    return
                self.close()
        raise AssertionError(f"no free pair of ports in {folder}")

    def _lock(self, path: Path) -> bool:
        self._file = open(path, "w")
        try:
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            self._file.close()
            return False
        return True

    @property
    def addr(self) -> str:
        return f"127.0.0.1:{self.port}"

    def close(self) -> None:
        self._file.close()


def _next_pair(folder: Path) -> int:
    with open(folder / "counter", "ab", buffering=0) as counter:
        counter.write(b".")
        return counter.tell() % _PAIRS


def _is_free(port: int) -> bool:
    with socket.socket() as sock:
        # Bind as Rust's standard library does, so that a port in TIME_WAIT counts as free.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            sock.bind(("127.0.0.1", port))
        except OSError:
            return False
        return True
