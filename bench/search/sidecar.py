"""The benchmark behind `scripts/bench.sh sidecar`: what a query through `ruvector-sidecar` costs beyond the search itself.

The sidecar runs examples/sidecar/faiss_index.py on one shard. This process builds the same index with the same class. Each query
goes to both, in alternating order, so that a change in the machine's speed affects both alike.
"""

from __future__ import annotations

import argparse
import base64
import http.client
import importlib
import json
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
from ruvector_cluster.sidecar import Row

from . import dataset
from .cluster import NODES, Cluster, running_sidecar
from .dataset import DIMENSIONS, Dataset, Floats
from .options import number, numbers
from .report import Failure, Finding, Report, guarded, progress

_K = 10
_GOAL_MS = 1.0
_BATCH_ROWS = 500
_WARM_UP_QUERIES = 50
_EXAMPLE = importlib.import_module("faiss_index")

#: Keys and scores, nearest first.
_Hits = list[tuple[str, float]]
#: Sends a body to a path, and returns the response's body.
_Post = Callable[[str, bytes], bytes]
#: Returns a vector as it stands in a query.
_Encode = Callable[[Floats], object]


def _post(connection: http.client.HTTPConnection, path: str, body: bytes) -> bytes:
    connection.request("POST", path, body, {"Content-Type": "application/json"})
    response = connection.getresponse()
    text = response.read()
    if response.status != 200:
        raise Failure(f"POST {path} returned {response.status}: {text.decode()}")
    return text


def _post_on_socket(stream: socket.socket, path: str, body: bytes) -> bytes:
    """Like `_post`, without the time that `http.client` takes to parse headers, which the sidecar does not cause."""
    head = f"POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n"
    stream.sendall(head.encode() + body)
    received = b""
    while part := stream.recv(1 << 16):
        received += part
        headers, end, text = received.partition(b"\r\n\r\n")
        if end and len(text) >= int(headers.partition(b"\r\ncontent-length:")[2].partition(b"\r")[0]):
            if not headers.startswith(b"HTTP/1.1 200 "):
                raise Failure(f"POST {path} returned {received.decode()}")
            return text
    raise Failure(f"the sidecar closed the connection during POST {path}")


def _as_base64(vector: Floats) -> str:
    return base64.b64encode(vector.astype("<f4").tobytes()).decode()


def _as_list(vector: Floats) -> object:
    return vector.tolist()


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


def _query_sidecar(post: _Post, encode: _Encode, vector: Floats) -> tuple[_Hits, float]:
    """Times everything from the array to the decoded response. Returns the hits and the milliseconds."""
    started = time.perf_counter()
    body = json.dumps({"query": {"vector": encode(vector), "k": _K}, "top": _K}).encode()
    results = json.loads(post("/v1/query", body))["results"]
    elapsed_ms = 1e3 * (time.perf_counter() - started)
    return [(hit["key"], hit["score"]) for hit in results], elapsed_ms


def _time_queries(local: Any, post: _Post, encode: _Encode, queries: Floats, count: int) -> list[tuple[float, float]]:
    """Returns the milliseconds of each query, in-process and through the sidecar."""
    times = []
    for turn in range(_WARM_UP_QUERIES + count):
        vector = queries[turn % len(queries)]
        if turn % 2:
            expected, local_ms = _search_in_process(local, vector)
            hits, sidecar_ms = _query_sidecar(post, encode, vector)
        else:
            hits, sidecar_ms = _query_sidecar(post, encode, vector)
            expected, local_ms = _search_in_process(local, vector)
        # Hits with equal scores may come in either order.
        if len(hits) != _K or sorted(hits) != sorted(expected):
            raise Failure(f"the sidecar returned {hits}, but faiss in this process {expected}")
        times.append((local_ms, sidecar_ms))
    return times[_WARM_UP_QUERIES:]


def _findings(client: str, times: list[tuple[float, float]], has_goal: bool = False) -> Iterator[Finding]:
    for name, percent in (("median", 50), ("p99", 99)):
        local_ms, ms = np.percentile(times, percent, axis=0).tolist()
        measured = f"{ms:.3f} ms: {ms - local_ms:+.3f} ms, {ms / local_ms:.2f} x"
        required = f"at most {_GOAL_MS:g} ms more" if has_goal and name == "median" else None
        yield Finding(f"{client}, {name}", measured, f"faiss in-process: {local_ms:.3f} ms", required, ms - local_ms <= _GOAL_MS)


def _measure(options: argparse.Namespace, data: Dataset) -> Iterator[Finding]:
    program = [sys.executable, str(_EXAMPLE.__file__), str(DIMENSIONS)]
    with running_sidecar(options.bin_dir, options.work_dir / f"sidecar-{len(data.vectors)}", program) as cluster:
        with closing(http.client.HTTPConnection(cluster.address_of(NODES[0]), timeout=60)) as connection:
            progress(f"writing {len(data.vectors):,} vectors")
            local = _load(cluster, connection, data.vectors)
            # The node may have closed the idle connection.
            connection.close()
            connection.connect()
            progress(f"sending {options.queries:,} queries in each of three ways")
            run = partial(_time_queries, local, queries=data.queries, count=options.queries)
            on_socket = partial(_post_on_socket, connection.sock)
            yield from _findings("base64, socket", run(on_socket, _as_base64), has_goal=True)
            yield from _findings("base64, http.client", run(partial(_post, connection), _as_base64))
            yield from _findings("list, http.client", run(partial(_post, connection), _as_list))


def _parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/bench.sh sidecar", usage="%(prog)s [OPTION]... (see scripts/bench.sh --help)")
    for flag in ("--bin-dir", "--work-dir", "--cache-dir"):
        parser.add_argument(flag, type=lambda text: Path(text).resolve(), required=True)
    parser.add_argument("--vectors", type=partial(numbers, least=_K), default=[10_000, 100_000])
    parser.add_argument("--queries", type=partial(number, least=10), default=2_000)
    return parser.parse_args()


def _run(options: argparse.Namespace) -> bool:
    report = Report()
    report.note(f"Vectors of {DIMENSIONS} dimensions: {dataset.SOURCES['synthetic']}")
    report.note(f"{options.queries:,} exact searches for the {_K} nearest, one at a time, on one thread; both sides return the same hits")
    report.note("In-process: only the call of faiss, with the query as a float32 array")
    report.note("Through the sidecar: from that array to the decoded response, on a kept-alive loopback connection without TLS")
    report.note("The query has its vector as base64 or as a list of numbers. The client uses a plain socket, or Python's http.client")
    for size in options.vectors:
        data = dataset.prepare("synthetic", size, options.cache_dir / "data")
        for finding in guarded("the sidecar", _measure(options, data)):
            report.add(f"{size:,}", finding)
    return report.finish()


if __name__ == "__main__":
    # An exception unwinds, which stops the cluster.
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
    sys.exit(0 if _run(_parse()) else 1)
