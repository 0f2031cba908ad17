"""Remembers which data nodes have recently failed to respond, so that requests try the other nodes first.

The map can't tell: it shows a failed node as alive until its lease has expired, and for as long as the control cluster has no quorum.
"""

from __future__ import annotations

import time

from .model import NodeAddr

#: How long a node is avoided after one failure, and at most, in seconds. The time doubles with each further failure.
_FIRST_S, _LONGEST_S = 5.0, 60.0


class Unresponsive:
    """The nodes to avoid. Threads may share it without a lock, since a lost update only changes the order of attempts."""

    def __init__(self) -> None:
        # Until when each node is avoided, and the length of that period.
        self._nodes: dict[NodeAddr, tuple[float, float]] = {}

    def __contains__(self, node: NodeAddr) -> bool:
        return time.monotonic() < self._nodes.get(node, (0.0, 0.0))[0]

    def note_failure(self, node: NodeAddr) -> None:
        # Concurrent requests that fail together count once.
        if node in self:
            return
        now = time.monotonic()
        recent = {other: entry for other, entry in self._nodes.copy().items() if now < entry[0] + _LONGEST_S}
        period_s = min(2 * recent[node][1], _LONGEST_S) if node in recent else _FIRST_S
        self._nodes = {**recent, node: (now + period_s, period_s)}

    def note_response(self, node: NodeAddr) -> None:
        self._nodes.pop(node, None)
