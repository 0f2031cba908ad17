"""Measures backups and restores of the same vectors in few shards and in many, beside those of another build.

Each build's command works on its own nodes. Their clusters run at once and take turns, so both meet the same noise.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import astuple, dataclass
from functools import partial
from pathlib import Path
from statistics import median

from . import dataset, usage
from .cluster import NODES, Cluster, environment, running_one_node
from .dataset import DIMENSIONS, SOURCES, Dataset
from .model import K
from .operations.options import Build
from .options import number, numbers
from .processes import STEP_TIMEOUT_S, run_benchmark
from .report import MIB, Failure, Finding, Report, guarded, progress

_COLLECTION = "points"
_MAX_CPU_GROWTH = 1.3
#: The most shards that a collection can be created with.
_MAX_SHARDS = 1_000
_PROBES = 10
_POLL_S = 0.005
#: The time for the nodes to flush what was loaded. With hundreds of shards, they never count as idle by `wait_until_idle`.
_SETTLE_S = 8.0
_IDLE_SAMPLE_S = 2.0


@dataclass(frozen=True)
class _Cost:
    """What one command took."""

    duration_s: float
    command_cpu_s: float
    nodes_cpu_s: float
    command_peak_bytes: float
    #: How far the data node's resident set rose above its size at the start.
    node_growth_bytes: float

    @property
    def cpu_s(self) -> float:
        return self.command_cpu_s + self.nodes_cpu_s

    def describe_cpu(self, size: int) -> str:
        total, command, nodes = (1e6 * cpu_s / size for cpu_s in (self.cpu_s, self.command_cpu_s, self.nodes_cpu_s))
        return f"{total:,.1f} µs (command {command:,.1f}, nodes {nodes:,.1f})"


class _Subject:
    """One build with its loaded cluster."""

    def __init__(self, build: Build, cluster: Cluster, directory: Path, data: Dataset, shards: int) -> None:
        self._build, self._cluster, self._directory, self._data = build, cluster, directory, data
        self._backups: list[_Cost] = []
        progress(f"loading {len(data.vectors):,} vectors into {shards} shards")
        started = time.monotonic()
        # Without an index and without splits, the nodes have no other work during a measurement.
        config = {"dimensions": DIMENSIONS, "metric": "cosine", "index": "flat"}
        cluster.client.create_collection(_COLLECTION, config, num_shards=shards, split_bytes=1 << 40, split_hot=False)
        vectors = cluster.client.vectors_in(_COLLECTION)
        vectors.put_array([str(point) for point in range(len(data.vectors))], data.vectors)
        self.load_s = time.monotonic() - started
        self._hits = self._search(cluster)
        #: The share of a core that the nodes use without requests.
        self.idle_share = 0.0

    def measure_idle(self) -> None:
        before_s = _nodes_cpu_s(self._cluster)
        time.sleep(_IDLE_SAMPLE_S)
        self.idle_share = (_nodes_cpu_s(self._cluster) - before_s) / _IDLE_SAMPLE_S

    def back_up(self) -> None:
        shutil.rmtree(self._directory / "backup", ignore_errors=True)
        self._backups.append(self._run("backup", self._cluster))

    def median_backup(self) -> _Cost:
        return _Cost(*(median(values) for values in zip(*map(astuple, self._backups))))

    def backup_bytes(self) -> int:
        return sum(usage.disk_bytes(self._directory / "backup").values())

    def restore(self) -> _Cost:
        """Restores the last backup into a new cluster, checks the result, and deletes both."""
        with running_one_node(self._build.bin_dir, self._directory / "restored") as target:
            cost = self._run("restore", target)
            count = target.client.vectors_in(_COLLECTION).count()
            if count != len(self._data.vectors):
                raise Failure(f"the restored collection has {count:,} of {len(self._data.vectors):,} points")
            if self._search(target) != self._hits:
                raise Failure("an exact search of the restored collection has other hits than the original")
        shutil.rmtree(self._directory / "backup")
        return cost

    def _search(self, cluster: Cluster) -> list[tuple[str, float]]:
        vectors = cluster.client.vectors_in(_COLLECTION)
        return [(hit.id, hit.score) for query in self._data.queries[:_PROBES] for hit in vectors.search(query, K, exact=True)]

    def _run(self, verb: str, cluster: Cluster) -> _Cost:
        command = [str(self._build.bin_dir / "vector-node"), verb, str(self._directory / "backup"), "--url", cluster.address]
        node, log = cluster.pid(NODES[0]), self._directory / f"{verb}.log"
        usage.reset_peak(node)
        resident_bytes, cpu_before_s, started = usage.resident_bytes(node), _nodes_cpu_s(cluster), time.monotonic()
        with log.open("wb") as output, subprocess.Popen(command, stdout=output, stderr=output, env=environment()) as process:
            try:
                cpu_s, peak_bytes = _watch(process.pid)
            finally:
                process.kill()
        duration_s = time.monotonic() - started
        if process.returncode != 0:
            raise Failure(f"`vector-node {verb}` exited with {process.returncode}: {log.read_text().strip()[-300:]}")
        progress(f"{verb} of the {self._build.name} build: {duration_s:.2f} s")
        growth_bytes = max(0, usage.peak_resident_bytes(node) - resident_bytes)
        return _Cost(duration_s, cpu_s, _nodes_cpu_s(cluster) - cpu_before_s, peak_bytes, growth_bytes)


def _nodes_cpu_s(cluster: Cluster) -> float:
    return cluster.cpu_s() + usage.cpu_s(cluster.pid("control"))


def _watch(pid: int) -> tuple[float, int]:
    """Waits until a child exits, without reaping it. Returns its CPU time and its peak memory."""
    deadline, peak_bytes = time.monotonic() + STEP_TIMEOUT_S, 0
    while os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT | os.WNOHANG) is None:
        if time.monotonic() > deadline:
            raise Failure(f"the command still runs after {STEP_TIMEOUT_S:.0f} s")
        # `ru_maxrss` would include this process's memory at the fork. An exiting process reports no memory.
        with suppress(KeyError):
            peak_bytes = usage.peak_resident_bytes(pid)
        time.sleep(_POLL_S)
    return usage.cpu_s(pid), peak_bytes


def _row(what: str, cells: list[str], required: str | None = None, holds: bool | None = None) -> Finding:
    """`cells` has a result for each build."""
    return Finding(what, cells[0], cells[1] if len(cells) > 1 else "-", required, holds)


def _resources(what: str, costs: list[_Cost], size: int) -> Iterator[Finding]:
    yield _row(f"{what}: CPU time a point", [cost.describe_cpu(size) for cost in costs])
    yield _row(f"{what}: peak memory of the command", [f"{cost.command_peak_bytes / MIB:,.0f} MiB" for cost in costs])


def _back_up(options: argparse.Namespace, builds: list[Build], data: Dataset, shards: int) -> list[_Subject]:
    """Loads a cluster of each build, measures its backups, and stops it."""
    with ExitStack() as stack:
        directories = [options.work_dir / f"{build.name}-{len(data.vectors)}-{shards}" for build in builds]
        clusters = [stack.enter_context(running_one_node(build.bin_dir, path)) for build, path in zip(builds, directories)]
        subjects = [_Subject(build, cluster, path, data, shards) for build, cluster, path in zip(builds, clusters, directories)]
        time.sleep(_SETTLE_S)
        for turn in range(options.rounds):
            for subject in subjects[::-1] if turn % 2 else subjects:
                subject.back_up()
        for subject in subjects:
            subject.measure_idle()
    return subjects


def _measure(options: argparse.Namespace, builds: list[Build], data: Dataset) -> Iterator[Finding]:
    size, backups = len(data.vectors), {}
    for shards in options.shards:
        subjects = _back_up(options, builds, data, shards)
        costs = backups[shards] = [subject.median_backup() for subject in subjects]
        yield _row(f"idle nodes with {shards} shards", [f"{subject.idle_share:.1%} of a core" for subject in subjects])
        what = f"backup of {shards} shards"
        holds = costs[0].duration_s <= costs[1].duration_s if options.compare else None
        yield _row(f"{what}: time", [f"{cost.duration_s:,.2f} s" for cost in costs], "at most the compared build's", holds)
        yield from _resources(what, costs, size)
        yield _row(f"{what}: added memory of the data node", [f"{cost.node_growth_bytes / MIB:,.0f} MiB" for cost in costs])
        yield _row(f"{what}: size", [f"{subject.backup_bytes() / MIB:,.0f} MiB" for subject in subjects])

        costs, what = [subject.restore() for subject in subjects], f"restore of {shards} shards"
        cells = [f"{cost.duration_s:,.2f} s (loading {subject.load_s:,.2f} s)" for cost, subject in zip(costs, subjects)]
        yield _row(f"{what}: time", cells, "at most that of loading", costs[0].duration_s <= subjects[0].load_s)
        yield from _resources(what, costs, size)
    few, many = min(backups), max(backups)
    if few < many:
        ratios = [more.cpu_s / fewer.cpu_s for fewer, more in zip(backups[few], backups[many])]
        what = f"backup: CPU time a point at {many} shards, against {few}"
        yield _row(what, [f"{ratio:.2f} x" for ratio in ratios], f"at most {_MAX_CPU_GROWTH} x", ratios[0] <= _MAX_CPU_GROWTH)


def _parse() -> argparse.Namespace:
    """Exits with 2 if an option is invalid."""
    parser = argparse.ArgumentParser(prog="scripts/bench.sh backups", usage="%(prog)s [OPTION]... (see scripts/bench.sh --help)")
    for flag in ("--bin-dir", "--work-dir", "--cache-dir"):
        parser.add_argument(flag, type=lambda text: Path(text).resolve(), required=True)
    parser.add_argument("--vectors", type=partial(numbers, least=1_000), default=[200_000])
    parser.add_argument("--shards", type=partial(numbers, least=1), default=[4, 512])
    parser.add_argument("--rounds", type=partial(number, least=1), default=3)
    parser.add_argument("--compare", type=Path)
    options = parser.parse_args()
    if max(options.shards) > _MAX_SHARDS:
        parser.error(f"--shards must be at most {_MAX_SHARDS}")
    for name in ("ruvector-cluster", "vector-node"):
        if not (options.bin_dir / name).is_file():
            parser.error(f"--bin-dir {options.bin_dir} has no {name}")
    return options


def _run(options: argparse.Namespace) -> bool:
    builds = [Build("measured", options.bin_dir), *([Build("compared", options.compare)] if options.compare else [])]
    versions = [build.version() for build in builds] + ["Compared build"]
    report = Report(f"Backups of {versions[0]}", versions[1])
    report.note(f"Vectors of {DIMENSIONS} dimensions: {SOURCES['synthetic']}")
    report.note("One control node and one data node, with the index `flat`. The CPU time of both includes their idle work")
    report.note(f"Backups: the median of {options.rounds}, with default options, into a directory on the nodes' disk")
    report.note("Restores: one, into a new cluster. Like loading from numpy, it includes the creation of the collection")
    for size in options.vectors:
        data = dataset.prepare("synthetic", size, options.cache_dir / "data")
        for finding in guarded("backups", _measure(options, builds, data)):
            report.add(f"{size:,}", finding)
    return report.finish()


if __name__ == "__main__":
    run_benchmark(lambda: _run(_parse()))
