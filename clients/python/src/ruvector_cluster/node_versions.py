"""Remembers which data nodes have the search API: `GET /v1/info`, base64 vectors, filters, and the routes that came with them."""

from __future__ import annotations

import math
import time
from typing import Optional

from .model import NodeAddr

#: How long a node counts as old before it is asked again, in seconds. A downgrade needs no such limit, since it fails a request.
_OLD_FOR_S = 60.0


class NodeVersions:
    """Threads may share it without a lock, since a lost update only costs a request."""

    def __init__(self) -> None:
        # By node id: the address, whether the node has the API, and until when that holds.
        self._nodes: dict[str, tuple[str, bool, float]] = {}

    def has_search_api(self, node: NodeAddr) -> Optional[bool]:
        """Returns None if the node must be asked."""
        addr, has_api, until = self._nodes.get(node.id, ("", False, 0.0))
        return has_api if addr == node.addr and time.monotonic() < until else None

    def note_info_status(self, node: NodeAddr, status: int) -> None:
        """Records the status of `GET /v1/info`. Only 200 and 404 reveal the version."""
        if status == 200:
            self._nodes[node.id] = (node.addr, True, math.inf)
        elif status == 404:
            self._nodes[node.id] = (node.addr, False, time.monotonic() + _OLD_FOR_S)

    def forget(self, node: NodeAddr) -> None:
        self._nodes.pop(node.id, None)
