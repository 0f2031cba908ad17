"""DNS resolution with a deadline. It falls back to a name's last known addresses while the name servers fail or are slow.

`getaddrinfo` has no timeout, so it runs on a separate thread. Concurrent callers share one lookup per name.
"""

from __future__ import annotations

import socket
import threading
import time
from concurrent.futures import Future, wait
from typing import Any, Sequence

from . import cancellation, forks

#: How long a caller waits for a fresh result if a cached one exists. A nearby name server takes a few milliseconds.
FRESH_WITHIN_S = 0.1
#: Maximum number of cached names. The least recently resolved name is evicted.
MAX_NAMES = 1024

#: As `socket.getaddrinfo` returns them.
Addresses = Sequence[tuple[int, int, int, str, Any]]
_Name = tuple[str, int]


class Resolver:
    """A caching resolver. Thread-safe."""

    def __init__(self) -> None:
        self._last: dict[_Name, Addresses] = {}
        self.after_fork()
        forks.register(self)

    def after_fork(self) -> None:
        """Discards the parent's lookups, whose threads don't exist in the child."""
        self._lock = threading.Lock()
        self._lookups: dict[_Name, Future[Addresses]] = {}

    def resolve(self, host: str, port: int, until: float) -> Addresses:
        """Resolves `host` before the deadline `until` (`time.monotonic`). Raises OSError."""
        if _is_address(host):
            return socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        name = (host, port)
        with self._lock:
            last, lookup = self._last.get(name), self._lookups.get(name)
            if lookup is None:
                lookup = Future()
                threading.Thread(target=self._look_up, args=(name, lookup), name=f"resolve {host}", daemon=True).start()
                self._lookups[name] = lookup
        left_s = until - time.monotonic()
        cancellation.wait(lambda seconds: wait([lookup], seconds).done, min(left_s / 2, FRESH_WITHIN_S) if last else left_s)
        if last and (not lookup.done() or lookup.exception()):
            return last
        if not lookup.done():
            raise socket.timeout(f"{host} was not resolved in time")
        return lookup.result()

    def _look_up(self, name: _Name, lookup: Future[Addresses]) -> None:
        try:
            addresses = socket.getaddrinfo(*name, type=socket.SOCK_STREAM)
        except Exception as error:
            with self._lock:
                del self._lookups[name]
            lookup.set_exception(error)
            return
        with self._lock:
            del self._lookups[name]
            self._last.pop(name, None)
            self._last[name] = addresses
            if len(self._last) > MAX_NAMES:
                del self._last[next(iter(self._last))]
        lookup.set_result(addresses)


def _is_address(host: str) -> bool:
    return ":" in host or host.replace(".", "").isdecimal()
