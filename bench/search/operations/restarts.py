"""Measures how long a node with several copies takes from its start until it serves searches with all its indexes."""

from __future__ import annotations

import signal
import time
from collections.abc import Iterator
from dataclasses import dataclass

from .. import usage
from ..model import K
from ..report import MIB, Failure, Finding, progress
from . import loaded
from .growth import Growth
from .options import Build, Options
from .points import Data, Points

_ROUNDS = 3
#: No further round begins once the starts have taken this long.
_BUDGET_S = 10.0


@dataclass(frozen=True, order=True)
class _Start:
    duration_s: float
    cpu_s: float
    peak_bytes: int

    def __str__(self) -> str:
        return f"{self.duration_s:.2f} s (CPU time {self.cpu_s:.2f} s, peak {self.peak_bytes / MIB:,.0f} MiB)"


def measure(options: Options, data: Data, growth: Growth) -> Iterator[Finding]:
    what = f"restart with {loaded.SHARDS} {'indexed' if data.is_indexed else 'unindexed'} copies"
    starts = [_median_start(options, build, data) for build in options.builds]
    for build, start in zip(options.builds, starts):
        growth.add(what, build, data.size, start.duration_s, start.peak_bytes)
    if options.compare:
        share = starts[0].duration_s / starts[1].duration_s
        yield Finding(what, f"{share:.2f} x: {starts[0]}", str(starts[1]), "at most a third", share <= 1 / 3)
    else:
        yield Finding(what, str(starts[0]), "needs --compare", "at most a third")


def _median_start(options: Options, build: Build, data: Data) -> _Start:
    starts: list[_Start] = []
    with loaded.copied(options, build, data, "restart") as points:
        while len(starts) < _ROUNDS and sum(start.duration_s for start in starts) < _BUDGET_S:
            points.cluster.stop(signal.SIGTERM)
            starts.append(_start(points))
            progress(f"started in {starts[-1]}")
        if (count := points.vectors.count()) != data.size:
            raise Failure(f"the restarted node has {count:,} of {data.size:,} vectors")
    return sorted(starts)[(len(starts) - 1) // 2]


def _start(points: Points) -> _Start:
    cluster, started = points.cluster, time.monotonic()
    cluster.start_node(loaded.NODE)
    # The client's own retries back off, which would add up to a second.
    cluster.wait_until("the node is ready", cluster.is_ready, interval_s=0.01)
    cluster.client.refresh()
    points.vectors.search(points.data.queries[0], K)
    points.wait_until_indexed(loaded.NODE)
    return _Start(time.monotonic() - started, cluster.cpu_s(), usage.peak_resident_bytes(cluster.pid(loaded.NODE)))
