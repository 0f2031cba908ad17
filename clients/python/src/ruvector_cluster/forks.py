"""Fork safety. A child inherits the parent's sockets and locks, but not the threads that use them.

Objects with such state register here. They reset themselves in the child before anything else runs, without affecting the parent.
`after_fork` changes only the object's own fields, so the order of the calls does not matter.
"""

from __future__ import annotations

import os
import threading
import weakref
from typing import Protocol


class Forkable(Protocol):
    """An object that must reset its state in a forked child."""

    def after_fork(self) -> None:
        """Runs in the child. The parent's locks may be held forever, and the data that they guard may be inconsistent."""


_registered: weakref.WeakSet[Forkable] = weakref.WeakSet()
_process = os.getpid()
# One lock per process id. A lock that was created in this process can't be held by a thread of the parent.
_reset_locks: dict[int, threading.Lock] = {}


def register(thing: Forkable) -> None:
    """Makes every future child call `thing.after_fork`. Holds only a weak reference."""
    _registered.add(thing)


def notice_fork() -> None:
    """Detects a fork that bypassed Python's hooks, as uWSGI's does by default. Every operation calls this first."""
    process = os.getpid()
    if process != _process:
        with _reset_locks.setdefault(process, threading.Lock()):
            if process != _process:
                _reset_in_child()


def _reset_in_child() -> None:
    global _process
    for thing in list(_registered):
        thing.after_fork()
    _process = os.getpid()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_in_child)
