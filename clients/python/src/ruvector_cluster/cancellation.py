"""Cancels a blocking call from another thread. The asyncio client runs each call under a `Cancellation`.

A cancelled socket operation fails with an OSError, so the normal error path closes its connection. The next `check` then raises
`Cancelled`. The module has no effect on a thread without a `Cancellation`.
"""

from __future__ import annotations

import threading
import time
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Callable, Iterator, Optional, TypeVar

T = TypeVar("T")

#: Uninterruptible waits (locks, DNS lookups, connects, backoffs) check for cancellation at this interval, in seconds.
POLL_S = 0.05


class Cancelled(BaseException):
    """Unwinds a cancelled call. It never reaches the user."""


class Cancellation:
    """The cancellation state of one call. Any thread may cancel it."""

    def __init__(self) -> None:
        self.is_cancelled = False
        self._lock = threading.Lock()
        self._abort: Optional[Callable[[], None]] = None

    def run(self, work: Callable[[], T]) -> T:
        """Runs `work` in this thread. Raises Cancelled."""
        token = _current.set(self)
        try:
            check()
            return work()
        finally:
            _current.reset(token)

    def cancel(self) -> None:
        """Cancels the call without blocking."""
        # Under the lock, or the socket could be serving another call by the time it is aborted.
        with self._lock:
            self.is_cancelled = True
            if self._abort is not None:
                self._abort()

    def _set_abort(self, abort: Optional[Callable[[], None]]) -> None:
        with self._lock:
            if self.is_cancelled:
                self._abort = None
                raise ConnectionAbortedError("the call is cancelled")
            self._abort = abort


_current: ContextVar[Optional[Cancellation]] = ContextVar("ruvector_cluster.cancellation", default=None)


def check() -> None:
    """Raises Cancelled if this thread's call is cancelled."""
    current = _current.get()
    if current is not None and current.is_cancelled:
        raise Cancelled


@contextmanager
def aborted_by(abort: Callable[[], None]) -> Iterator[None]:
    """Wraps one socket operation, which `abort` must interrupt without blocking. Raises OSError if the call is cancelled."""
    current = _current.get()
    if current is None:
        yield
        return
    current._set_abort(abort)
    try:
        yield
    finally:
        current._set_abort(None)


def wait(poll: Callable[[float], T], seconds: float) -> T:
    """Like `poll(seconds)`, but cancellable. `poll` must block until it has a truthy result or times out. Raises Cancelled."""
    # `seconds` may be infinite, which system calls don't accept.
    slice_s = 3_600.0 if _current.get() is None else POLL_S
    until = time.monotonic() + seconds
    while True:
        check()
        left_s = max(0.0, until - time.monotonic())
        result = poll(min(left_s, slice_s))
        if result or left_s <= slice_s:
            return result
