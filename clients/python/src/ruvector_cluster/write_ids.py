"""Gives each write to the data nodes an identity, with which their primaries fence its late attempts. It does no I/O.

Every attempt carries `X-Write-Id: WRITER-SEQUENCE-ATTEMPT[-COLLECTION]`. A primary applies each key of a call once, and refuses an
attempt after a later one of the same writer. Data nodes of 0.1.17 ignore the header.

Invariants:
- A writer runs one call at a time. Concurrent calls use different writers, so they never wait for each other.
- A writer's sequence numbers increase. They follow the wall clock only so that they exceed those that a primary has forgotten.
- No two processes share a writer.
"""

from __future__ import annotations

import secrets
import time
from dataclasses import dataclass, field

from .forks import notice_fork, register


@dataclass
class Writer:
    """A random id, and the sequence number of its latest call."""

    id: str = field(default_factory=lambda: secrets.token_hex(8))
    sequence: int = 0


class Writers:
    """The idle writers of one client: at most as many as it has had concurrent writes. Thread-safe, since `pop` and `append` are."""

    def __init__(self) -> None:
        self._idle: list[Writer] = []
        # How far the sequence numbers are ahead of the wall clock.
        self._offset_us = 0
        register(self)

    def after_fork(self) -> None:
        """Discards the parent's writers. A primary would take the child's writes for repeats of the parent's, or fence them."""
        self._idle = []

    def take(self) -> Writer:
        """Returns a writer with the sequence number of a new call."""
        notice_fork()
        try:
            # The most recent one, so that a thread's next write fences the one that it has just given up.
            writer = self._idle.pop()
        except IndexError:
            writer = Writer()
        writer.sequence = max(writer.sequence + 1, _now_us() + self._offset_us)
        return writer

    def release(self, writer: Writer) -> None:
        """Takes back a writer whose call has ended in any way."""
        self._idle.append(writer)

    def replacement(self, next_sequence: int) -> Writer:
        """Returns a new writer for one that a primary has fenced. All later calls start at `next_sequence` too.

        The old id is not reused: a clone of this virtual machine may have it too, and would continue with the same number.
        """
        now_us = _now_us()
        self._offset_us = max(self._offset_us, next_sequence - now_us)
        return Writer(sequence=max(next_sequence, now_us + self._offset_us))


def _now_us() -> int:
    return time.time_ns() // 1_000
