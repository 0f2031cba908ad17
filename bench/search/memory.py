"""Measures the resident memory of the data nodes."""

from __future__ import annotations

from collections.abc import Iterator

from . import usage
from .cluster import Cluster, running
from .dataset import DIMENSIONS, VECTOR_BYTES
from .model import K, Model
from .options import Options
from .report import MIB, Finding

_BASE_BYTES = 80 * MIB
_RAW_FACTOR = 1.6
_EMPTY_SHARDS = 64


def of_loaded_nodes(what: str, cluster: Cluster, model: Model) -> Finding:
    """Reports the node that is closest to its limit, or furthest beyond it."""
    cluster.wait_until_idle()
    sizes = model.shard_sizes()
    raw = {node.id: VECTOR_BYTES * sum(sizes[shard] for shard in node.shards) for node in cluster.client.nodes()}
    resident = {node: usage.resident_bytes(cluster.pid(node)) for node in raw}
    limits = {node: _RAW_FACTOR * raw[node] + _BASE_BYTES for node in raw}
    node = max(raw, key=lambda node: resident[node] / limits[node])
    return Finding(
        f"memory of a node, {what}",
        f"{resident[node] / MIB:,.0f} MiB (peak {usage.peak_resident_bytes(cluster.pid(node)) / MIB:,.0f} MiB)",
        f"raw vectors: {raw[node] / MIB:,.0f} MiB",
        f"at most {limits[node] / MIB:,.0f} MiB ({_RAW_FACTOR} x + {_BASE_BYTES // MIB} MiB)",
        resident[node] <= limits[node],
    )


def of_empty_shards(options: Options) -> Iterator[Finding]:
    """Each node has a copy of every shard, and has served a search."""
    with running(options.bin_dir, options.work_dir / "empty", _EMPTY_SHARDS, 3, ["--metric", "cosine", "--index", "hnsw"]) as cluster:
        cluster.client.vectors.search([1.0] * DIMENSIONS, K)
        cluster.wait_until_idle()
        resident = max(usage.resident_bytes(cluster.pid(node)) for node in cluster.nodes)
    what = f"memory of a node, {_EMPTY_SHARDS} empty shards"
    yield Finding(what, f"{resident / MIB:,.0f} MiB", required=f"under {_BASE_BYTES // MIB} MiB", holds=resident < _BASE_BYTES)
