"""Tracks the newest revision that the client has seen. The router compares its map against it.

Revisions are comparable across generations, since a restore raises them by 2^32.
"""

from __future__ import annotations

import threading
from typing import Mapping


class Revisions:
    """The newest revision seen. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self.newest = 0
        #: Number of responses so far from nodes with a leader. After an outage, an increase shows that such a node is reachable again.
        self.answers = 0

    def after_fork(self) -> None:
        self._lock = threading.Lock()

    def note(self, revision: int) -> None:
        with self._lock:
            self.newest = max(self.newest, revision)
            self.answers += 1

    def note_answer(self, headers: Mapping[str, str]) -> None:
        """Records a response's revision. Call it only for final responses from the client's own cluster."""
        revision = number_in(headers, "x-cluster-revision")
        if has_leader(headers):
            self.note(revision)
            return
        with self._lock:
            self.newest = max(self.newest, revision)


def has_leader(headers: Mapping[str, str]) -> bool:
    """Returns False if the control node says that it has no current leader. Its state may then be arbitrarily old."""
    return "x-no-leader" not in headers


def number_in(headers: Mapping[str, str], name: str) -> int:
    """Parses a header as a 64-bit number. Returns 0 if it is missing or invalid."""
    text = headers.get(name, "")
    return int(text) if text.isascii() and text.isdigit() and len(text) <= 20 else 0
