"""Measures the memory, the recall and the disk space of one data node with a collection that is quantized to `i8`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from . import usage
from .dataset import Dataset
from .model import K, Model
from .one_node import OneNode
from .options import Options
from .report import MIB, Finding, Report, progress

_MAX_MEMORY_RATIO = 0.5
_MAX_RECALL_LOSS = 0.01
_MAX_DISK_RATIO = 1.6
#: The largest shard.
_SPLIT_BYTES = 1 << 30


def memory(options: Options, report: Report, data: Dataset) -> Iterator[Finding]:
    """Measures after searches, since those read the originals. The recall needs a second load, without quantization."""
    queries, raw = data.queries[: options.queries], data.vectors.nbytes
    with _loaded(options, report, data, "memory", "i8") as node:
        results = [node.search(query) for query in queries]
        resident, shards = usage.resident_bytes(node.pid), node.num_shards()
        parts = f"anonymous {usage.anonymous_bytes(node.pid) / MIB:,.0f}, peak {usage.peak_resident_bytes(node.pid) / MIB:,.0f}"
    if options.wants("i8-memory"):
        yield Finding(
            "resident memory of the data node with `i8`, after searches",
            f"{resident / raw:.2f} x: {resident / MIB:,.0f} MiB ({parts}) in {shards} {'shard' if shards == 1 else 'shards'}",
            f"raw vectors: {raw / MIB:,.0f} MiB",
            f"at most {_MAX_MEMORY_RATIO} x raw",
            resident <= _MAX_MEMORY_RATIO * raw,
        )
    if options.wants("i8-recall"):
        with _loaded(options, report, data, "memory", "none") as node:
            unquantized = [node.search(query) for query in queries]
            # Each shard keeps `ef` candidates, so more shards have a higher recall.
            layout = f"{usage.resident_bytes(node.pid) / raw:.2f} x raw in memory, shards: {node.num_shards()}"
        model = Model(data.vectors)
        truth = model.truth(queries)
        recall, baseline = (model.judge(truth, each).recall for each in (results, unquantized))
        yield Finding(
            f"recall@{K} with `i8`, at the default ef",
            f"{recall:.3f} (shards: {shards})",
            f"not quantized: {baseline:.3f} ({layout})",
            f"at most {_MAX_RECALL_LOSS} lower",
            round(baseline - recall, 9) <= _MAX_RECALL_LOSS,
        )


def disk(options: Options, report: Report, data: Dataset) -> Iterator[Finding]:
    """Measures the data directory of the running node, once it has saved its index."""
    with _loaded(options, report, data, "disk", "i8") as node:
        sizes = usage.disk_bytes(node.data_dir)
    total, raw = sum(sizes.values()), data.vectors.nbytes
    largest = ", ".join(f"{kind} {size / MIB:,.0f}" for kind, size in sizes.most_common(4) if size >= total / 100)
    yield Finding(
        f"disk with `i8`, {data.dimensions:,} dimensions ({data.kind})",
        f"{total / raw:.2f} x: {total / MIB:,.0f} MiB ({largest})",
        f"raw vectors: {raw / MIB:,.0f} MiB",
        f"at most {_MAX_DISK_RATIO} x raw",
        total <= _MAX_DISK_RATIO * raw,
    )


@contextmanager
def _loaded(options: Options, report: Report, data: Dataset, purpose: str, quantization: str) -> Iterator[OneNode]:
    """The collection starts with enough shards, so that none splits during the measurement."""
    size, shards = len(data.vectors), 1 << (data.vectors.nbytes // _SPLIT_BYTES).bit_length()
    with OneNode.running(options, report, f"{purpose}-{size}-{data.dimensions}-{quantization}") as node:
        node.create(data.dimensions, shards, quantization=quantization)
        progress(f"loading {size:,} vectors of {data.dimensions:,} dimensions")
        node.write(data.vectors)
        node.settle()
        yield node
