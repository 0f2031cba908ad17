"""A control node and one data node with one named collection. Unless a measurement sets them, all settings are the defaults."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from . import usage
from .cluster import NODES, Cluster, running_one_node
from .dataset import Floats
from .model import Hits, K
from .options import Options
from .report import Failure, Report
from .testbed import BUILD_TIMEOUT_S_PER_VECTOR, index_threshold

_COLLECTION = "points"
_NODE = NODES[0]


class OneNode:
    """A `Server`, once `create` has made its collection."""

    name = "vector-node"

    def __init__(self, cluster: Cluster, report: Report) -> None:
        self._cluster = cluster
        self._report = report
        self._vectors = cluster.client.vectors_in(_COLLECTION)
        self._ef: int | None = None
        #: The data node's process and directory.
        self.pid = cluster.pid(_NODE)
        self.data_dir = cluster.data_dir(_NODE)

    @classmethod
    @contextmanager
    def running(cls, options: Options, report: Report, name: str) -> Iterator[OneNode]:
        with running_one_node(options.bin_dir, options.work_dir / name) as cluster:
            yield cls(cluster, report)

    def create(self, dimensions: int, shards: int | None = None, **config: str) -> None:
        self._cluster.client.create_collection(_COLLECTION, {"dimensions": dimensions, "metric": "cosine", **config}, num_shards=shards)
        self._cluster.client.refresh()
        info = self.info()
        for field, value in config.items():
            if info.get(field) != value:
                raise Failure(f"the collection has the {field} {info.get(field)}, not {value}")
        self._report.note(
            f"vector-node {info['version']}, instructions {info.get('instructions', 'not reported')}: one data node, and a collection "
            "with default settings, loaded with the Python client's `put_array`. Its CPU time includes the control node's"
        )

    def info(self) -> dict[str, Any]:
        info: dict[str, Any] | None = self._cluster.get(_NODE, f"/v1/collections/{_COLLECTION}/info")
        if info is None:
            raise Failure(f"the data node does not describe the collection: see {self.data_dir}.log")
        return info

    def count(self) -> int:
        return self._vectors.count()

    def num_shards(self) -> int:
        return self._cluster.client.collection(_COLLECTION).shards

    def write(self, vectors: Floats) -> None:
        """Returns once all points are durable. The node indexes them in the background."""
        self._vectors.put_array([str(point) for point in range(len(vectors))], vectors)

    def load(self, vectors: Floats) -> None:
        self.write(vectors)
        self.wait_until_indexed(len(vectors))

    def wait_until_indexed(self, size: int) -> None:
        def is_indexed() -> bool:
            info = self._cluster.get(_NODE, f"/v1/collections/{_COLLECTION}/info")
            if info is None or info["index_backlog"] > 0:
                return False
            # A backlog is also empty before the node has begun to fill it.
            return info["index"] == "flat" or size <= index_threshold(info["dimensions"]) or bool(info["indexed"] >= size)

        self._cluster.wait_until(f"{size:,} vectors are indexed", is_indexed, 60 + BUILD_TIMEOUT_S_PER_VECTOR * size)

    def settle(self) -> None:
        """Waits until the node is idle, with its index saved. A large shard splits first, and has two copies until then."""
        size = self.count()

        def is_settled() -> bool:
            before = self.num_shards()
            self.wait_until_indexed(size)
            self._cluster.wait_until_idle()
            shards = list(self._cluster.client.shards(collection=_COLLECTION))
            return len(shards) == before and all(shard.split is None for shard in shards)

        self._cluster.wait_until("the collection's splits have ended", is_settled, 600 + BUILD_TIMEOUT_S_PER_VECTOR * size)

    def use_ef(self, ef: int) -> None:
        self._ef = ef

    def search(self, query: Floats) -> Hits:
        return [(int(hit.id), hit.score) for hit in self._vectors.search(query, K, ef=self._ef)]

    def search_exactly(self, query: Floats) -> Hits:
        return [(int(hit.id), hit.score) for hit in self._vectors.search(query, K, exact=True)]

    def cpu_s(self) -> float:
        return usage.cpu_s(self.pid) + usage.cpu_s(self._cluster.pid("control"))
