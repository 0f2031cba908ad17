"""Compares the rate and the CPU time of writes with those of another build: single and in batches, through HTTP and through Python.

Both clusters run at once and take short turns, so both meet the same noise. Each ratio is the median of the rounds' ratios.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median, quantiles

from .cluster import NODES, Cluster, environment, running
from .dataset import DIMENSIONS
from .operations.options import Build
from .options import number
from .processes import POLL_S, run_benchmark
from .put_client import CASES, TURN_S
from .report import Failure, Finding, Report, progress

_MIN_RATIO = 0.95
#: Two clusters of one build differ too, so a run uses several.
_ROUNDS_PER_CLUSTER = 8
#: After a turn, the next one waits until the nodes use less than this share of a core, but for at most `_SETTLE_S`.
_QUIET_CPU_SHARE = 0.2
_SETTLE_S = 1.0


@dataclass(frozen=True)
class _Turn:
    """The rate of one turn, and its CPU time for each point."""

    points_per_s: float
    nodes_cpu_us: float
    client_cpu_us: float


def _take_turn(cluster: Cluster, client: subprocess.Popen[str], case: str) -> _Turn:
    assert client.stdin is not None and client.stdout is not None
    cpu_before_s = cluster.cpu_s()
    print(case, file=client.stdin, flush=True)
    line = client.stdout.readline()
    if not line:
        raise Failure(f"the client has failed in the case '{case}'")
    points, duration_s, client_cpu_s = json.loads(line)
    _settle(cluster)
    return _Turn(points / duration_s, 1e6 * (cluster.cpu_s() - cpu_before_s) / points, 1e6 * client_cpu_s / points)


def _settle(cluster: Cluster) -> None:
    """Waits for the nodes' flushes, which would slow down the other build's turn."""
    deadline = time.monotonic() + _SETTLE_S
    while time.monotonic() < deadline:
        before_s = cluster.cpu_s()
        time.sleep(POLL_S)
        if cluster.cpu_s() - before_s < _QUIET_CPU_SHARE * POLL_S:
            return


@contextmanager
def _started(options: argparse.Namespace, build: Build, first_round: int) -> Iterator[Callable[[str], _Turn]]:
    """Starts a cluster and its client. Yields a function that takes a turn of a case."""
    env = environment()
    if build.name == "compared":
        env["PYTHONPATH"] = os.pathsep.join([str(build.bin_dir / "client.zip"), env["PYTHONPATH"]])
    directory = options.work_dir / f"{build.name}-{first_round}"
    with running(build.bin_dir, directory, options.shards, len(NODES), ["--index", "flat"]) as cluster:
        command = [sys.executable, "-m", "search.put_client", cluster.address, *map(cluster.address_of, NODES)]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=env) as client:
            try:
                for case in CASES:
                    # This warms up the connections and the nodes.
                    _take_turn(cluster, client, case)
                yield partial(_take_turn, cluster, client)
            finally:
                client.kill()


def _measure(options: argparse.Namespace, builds: list[Build]) -> dict[str, list[list[_Turn]]]:
    """Returns the turns by case, and then by build."""
    turns: dict[str, list[list[_Turn]]] = {case: [[] for _ in builds] for case in CASES}
    for first in range(0, options.rounds, _ROUNDS_PER_CLUSTER):
        with ExitStack() as stack:
            takers = list(enumerate(stack.enter_context(_started(options, build, first)) for build in builds))
            for round_number in range(first, min(first + _ROUNDS_PER_CLUSTER, options.rounds)):
                progress(f"round {round_number + 1} of {options.rounds}")
                for case in CASES:
                    for index, take_turn in takers:
                        turns[case][index].append(take_turn(case))
                takers.reverse()
    return turns


def _finding(what: str, values: list[list[float]], min_ratio: float | None = None) -> Finding:
    """`values` has the rounds of each build."""
    required = None if min_ratio is None else f"at least {min_ratio} x"
    cells = [f"{median(rounds):,.1f}" for rounds in values]
    if len(values) == 1:
        return Finding(what, cells[0], "needs --compare", required)
    low, ratio, high = quantiles([own / other for own, other in zip(*values)], method="inclusive")
    holds = None if min_ratio is None else ratio >= min_ratio
    return Finding(what, f"{cells[0]}: {ratio:.3f} x ({low:.2f} to {high:.2f})", cells[1], required, holds)


def _findings(case: str, builds: list[list[_Turn]]) -> Iterator[Finding]:
    yield _finding(f"{case}: points/s", [[turn.points_per_s for turn in turns] for turns in builds], _MIN_RATIO)
    yield _finding(f"{case}: nodes' CPU µs a point", [[turn.nodes_cpu_us for turn in turns] for turns in builds])
    if CASES[case].is_python:
        yield _finding(f"{case}: client's CPU µs a point", [[turn.client_cpu_us for turn in turns] for turns in builds])


def _parse() -> argparse.Namespace:
    """Exits with 2 if an option is invalid."""
    parser = argparse.ArgumentParser(prog="scripts/bench.sh puts", usage="%(prog)s [OPTION]... (see scripts/bench.sh --help)")
    for flag in ("--bin-dir", "--work-dir", "--cache-dir"):
        parser.add_argument(flag, type=lambda text: Path(text).resolve(), required=True)
    parser.add_argument("--shards", type=partial(number, least=1), default=6)
    parser.add_argument("--rounds", type=partial(number, least=2), default=24)
    # The directory also has that build's Python client, as client.zip.
    parser.add_argument("--compare", type=Path)
    return parser.parse_args()


def _run(options: argparse.Namespace) -> bool:
    builds = [Build("measured", options.bin_dir), *([Build("compared", options.compare)] if options.compare else [])]
    versions = [build.version() for build in builds] + ["Compared build"]
    report = Report(f"Writes of {versions[0]}", versions[1])
    report.note(f"Three data nodes, {options.shards} shards with three copies, {DIMENSIONS} dimensions, and the index `flat`")
    report.note(f"Medians of {options.rounds} turns of {TURN_S} s. A ratio is the median of the rounds' ratios, with their quartiles")
    for case, turns in _measure(options, builds).items():
        for finding in _findings(case, turns):
            report.add(f"{CASES[case].size} a request", finding)
    return report.finish()


if __name__ == "__main__":
    run_benchmark(lambda: _run(_parse()))
