"""Loads a numpy array into a cluster, and prints the duration and the client's memory use as JSON.

It is a program of its own, so that its memory is measured alone, and so that PYTHONPATH can select an earlier release's client.
Usage: python -m search.loader ADDRESS FILE VECTORS
"""

from __future__ import annotations

import json
import os
import sys
import time

import numpy as np
from ruvector_cluster import Client, Point

from . import usage
from .dataset import DIMENSIONS, QUERIES, VECTOR_BYTES, Floats

#: A client without `put_array` may hold all points of a call in memory, at about 8 KiB each.
_MAX_POINTS_PER_CALL = 50_000


def _put(client: Client, ids: list[str], vectors: Floats) -> None:
    if hasattr(client.vectors, "put_array"):
        client.vectors.put_array(ids, vectors)
        return
    for start in range(0, len(ids), _MAX_POINTS_PER_CALL):
        end = start + _MAX_POINTS_PER_CALL
        client.vectors.put_many(Point(id, vector.tolist()) for id, vector in zip(ids[start:end], vectors[start:end]))


def _main(address: str, path: str, size: int) -> None:
    # The array is read, not mapped: the pages of a mapped file would count as growth.
    offset = np.load(path, mmap_mode="r").offset + QUERIES * VECTOR_BYTES
    vectors = np.fromfile(path, np.float32, size * DIMENSIONS, offset=offset).reshape(size, DIMENSIONS)
    # The second call is four times as large as the first.
    calls = [([str(point) for point in range(start, end)], vectors[start:end]) for start, end in ((0, size // 5), (size // 5, size))]
    growth = []
    with Client(address, timeout=30, deadline=120) as client:
        client.refresh()
        before, started = usage.resident_bytes(os.getpid()), time.monotonic()
        for ids, rows in calls:
            _put(client, ids, rows)
            growth.append((len(ids), usage.peak_resident_bytes(os.getpid()) - before))
        print(json.dumps({"duration_s": time.monotonic() - started, "growth": growth}))


if __name__ == "__main__":
    _main(sys.argv[1], sys.argv[2], int(sys.argv[3]))
