"""The benchmark behind `scripts/bench.sh sidecar`: what a query through `ruvector-sidecar` costs beyond the search itself.

The sidecar runs examples/sidecar/faiss_index.py on one shard. This process builds the same index with the same class. Each query
goes to both, in alternating order, so that a change in the machine's speed affects both alike.
"""

from __future__ import annotations

import argparse
import http.client
import importlib
import json
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
from ruvector_cluster.sidecar import Row

from . import dataset
from .cluster import NODES, Cluster, running_sidecar
from .dataset import DIMENSIONS, Dataset, Floats
from .options import _number, _numbers
from .report import Failure, Finding, Report, guarded, progress

_K = 10
_GOAL_MS = 1.0
_BATCH_ROWS = 500
_WARM_UP_QUERIES = 50
_EXAMPLE = importlib.import_module("faiss_index")

#: Keys and scores, nearest first.
_Hits = list[tuple[str, float]]


def _post(connection: http.client.HTTPConnection, path: str, body: bytes) -> bytes:
    connection.request("POST", path, body, {"Content-Type": "application/json"})
    response = connection.getresponse()
    text = response.read()
    if response.status != 200:
        raise Failure(f"POST {path} returned {response.status}: {text.decode()}")
    return text


def _load(cluster: Cluster, connection: http.client.HTTPConnection, vectors: Floats) -> Any:
    """Writes the vectors to the sidecar, and returns an instance of the example that has the same rows."""
    local = _EXAMPLE.Faiss(None, {"dimensions": DIMENSIONS})
    for start in range(0, len(vectors), _BATCH_ROWS):
        batch = enumerate(vectors[start : start + _BATCH_ROWS].tolist(), start)
        rows = [Row(str(number), "", {"vector": vector}) for number, vector in batch]
        _post(connection, "/v1/rows", json.dumps({"rows": [{"key": row.key, "value": row.value} for row in rows]}).encode())
        local.apply(rows, [])
    cluster.wait_until("the index is complete", lambda: (cluster.get(NODES[0], "/v1/info") or {}).get("index_backlog") == 0)
    cluster.wait_until_idle()
    return local


def _search_in_process(local: Any, vector: Floats) -> tuple[_Hits, float]:
    """Times only the call of faiss, on a ready array. Returns the hits and the milliseconds."""
    matrix = vector[np.newaxis]
    started = time.perf_counter()
    scores, ids = local.index.search(matrix, _K)
    elapsed_ms = 1e3 * (time.perf_counter() - started)
    return [(local.keys[id], score) for id, score in zip(ids[0].tolist(), scores[0].tolist())], elapsed_ms


def _query_sidecar(connection: http.client.HTTPConnection, vector: Floats) -> tuple[_Hits, float, float]:
    """Returns the hits, and the milliseconds without and with the client's encoding and decoding of JSON."""
    started = time.perf_counter()
    body = json.dumps({"query": {"vector": vector.tolist(), "k": _K}, "top": _K}).encode()
    sent = time.perf_counter()
    text = _post(connection, "/v1/query", body)
    received = time.perf_counter()
    results = json.loads(text)["results"]
    ended = time.perf_counter()
    return [(hit["key"], hit["score"]) for hit in results], 1e3 * (received - sent), 1e3 * (ended - started)


def _time_queries(local: Any, connection: http.client.HTTPConnection, queries: Floats, count: int) -> list[tuple[float, float, float]]:
    """Returns the milliseconds of each query: in-process, through the sidecar, and the latter with the client's JSON."""
    times = []
    for turn in range(_WARM_UP_QUERIES + count):
        vector = queries[turn % len(queries)]
        if turn % 2:
            expected, local_ms = _search_in_process(local, vector)
            hits, request_ms, total_ms = _query_sidecar(connection, vector)
        else:
            hits, request_ms, total_ms = _query_sidecar(connection, vector)
            expected, local_ms = _search_in_process(local, vector)
        # Hits with equal scores may come in either order.
        if len(hits) != _K or sorted(hits) != sorted(expected):
            raise Failure(f"the sidecar returned {hits}, but faiss in this process {expected}")
        times.append((local_ms, request_ms, total_ms))
    return times[_WARM_UP_QUERIES:]


def _measure(options: argparse.Namespace, data: Dataset) -> Iterator[Finding]:
    program = [sys.executable, str(_EXAMPLE.__file__), str(DIMENSIONS)]
    with running_sidecar(options.bin_dir, options.work_dir / f"sidecar-{len(data.vectors)}", program) as cluster:
        with closing(http.client.HTTPConnection(cluster.address_of(NODES[0]), timeout=60)) as connection:
            progress(f"writing {len(data.vectors):,} vectors")
            local = _load(cluster, connection, data.vectors)
            # The node may have closed the idle connection. The first query opens the next.
            connection.close()
            progress(f"sending {options.queries:,} queries")
            times = _time_queries(local, connection, data.queries, options.queries)
    for name, percent in (("median", 50), ("p99", 99)):
        local_ms, request_ms, total_ms = np.percentile(times, percent, axis=0).tolist()
        for what, ms in ((f"{name} of a request", request_ms), (f"{name} with the client's JSON", total_ms)):
            measured = f"{ms:.3f} ms: {ms - local_ms:+.3f} ms, {ms / local_ms:.2f} x"
            required = f"at most {_GOAL_MS:g} ms more" if name == "median" else None
            yield Finding(what, measured, f"faiss in-process: {local_ms:.3f} ms", required, ms - local_ms <= _GOAL_MS)


def _parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/bench.sh sidecar", usage="%(prog)s [OPTION]... (see scripts/bench.sh --help)")
    for flag in ("--bin-dir", "--work-dir", "--cache-dir"):
        parser.add_argument(flag, type=lambda text: Path(text).resolve(), required=True)
    parser.add_argument("--vectors", type=partial(_numbers, least=_K), default=[10_000, 100_000])
    parser.add_argument("--queries", type=partial(_number, least=10), default=2_000)
    return parser.parse_args()


def _run(options: argparse.Namespace) -> bool:
    report = Report()
    report.note(f"Vectors of {DIMENSIONS} dimensions: {dataset.SOURCES['synthetic']}")
    report.note(f"{options.queries:,} exact searches for the {_K} nearest, one at a time, on one thread; both sides return the same hits")
    report.note("In-process: only the call of faiss, with the query as a float32 array")
    report.note("A request: Python's http.client on a kept-alive loopback connection without TLS, from the encoded body to the response's bytes")
    report.note("With the client's JSON: also encodes the array and decodes the response. The sidecar's and the program's JSON is in both")
    for size in options.vectors:
        data = dataset.prepare("synthetic", size, options.cache_dir / "data")
        for finding in guarded("the sidecar", _measure(options, data)):
            report.add(f"{size:,}", finding)
    return report.finish()


if __name__ == "__main__":
    # An exception unwinds, which stops the cluster.
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
    sys.exit(0 if _run(_parse()) else 1)
