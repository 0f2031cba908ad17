"""Measures how fast a client loads vectors and how fast a shard is copied, in this build and in the one to compare with.

Both use Euclidean distance and no index. All rates are in wall-clock time.
"""

from __future__ import annotations

import json
import statistics
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from .cluster import NODES, SPARE_NODE, Cluster, running
from .dataset import VECTOR_BYTES, Dataset
from .model import Model
from .options import Options, copies
from .report import MIB, Failure, Finding, against_build

#: The client's memory counts as constant if the larger call raises its peak by no more than this: four requests of 4 MiB.
_MAX_EXTRA_GROWTH_BYTES = 16 * MIB


@dataclass(frozen=True)
class _Rates:
    vectors_per_s: float
    #: For two calls: the number of vectors, and by how many bytes the client's peak memory has grown since before the first.
    growth: list[tuple[int, int]]
    #: Raw vectors in MiB/s, during the phase `copying` and over the whole migration. They are empty unless `copy` is measured.
    copying: list[float]
    migration: list[float]

    def describe_load(self) -> str:
        return f"{self.vectors_per_s:,.0f} vectors/s"

    def describe_copy(self) -> str:
        return f"{statistics.median(self.copying):,.1f} MiB/s (whole migration: {statistics.median(self.migration):,.1f})"


def measure(options: Options, data: Dataset, model: Model) -> Iterator[Finding]:
    ours = _rates("this", options.bin_dir, options, data, model)
    theirs = _rates("compared", options.compare, options, data, model) if options.compare else None
    if options.wants("load"):
        peer = (theirs.describe_load(), ours.vectors_per_s / theirs.vectors_per_s) if theirs else None
        yield against_build("loading from a numpy array, `--index flat`", ours.describe_load(), peer)
        (few, small), (many, large) = ours.growth
        yield Finding(
            f"loading: growth of the client's peak memory, for {few:,} / {many:,} vectors",
            f"{small / MIB:,.1f} / {large / MIB:,.1f} MiB",
            required=f"at most {_MAX_EXTRA_GROWTH_BYTES // MIB} MiB apart",
            holds=large - small <= _MAX_EXTRA_GROWTH_BYTES,
        )
    if options.wants("copy"):
        peer = (theirs.describe_copy(), statistics.median(ours.copying) / statistics.median(theirs.copying)) if theirs else None
        yield against_build(f"copying a shard, median of {len(ours.copying)}", ours.describe_copy(), peer)


def _rates(build: str, bin_dir: Path, options: Options, data: Dataset, model: Model) -> _Rates:
    size = len(data.vectors)
    with running(bin_dir, options.work_dir / f"transfers-{size}-{build}", options.shards, copies(size), []) as cluster:
        command = [sys.executable, "-m", f"{__package__}.loader", cluster.address, str(data.path), str(size)]
        loader = subprocess.run(command, stdout=subprocess.PIPE, check=False)
        if loader.returncode != 0:
            raise Failure("the client could not load the vectors: see its error above")
        load = json.loads(loader.stdout)
        copying, migration = _copy_shards(cluster, model) if options.wants("copy") else ([], [])
    return _Rates(size / load["duration_s"], load["growth"], copying, migration)


def _copy_shards(cluster: Cluster, model: Model) -> tuple[list[float], list[float]]:
    """Moves one shard from each node to an empty node, one at a time."""
    cluster.start([SPARE_NODE], [])
    cluster.wait_until_healthy()
    copying, migration = [], []
    for shard, vectors in enumerate(model.shard_sizes()[: len(NODES)]):
        cluster.wait_until_idle()
        move = cluster.move(shard, SPARE_NODE)
        copying.append(vectors * VECTOR_BYTES / MIB / move.copying_s)
        migration.append(vectors * VECTOR_BYTES / MIB / move.total_s)
    return copying, migration
