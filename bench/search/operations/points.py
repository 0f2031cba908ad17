"""The collection that the benchmark operates on."""

from __future__ import annotations

import dataclasses
import time
from collections.abc import Sequence
from functools import cached_property

from .. import dataset
from ..cluster import Cluster
from ..model import K, Model, Truth
from ..testbed import BUILD_TIMEOUT_S_PER_VECTOR
from .options import Options

COLLECTION = "points"
SMALL_DIMENSIONS = 16
#: The default, and a value so low that a worse graph shows.
EFS = (None, 16)
RECALL_QUERIES = 500
_INDEX_THRESHOLD = 100
_WRITE_CHUNK = 50_000
#: A node saves an index 5 s after its last change.
_SAVE_DELAY_S = 5.5
_QUIET_WINDOW_S = 0.5
_QUIET_CPU_SHARE = 0.1


class Data:
    """Synthetic vectors. Only those of full dimensions get an index."""

    def __init__(self, options: Options, size: int, dimensions: int = dataset.DIMENSIONS) -> None:
        prepared = dataset.prepare("synthetic", size, options.cache_dir / "data", dimensions)
        self.size = size
        self.dimensions = dimensions
        self.name = f"{size}x{dimensions}"
        self.is_indexed = dimensions == dataset.DIMENSIONS
        self.queries = prepared.queries
        self.model = Model(prepared.vectors)

    @cached_property
    def truth(self) -> Truth:
        return self.model.truth(self.queries[:RECALL_QUERIES])


class Points:
    def __init__(self, cluster: Cluster, data: Data) -> None:
        self.cluster = cluster
        self.data = data
        self.vectors = cluster.client.vectors_in(COLLECTION)

    def add_nodes(self, nodes: Sequence[str]) -> None:
        for node in nodes:
            self.cluster.start_node(node)
        self.cluster.wait_until_healthy()

    def create(self, shards: int, copies: int = 1) -> None:
        """Only the benchmark moves and splits the shards, and no rate limit delays it."""
        client = self.cluster.client
        client.put_policy(dataclasses.replace(client.policy(), enabled=False, max_bytes_per_s=0))
        index: dict[str, object] = {"index": "hnsw", "index_threshold": _INDEX_THRESHOLD} if self.data.is_indexed else {"index": "flat"}
        config = {"dimensions": self.data.dimensions, "metric": "cosine", **index}
        client.create_collection(COLLECTION, config, num_shards=shards, replication_factor=copies, split_bytes=1 << 40, split_hot=False)
        client.refresh()

    def write(self) -> None:
        for start in range(0, self.data.size, _WRITE_CHUNK):
            chunk = self.data.model.vectors[start : start + _WRITE_CHUNK]
            self.vectors.put_array([str(start + row) for row in range(len(chunk))], chunk)

    def shards(self) -> list[int]:
        return [shard.id for shard in self.cluster.client.shards(collection=COLLECTION)]

    def split_all(self) -> None:
        before = self.shards()
        for shard in before:
            self.cluster.client.split_shard(shard)

        def have_split() -> bool:
            splits = [shard.split for shard in self.cluster.client.shards(collection=COLLECTION)]
            return len(splits) == 2 * len(before) and not any(splits)

        self.cluster.wait_until("all shards have split", have_split, self._timeout_s())

    def wait_until_indexed(self, node: str) -> None:
        def is_indexed() -> bool:
            info = self.cluster.get(node, f"/v1/collections/{COLLECTION}/info")
            return bool(info and info["index_backlog"] == 0 and info["indexed"] >= self.data.size)

        if self.data.is_indexed:
            self.cluster.wait_until(f"{node} has indexed all vectors", is_indexed, self._timeout_s())

    def settle(self) -> None:
        """Waits for the work that follows indexing, such as saving the index and deleting old files."""

        def is_quiet() -> bool:
            before_s = self.cluster.cpu_s()
            time.sleep(_QUIET_WINDOW_S)
            return self.cluster.cpu_s() - before_s < _QUIET_CPU_SHARE * _QUIET_WINDOW_S

        time.sleep(_SAVE_DELAY_S)
        self.cluster.wait_until("the data nodes are idle", is_quiet, self._timeout_s())

    def recalls(self) -> list[float]:
        """Returns the recall at each of `EFS`."""
        truth, recalls = self.data.truth, []
        self.cluster.client.refresh()
        for ef in EFS:
            results = [[(int(hit.id), hit.score) for hit in self.vectors.search(query, K, ef=ef)] for query in truth.queries]
            recalls.append(self.data.model.judge(truth, results).recall)
        return recalls

    def _timeout_s(self) -> float:
        return 120 + BUILD_TIMEOUT_S_PER_VECTOR * self.data.size
