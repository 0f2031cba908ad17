"""Writes vectors for the benchmark `puts`. It is a program of its own, so that it can import another build's Python client.

Usage: python -m search.put_client CONTROL_ADDRESS NODE_ADDRESS...
Each line of its input names a case. It runs one turn of that case, and prints the points, the seconds and its CPU seconds as JSON.
"""

from __future__ import annotations

import base64
import json
import socket
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from itertools import cycle

import numpy as np
from ruvector_cluster import Client, Vectors

from .dataset import DIMENSIONS, Floats

TURN_S = 0.4
_POINTS = 10_000
_BATCH_POINTS = 500


@dataclass(frozen=True)
class Case:
    is_python: bool
    #: The points in each request.
    size: int
    threads: int


CASES = {
    "HTTP, single": Case(is_python=False, size=1, threads=8),
    "HTTP, batches": Case(is_python=False, size=_BATCH_POINTS, threads=2),
    "Python, single": Case(is_python=True, size=1, threads=8),
    "Python, batches": Case(is_python=True, size=_BATCH_POINTS, threads=2),
}

#: The ids and the vectors of one request.
_Piece = tuple[list[str], Floats]


class _HttpWriter:
    """Sends prepared requests on a plain socket, which leaves most of the CPU time to the nodes."""

    def __init__(self, address: str, pieces: Sequence[_Piece]) -> None:
        host, _, port = address.rpartition(":")
        self._socket = socket.create_connection((host, int(port)))
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._reader = self._socket.makefile("rb")
        self._requests = cycle([_request(address, piece) for piece in pieces])

    def __call__(self) -> None:
        self._socket.sendall(next(self._requests))
        status, length = self._reader.readline(), 0
        while line := self._reader.readline().strip():
            if line.startswith(b"content-length:"):
                length = int(line.partition(b":")[2])
        body = self._reader.read(length)
        if not status.startswith(b"HTTP/1.1 200"):
            raise RuntimeError(f"a write has failed: {status!r} {body[:300]!r}")


def _request(address: str, piece: _Piece) -> bytes:
    points = [{"id": id, "vector": base64.b64encode(vector.tobytes()).decode()} for id, vector in zip(*piece)]
    body = json.dumps({"points": points})
    return f"POST /v1/vectors HTTP/1.1\r\nHost: {address}\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()


def _python_writer(vectors: Vectors, pieces: Sequence[_Piece]) -> Callable[[], None]:
    endless = cycle(pieces)

    def write() -> None:
        ids, rows = next(endless)
        if len(ids) == 1:
            vectors.put(ids[0], rows[0])
        else:
            vectors.put_array(ids, rows)

    return write


def _writers(case: Case, vectors: Vectors, nodes: Sequence[str]) -> list[Callable[[], None]]:
    """Returns a function for each thread, which sends its next request."""
    random = np.random.default_rng(0)
    ids = [f"point-{number}" for number in random.permutation(_POINTS)]
    rows = random.standard_normal((_POINTS, DIMENSIONS), dtype=np.float32)
    pieces = [(ids[start : start + case.size], rows[start : start + case.size]) for start in range(0, _POINTS, case.size)]
    shares = [pieces[thread :: case.threads] for thread in range(case.threads)]
    if case.is_python:
        return [_python_writer(vectors, share) for share in shares]
    return [_HttpWriter(node, share) for node, share in zip(cycle(nodes), shares)]


def _repeat(until: float, write: Callable[[], None]) -> int:
    count = 0
    while time.monotonic() < until:
        write()
        count += 1
    return count


def _main(control: str, nodes: Sequence[str]) -> None:
    with Client(control) as client, ThreadPoolExecutor(max(case.threads for case in CASES.values())) as pool:
        writers = {name: _writers(case, client.vectors, nodes) for name, case in CASES.items()}
        for name in map(str.strip, sys.stdin):
            started, cpu_before_s = time.monotonic(), time.process_time()
            requests = sum(pool.map(partial(_repeat, started + TURN_S), writers[name]))
            print(json.dumps([requests * CASES[name].size, time.monotonic() - started, time.process_time() - cpu_before_s]), flush=True)


if __name__ == "__main__":
    _main(sys.argv[1], sys.argv[2:])
