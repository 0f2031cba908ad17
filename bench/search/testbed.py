"""A loaded cluster together with the model of its points. Every write goes to both."""

from __future__ import annotations

import signal
import time
from typing import Any

from .cluster import Cluster
from .dataset import DIMENSIONS, Floats, Integers
from .model import BUCKETS, Change, Hits, K, Model
from .report import Failure, progress

#: The timeout for building the indexes is this long for each vector, which is about ten times what usearch needs.
BUILD_TIMEOUT_S_PER_VECTOR = 0.01
_WRITE_CHUNK = 50_000


def index_threshold(dimensions: int) -> int:
    """The default of `--index-threshold`. A node scans a smaller shard, and builds no index for it."""
    return 1_000_000 // (dimensions + 32)


def flags(index: str) -> list[str]:
    return ["--metric", "cosine", "--index", index]


class Testbed:
    def __init__(self, cluster: Cluster, model: Model) -> None:
        self.cluster = cluster
        self.model = model

    def write(self, points: Integers) -> None:
        """Writes the vectors that the model has for `points`. The metadata field `row` identifies a point's version."""
        for start in range(0, len(points), _WRITE_CHUNK):
            chunk = points[start : start + _WRITE_CHUNK].tolist()
            rows = self.model.rows[chunk]
            metadata = [{"bucket": point % BUCKETS, "row": row} for point, row in zip(chunk, rows.tolist())]
            self.cluster.client.vectors.put_array([str(point) for point in chunk], self.model.vectors[rows], metadata=metadata)

    def change(self, share: float) -> Change:
        """Deletes or overwrites `share` of the points."""
        change = self.model.change(share)
        progress(f"deleting {len(change.deleted):,} points, and overwriting {len(change.overwritten):,}")
        self.cluster.client.vectors.delete_many(str(point) for point in change.deleted.tolist())
        self.write(change.overwritten)
        return change

    def search(self, query: Floats, **arguments: Any) -> Hits:
        return [(int(hit.id), hit.score) for hit in self.cluster.client.vectors.search(query, K, **arguments)]

    def outdated_metadata(self, queries: Floats) -> int:
        """Counts the hits whose metadata are not those of the point's last write."""
        hits = (hit for query in queries for hit in self.cluster.client.vectors.search(query, K, with_metadata=True))
        return sum((hit.metadata or {}).get("row") != int(self.model.rows[int(hit.id)]) for hit in hits)

    def restart(self, how: signal.Signals) -> float:
        """Stops all data nodes, and starts them with an index. Returns the time at which they were started."""
        progress(f"restarting the data nodes with --index hnsw, after {how.name}")
        nodes = self.cluster.stop(how)
        started = time.monotonic()
        self.cluster.start(nodes, flags("hnsw"))
        return started

    def wait_until_indexed(self) -> None:
        """Waits until all nodes serve, and have no backlog."""
        # A backlog is also empty before a node has begun to fill it, so the number of indexed vectors is checked too.
        expected = self.cluster.copies * sum(size for size in self.model.shard_sizes() if size > index_threshold(DIMENSIONS))
        infos: list[Any] = []

        def is_indexed() -> bool:
            infos[:] = [self.cluster.get(node, "/v1/info") for node in self.cluster.nodes]
            if not all(info and info["index_backlog"] == 0 for info in infos):
                return False
            return sum(info["indexed"] for info in infos) >= expected and self.cluster.is_ready()

        try:
            self.cluster.wait_until(f"{expected:,} vectors are indexed", is_indexed, 60 + BUILD_TIMEOUT_S_PER_VECTOR * expected)
        except Failure as failure:
            raise Failure(f"{failure}; the nodes report {infos}") from None
