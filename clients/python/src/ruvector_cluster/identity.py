"""Which cluster a client belongs to: the first one that answered it.

An address may come to be another cluster's: a control node that was replaced, a port that was given away. So each request names the
cluster that it is meant for, and an answer that names another one is none. Released control nodes name theirs only in `/v1/map` and
`/v1/cluster`; what names no cluster is taken. A cluster that was restored from a backup has an id of its own: clients of the one before go
over to it.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Any, Mapping, Optional

from .exchange import Answer, Request
from .judge import Elsewhere, code_of

HEADER = "X-Cluster-Id"
#: In answers of a restored cluster: the one that its backup is of.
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
    """For any number of threads."""

    def __init__(self) -> None:
        # One entry at most. `setdefault` is atomic, so threads whose first answers come together agree on one.
        self._met: dict[str, str] = {}

    @property
    def cluster_id(self) -> Optional[str]:
        """None before any answer named a cluster."""
        return self._met.get("id")

    def addressed(self, request: Request) -> Request:
        """`request`, meant for this cluster alone."""
        if self.cluster_id is None:
            return request
        return replace(request, headers={**request.headers, HEADER: self.cluster_id})

    def judge(self, headers: Mapping[str, str], body: Any = None) -> Optional[Elsewhere]:
        """None for an answer of this cluster. `body`: what is said in JSON, if anything."""
        said = headers.get(HEADER.lower())
        if said is not None and self.cluster_id is not None and headers.get(RESTORED_FROM.lower()) == self.cluster_id:
            self._met["id"] = said
        if said is None and isinstance(body, dict):
            said = body.get("cluster_id")
        return self.judge_id(said) if isinstance(said, str) and said else None

    def judge_id(self, said: str) -> Optional[Elsewhere]:
        """As `judge`, of the id alone."""
        own = self._met.setdefault("id", said)
        return None if own == said else self._elsewhere(said)

    def judge_refusal(self, answer: Answer) -> Optional[Elsewhere]:
        """As `judge`, of an answer that is no success: a control node may refuse because the request names another cluster."""
        if code_of(answer) == "other_cluster":
            return self._elsewhere(answer.headers.get(HEADER.lower()) or "another one")
        return self.judge(answer.headers)

    def _elsewhere(self, other: str) -> Elsewhere:
        return Elsewhere(f"belongs to cluster {other}, not to {self.cluster_id}", other_cluster=other)
