"""A client that searches during an operation, and the cost of that operation without the client's searches.

A search that scans costs many times as much as one that uses an index, so no fixed amount can be subtracted. But a node searches on
threads of their own, whose CPU time is left out. The rest of a request, such as HTTP, is measured before the operation.
"""

from __future__ import annotations

import itertools
import statistics
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field

from ruvector_cluster import Client, ClusterError

from .. import usage
from ..cluster import Cluster
from ..model import K
from ..report import Failure
from .points import COLLECTION, Points

SEARCHES_PER_S = 25
_BASELINE_S = 2.0
_SEARCH_THREADS = "searches"


@dataclass
class Searches:
    latencies_ms: list[float] = field(default_factory=list)
    failed: int = 0


@dataclass(frozen=True)
class Cost:
    """Of one operation. It lasts until all vectors are indexed, and its CPU time also covers the work after that."""

    duration_s: float
    cpu_s: float
    peak_bytes: int
    median_before_ms: float
    during: Searches


class _Meter:
    """Reads the data nodes' CPU time without their search threads. An idle thread exits after 10 s, so read it more often."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.search_threads: dict[int, float] = {}

    def read_s(self) -> float:
        for node in self._cluster.nodes:
            self.search_threads.update(usage.threads_cpu_s(self._cluster.pid(node), _SEARCH_THREADS))
        return self._cluster.cpu_s() - sum(self.search_threads.values())


@contextmanager
def searching(points: Points, every_second: Callable[[], object] = lambda: None) -> Iterator[Searches]:
    """Searches at a fixed rate, one request at a time, until the block ends."""
    searches, stop = Searches(), threading.Event()

    def run(client: Client) -> None:
        vectors, called = client.vectors_in(COLLECTION), time.monotonic()
        for query in itertools.cycle(points.data.queries):
            started = time.monotonic()
            try:
                searches.failed += len(vectors.search(query, K)) != K
            except ClusterError:
                searches.failed += 1
            searches.latencies_ms.append(1_000 * (time.monotonic() - started))
            if started >= called + 1:
                called = started
                every_second()
            if stop.wait(max(0, started + 1 / SEARCHES_PER_S - time.monotonic())):
                return

    with Client(points.cluster.address) as client, ThreadPoolExecutor(1) as thread:
        client.refresh()
        running = thread.submit(run, client)
        try:
            yield searches
        finally:
            stop.set()
        running.result()


def cost_of(operation: Callable[[], object], points: Points, node: str) -> Cost:
    """Runs an operation, after which `node` has all vectors."""
    meter, pid = _Meter(points.cluster), points.cluster.pid(node)
    idle_cpu_s = meter.read_s()
    with searching(points) as before:
        time.sleep(_BASELINE_S)
    start_cpu_s = meter.read_s()
    if not any(meter.search_threads.values()):
        raise Failure(f"found no CPU time of threads named '{_SEARCH_THREADS}', so searches can't be told from the operation")
    request_cpu_s = (start_cpu_s - idle_cpu_s) / len(before.latencies_ms)
    usage.reset_peak(pid)
    with searching(points, meter.read_s) as during:
        started = time.monotonic()
        operation()
        points.wait_until_indexed(node)
        duration_s = time.monotonic() - started
    meter.read_s()
    points.settle()
    cpu_s = meter.read_s() - start_cpu_s - request_cpu_s * len(during.latencies_ms)
    return Cost(duration_s, cpu_s, usage.peak_resident_bytes(pid), statistics.median(before.latencies_ms), during)
