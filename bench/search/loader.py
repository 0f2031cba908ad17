"""Loads a numpy array into a cluster, and prints the duration and the client's memory use as JSON.

It is a program of its own, so that its memory is measured alone.
Usage: python -m search.loader ADDRESS FILE VECTORS
"""

from __future__ import annotations

import json
import os
import sys
import time

import numpy as np
from ruvector_cluster import Client

from . import usage
from .dataset import DIMENSIONS, QUERIES, VECTOR_BYTES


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
            client.vectors.put_array(ids, rows)
            growth.append((len(ids), usage.peak_resident_bytes(os.getpid()) - before))
        print(json.dumps({"duration_s": time.monotonic() - started, "growth": growth}))


if __name__ == "__main__":
    _main(sys.argv[1], sys.argv[2], int(sys.argv[3]))
