"""Measures a quiet tenant's requests beside a noisy one, which searches over many connections, and then imports.

One data node holds all shards, and a second one forwards to it. The quiet tenant is in the noisy one's shard, and in another collection.
"""

from __future__ import annotations

import dataclasses
import http.client
import itertools
import json
import random
import signal
import statistics
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from threading import Event

import numpy as np

from .cluster import NODES, Cluster, environment, running_one_node
from .model import K
from .operations.options import Build
from .report import Failure, Finding, progress
from .testbed import BUILD_TIMEOUT_S_PER_VECTOR

CONNECTIONS = 32
_HOLDER, _GATEWAY = NODES[:2]
_SAME, _OTHER = "same", "other"
_QUIET_POINTS = 1_000
#: The import is larger than the searched tenant by this factor. By default, it exceeds the backlog at which writes are paced.
_IMPORT_FACTOR = 5
_MAX_IMPORT_S = 20
_SEARCH_S = 4
_PAUSE_S = 0.05
_MAX_SLOWDOWN = 5
_MIN_RELATIVE_SPEED = 0.95


@dataclass(frozen=True)
class _Request:
    node: str
    collection: str
    route: str
    body: bytes

    def describe(self) -> str:
        kind = "search" if self.route == "search" else "write"
        return f"{'local' if self.node == _HOLDER else 'forwarded'} {kind}, {self.collection} collection"


@dataclass
class _Responses:
    times_ms: list[float] = field(default_factory=list)
    statuses: Counter[int] = field(default_factory=Counter)

    @property
    def median_ms(self) -> float:
        return statistics.median(self.times_ms)


