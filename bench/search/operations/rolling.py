"""Counts the copies that a cluster rebuilds while its nodes restart in turn, each for longer than `down_grace_ms`.

Both times are scaled down, and a preloaded library makes the starts slow. So the result does not depend on the machine's speed.
"""

from __future__ import annotations

import dataclasses
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from ..cluster import NODES, SPARE_NODE, Cluster, running_control
from ..report import Failure, Finding
from .options import Build, Options
from .points import COLLECTION, Data, Points
from .searcher import searching

VECTORS = 2_000
START_S = 8
GRACE_S = 2
_SHARDS = 6


def measure(options: Options, data: Data) -> Iterator[Finding]:
    library = options.work_dir / "slow_start.so"
    source = Path(__file__).with_name("slow_start.c")
    subprocess.run(["cc", "-shared", "-fPIC", f"-DSECONDS={START_S}", "-o", str(library), str(source), "-ldl"], check=True)
    results = [_roll(options, build, data, library) for build in options.builds]
    cells = [f"{rebuilt} of {held} (failed searches: {failed})" for rebuilt, held, failed in results] + ["-"]
    yield Finding("copies rebuilt by a rolling restart of slow nodes", cells[0], cells[1], "none", results[0][0] == 0)


def _roll(options: Options, build: Build, data: Data, library: Path) -> tuple[int, int, int]:
    """Returns the numbers of rebuilt copies, of the copies that the nodes had when they stopped, and of failed searches."""
    with running_control(build.bin_dir, options.work_dir / f"rolling-{build.name}") as cluster:
        points = Points(cluster, data)
        points.add_nodes(NODES)
        points.create(_SHARDS, copies=len(NODES))
        points.write()
        # Without a free node, no copy could be rebuilt.
        points.add_nodes([SPARE_NODE])
        cluster.client.put_policy(dataclasses.replace(cluster.client.policy(), down_grace_ms=1_000 * GRACE_S))
        rebuilt = held = 0
        with searching(points) as searches:
            for node in NODES:
                before = _copies(cluster)
                _restart(cluster, node, library)
                held += sum(holder == node for _, holder in before)
                rebuilt += len(_copies(cluster) - before)
        return rebuilt, held, searches.failed


def _copies(cluster: Cluster) -> set[tuple[int, str]]:
    return {(shard.id, node) for shard in cluster.client.shards(collection=COLLECTION) for node in shard.in_sync}


def _restart(cluster: Cluster, node: str, library: Path) -> None:
    def is_settled() -> bool:
        return len(_copies(cluster)) == _SHARDS * len(NODES) and not list(cluster.client.migrations(active=True))

    cluster.stop(signal.SIGTERM, [node])
    started = time.monotonic()
    cluster.start_node(node, env={"LD_PRELOAD": str(library)})
    cluster.wait_until_healthy()
    if time.monotonic() - started < START_S:
        raise Failure(f"the preloaded library did not delay the start of {node}")
    cluster.wait_until("all copies are in sync", is_settled)
