"""Binds a client to one cluster: the first one that responds.

Another cluster may take over an address, for example when a control node is replaced or a port is reused. So each request carries the
client's cluster id, and a response from another cluster counts as a failed attempt. A response without an id, such as a
proxy's, is accepted. A cluster that was restored from a backup has a new id, and
clients of its predecessor switch to it.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Any, Mapping, Optional

from .exchange import Answer, Request
from .judge import Elsewhere, code_of

HEADER = "X-Cluster-Id"
#: A response header of a restored cluster, which names the cluster that it succeeds.
RESTORED_FROM = "X-Cluster-Restored-From"


def _lineage(cluster_id: str) -> tuple[str, int]:
    """A restored cluster has the id `ORIGIN-rSTART-RANDOM`. Returns the origin and the start, which is 0 for any other id."""
    parts = re.fullmatch(r"(.*)-r([0-9]{1,20})-[0-9a-f]+", cluster_id)
    return (parts[1], int(parts[2])) if parts else (cluster_id, 0)


def is_later_restore(cluster_id: str, than: Optional[str]) -> bool:
    """Whether both descend from one cluster, and `cluster_id` was restored later."""
    (origin, start), (other_origin, other_start) = _lineage(cluster_id), _lineage(than or "")
    return origin == other_origin and start > other_start


class Identity:
    """The client's cluster binding. Thread-safe."""

    def __init__(self) -> None:
        # At most one entry. `setdefault` is atomic, so threads with concurrent first responses agree on one cluster.
        self._met: dict[str, str] = {}

    @property
    def cluster_id(self) -> Optional[str]:
        """The cluster's id, or None until a response has named one."""
        return self._met.get("id")

    def addressed(self, request: Request) -> Request:
        """Returns `request` with the header that restricts it to the client's cluster."""
        if self.cluster_id is None:
            return request
        return replace(request, headers={**request.headers, HEADER: self.cluster_id})

    def judge(self, headers: Mapping[str, str], body: Any = None) -> Optional[Elsewhere]:
        """Checks which cluster a response came from. Returns None if it is the client's. `body` is the parsed JSON, if any."""
        said = headers.get(HEADER.lower())
        if said is not None and self.cluster_id is not None and headers.get(RESTORED_FROM.lower()) == self.cluster_id:
            self._met["id"] = said
        if said is None and isinstance(body, dict):
            said = body.get("cluster_id")
        return self.judge_id(said) if isinstance(said, str) and said else None

    def judge_id(self, said: str) -> Optional[Elsewhere]:
        """Like `judge`, for a cluster id."""
        own = self._met.setdefault("id", said)
        return None if own == said else self._elsewhere(said)

    def judge_refusal(self, answer: Answer) -> Optional[Elsewhere]:
        """Like `judge`, for an error response. A control node rejects a request that names another cluster."""
        if code_of(answer) == "other_cluster":
            return self._elsewhere(answer.headers.get(HEADER.lower()) or "another one")
        return self.judge(answer.headers)

    def _elsewhere(self, other: str) -> Elsewhere:
        return Elsewhere(f"belongs to cluster {other}, not to {self.cluster_id}", other_cluster=other)