class _Testbed:
    """The cluster of one build."""

    def __init__(self, cluster: Cluster, build: Build, dimensions: int, file: Path) -> None:
        self._cluster, self._build, self._dimensions, self._file = cluster, build, dimensions, file
        self._rng = np.random.default_rng(1)
        self._imports = itertools.count()
        cluster.client.put_policy(dataclasses.replace(cluster.client.policy(), enabled=False))
        for name in (_SAME, _OTHER):
            cluster.client.create_collection(name, {"dimensions": dimensions}, num_shards=1, split_bytes=1 << 40, partition_separator="/")
            self.load(name, "quiet", _QUIET_POINTS)
        cluster.start_node(_GATEWAY)
        cluster.wait_until("the second node serves", cluster.is_ready)
        vector = self._rng.standard_normal(dimensions).round(3).tolist()
        search = {"partition": "quiet", "vector": vector, "k": K}
        bodies = {"search": search, "vectors": {"points": [{"id": "quiet/written", "vector": vector}]}}
        places = itertools.product(bodies, (_SAME, _OTHER), (_HOLDER, _GATEWAY))
        self.quiet = [_Request(node, name, route, json.dumps(bodies[route]).encode()) for route, name, node in places]
        scan = json.dumps({**search, "partition": "noisy", "exact": True}).encode()
        self.noisy = [_Request(node, _SAME, "search", scan) for node in (_HOLDER, _GATEWAY)] * (CONNECTIONS // 2)

    @contextmanager
    def importing(self, collection: str, partition: str, count: int) -> Iterator[Callable[[], bool]]:
        """Starts an import of new points. Yields a function that tells whether it has ended."""
        np.save(self._file, self._rng.standard_normal((count, self._dimensions), dtype=np.float32))
        target = ["--url", self._cluster.address_of(_HOLDER), "--collection", collection, "--partition", partition]
        command = [str(self._build.bin_dir / "vector-node"), "import", str(self._file), *target, "--id-prefix", f"{next(self._imports)}-"]
        log = self._file.with_suffix(".log")
        with log.open("ab") as output, subprocess.Popen(command, stdout=output, stderr=output, env=environment()) as process:

            def has_ended() -> bool:
                if process.poll():
                    raise Failure(f"the import exited with {process.returncode}: see {log}")
                return process.returncode is not None

            try:
                yield has_ended
            finally:
                process.kill()
                self._file.unlink()

    def load(self, collection: str, partition: str, count: int) -> float:
        """Returns the seconds until the new points are written and indexed."""

        def is_indexed() -> bool:
            info = self._cluster.get(_HOLDER, f"/v1/collections/{collection}/info")
            return info is not None and info["index_backlog"] == 0

        with self.importing(collection, partition, count) as has_ended:
            began = time.monotonic()
            self._cluster.wait_until("the import is indexed", lambda: has_ended() and is_indexed(), 60 + BUILD_TIMEOUT_S_PER_VECTOR * count)
            return time.monotonic() - began

    def repeat(self, requests: Sequence[_Request], seconds: float, has_ended: Callable[[], bool] = lambda: False) -> list[_Responses]:
        """Repeats each request on its own connection. The quiet ones pause in between."""
        stop, deadline = Event(), time.monotonic() + seconds
        with ThreadPoolExecutor(len(requests)) as pool:
            try:
                running = [pool.submit(self._repeat_one, request, stop) for request in requests]
                while time.monotonic() < deadline and not has_ended():
                    time.sleep(_PAUSE_S)
            finally:
                stop.set()
        return [each.result() for each in running]

    def _repeat_one(self, request: _Request, stop: Event) -> _Responses:
        responses, pause_s = _Responses(), _PAUSE_S if request in self.quiet else 0
        path = f"/v1/collections/{request.collection}/{request.route}"
        with closing(http.client.HTTPConnection(self._cluster.address_of(request.node), timeout=30)) as connection:
            # Random pauses keep the connections from sending all at once.
            while not stop.wait(random.uniform(0, 2 * pause_s)) or not responses.times_ms:
                began = time.monotonic()
                connection.request("POST", path, request.body, {"Content-Type": "application/json"})
                response = connection.getresponse()
                response.read()
                responses.times_ms.append(1_000 * (time.monotonic() - began))
                responses.statuses[response.status] += 1
        return responses

    def searches_per_s(self) -> float:
        began = time.monotonic()
        done = sum(responses.statuses[200] for responses in self.repeat(self.noisy, _SEARCH_S / 2))
        return done / (time.monotonic() - began)

    def beside_noise(self, vectors: int) -> dict[str, list[tuple[_Responses, _Responses]]]:
        """Returns the responses to each quiet request alone and beside each kind of noise."""
        self._cluster.wait_until_idle()
        normal = self.repeat(self.quiet, _SEARCH_S)
        searching = self.repeat([*self.quiet, *self.noisy], _SEARCH_S)
        with self.importing(_SAME, "noisy", _IMPORT_FACTOR * vectors) as has_ended:
            importing = self.repeat(self.quiet, _MAX_IMPORT_S, has_ended)
        # Its indexer would disturb the other build.
        self._cluster.stop(signal.SIGKILL)
        return {f"{CONNECTIONS} searching connections": list(zip(normal, searching)), "an import": list(zip(normal, importing))}


def _describe(normal: _Responses, beside: _Responses) -> str:
    failed = sum(count for status, count in beside.statuses.items() if status not in (200, 429))
    text = f"{normal.median_ms:,.1f} to {beside.median_ms:,.1f} ms: {beside.median_ms / normal.median_ms:.1f} x"
    return f"{text}, {beside.statuses[429]} of {len(beside.times_ms)} got 429" + (f", {failed} failed" if failed else "")


def _alone(what: str, rates: Sequence[float]) -> Finding:
    required, measured = f"at least {_MIN_RELATIVE_SPEED} x", f"{rates[0]:,.0f} a second"
    if len(rates) == 1:
        return Finding(what, measured, "needs --compare", required)
    speed = rates[0] / rates[1]
    return Finding(what, f"{measured}: {speed:.2f} x", f"{rates[1]:,.0f} a second", required, speed >= _MIN_RELATIVE_SPEED)


def measure(builds: Sequence[Build], work_dir: Path, vectors: int, dimensions: int, rounds: int) -> Iterator[Finding]:
    """The noisy tenant searches `vectors` points. Only the first build has to meet the requirements."""
    with ExitStack() as stack:
        testbeds = []
        for build in builds:
            directory = work_dir / f"neighbours-{build.name}"
            cluster = stack.enter_context(running_one_node(build.bin_dir, directory))
            testbeds.append(_Testbed(cluster, build, dimensions, directory / "import.npy"))
        turns = [testbed for number in range(rounds) for testbed in (testbeds[::-1] if number % 2 else testbeds)]
        progress(f"loading and searching alone in {rounds} rounds")
        count = max(vectors // rounds, 1)
        loads = [(testbed, count / testbed.load(_SAME, "noisy", count)) for testbed in turns]
        searches = [(testbed, testbed.searches_per_s()) for testbed in turns]
        for what, rates in (("alone: vectors loaded and indexed", loads), (f"alone: searches over {CONNECTIONS} connections", searches)):
            yield _alone(what, [statistics.harmonic_mean([rate for owner, rate in rates if owner is testbed]) for testbed in testbeds])
        progress("measuring the quiet tenant")
        ours, *others = [testbed.beside_noise(vectors) for testbed in testbeds]
    for noise, pairs in ours.items():
        for at, (request, (normal, beside)) in enumerate(zip(testbeds[0].quiet, pairs)):
            holds = set(beside.statuses) == {200} and beside.median_ms <= _MAX_SLOWDOWN * normal.median_ms
            compared = _describe(*others[0][noise][at]) if others else "-"
            what = f"beside {noise}: median {request.describe()}"
            yield Finding(what, _describe(normal, beside), compared, f"at most {_MAX_SLOWDOWN} x, no 429", holds)
