"""Loads one shard, moves it to another node, and splits it. Each build's costs are shares of its own cost of loading."""

from __future__ import annotations

import dataclasses
import statistics
from collections.abc import Iterator

from ..cluster import NODES, running_control
from ..model import K
from ..report import MIB, Finding, guarded, progress
from . import loaded
from .growth import Growth
from .options import Build, Options
from .points import EFS, Data, Points
from .searcher import Cost, cost_of

_MAX_CPU_SHARES = {"move": 0.25, "split": 0.4}
_MAX_SLOWDOWN = 2
_MAX_RECALL_LOSS = 0.01


def measure(options: Options, data: Data, growth: Growth) -> Iterator[Finding]:
    columns: list[dict[str, Finding]] = [{}, {}]
    for build, column in zip(options.builds, columns):
        for finding in guarded(f"the {build.name} build", _of_build(options, build, data, growth)):
            progress(f"{build.name} build: {finding.what}: {finding.measured}")
            column[finding.what] = finding
    ours, theirs = columns
    for what, finding in ours.items():
        yield dataclasses.replace(finding, peer=theirs.pop(what).measured) if what in theirs else finding
    for finding in theirs.values():
        yield Finding(finding.what, "-", finding.measured)


def _of_build(options: Options, build: Build, data: Data, growth: Growth) -> Iterator[Finding]:
    with running_control(build.bin_dir, options.work_dir / f"reshape-{data.name}-{build.name}") as cluster:
        points, node = Points(cluster, data), NODES[0]
        points.add_nodes([node])
        points.create(shards=1)
        before_s = cluster.cpu_s()
        points.write()
        points.wait_until_indexed(node)
        points.settle()
        load_cpu_s = cluster.cpu_s() - before_s
        yield Finding("loading and indexing: CPU time", f"{load_cpu_s:.1f} s")
        if "move" in options.only:
            fresh, node = points.recalls(), NODES[1]
            points.add_nodes([node])
            cost = cost_of(lambda: cluster.move(points.shards()[0], node), points, node)
            growth.add("move", build, data.size, cost.duration_s, cost.peak_bytes)
            yield from _costs("move", cost, load_cpu_s)
            yield from _recalls("a move", points.recalls(), fresh)
        if "split" not in options.only:
            return
        cost = cost_of(points.split_all, points, node)
        growth.add("split", build, data.size, cost.duration_s, cost.peak_bytes)
        yield from _costs("split", cost, load_cpu_s)
        # The remaining row has a fresh index as its reference, and not the compared build.
        if build != options.builds[0]:
            return
        while len(points.shards()) < loaded.SHARDS:
            points.split_all()
            points.wait_until_indexed(node)
        recalls = points.recalls()
    # Smaller shards have a higher recall, so the reference has equally many.
    with loaded.copied(options, build, data, "fresh") as points:
        points.add_nodes([loaded.NODE])
        points.wait_until_indexed(loaded.NODE)
        yield from _recalls("three splits of every shard", recalls, points.recalls())


def _costs(operation: str, cost: Cost, load_cpu_s: float) -> Iterator[Finding]:
    share, limit = cost.cpu_s / load_cpu_s, _MAX_CPU_SHARES[operation]
    what = f"{operation}: CPU time, as a share of loading and indexing"
    yield Finding(what, f"{share:.2f} ({cost.cpu_s:.1f} s)", required=f"at most {limit}", holds=share <= limit)
    yield Finding(f"{operation}: time until indexed / peak memory", f"{cost.duration_s:.1f} s / {cost.peak_bytes / MIB:,.0f} MiB")
    latencies_ms, failed = cost.during.latencies_ms, cost.during.failed
    median_ms = statistics.median(latencies_ms)
    slowdown = median_ms / cost.median_before_ms
    yield Finding(
        f"{operation}: median search, against before",
        f"{slowdown:.1f} x ({median_ms:.1f} ms; slowest {max(latencies_ms):,.0f} ms)",
        required=f"at most {_MAX_SLOWDOWN} x" if operation == "move" else None,
        holds=slowdown <= _MAX_SLOWDOWN,
    )
    yield Finding(f"{operation}: failed searches", f"{failed:,} of {len(latencies_ms):,}", required="0", holds=failed == 0)


def _recalls(event: str, recalls: list[float], fresh: list[float]) -> Iterator[Finding]:
    for ef, recall, reference in zip(EFS, recalls, fresh):
        yield Finding(
            f"recall@{K} after {event}" + (f", with `ef` {ef}" if ef else ""),
            f"{recall:.3f} (fresh index: {reference:.3f})",
            required=None if ef else f"at most {_MAX_RECALL_LOSS} less",
            holds=recall >= reference - _MAX_RECALL_LOSS,
        )
