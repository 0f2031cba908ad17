"""Loaded data directories, which are kept between runs. A measurement works on a copy, since a build may upgrade the files."""

from __future__ import annotations

import shutil
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ..cluster import NODES, running_control
from .options import Build, Options
from .points import Data, Points

NODE = NODES[0]
#: As many as three rounds of splits make of one shard.
SHARDS = 8


def prepare(options: Options, data: Data) -> Path:
    """Returns the directories of a control node and of one data node. The compared build loads them, so that both builds open them."""
    loader = options.builds[-1]
    kept = options.cache_dir / "loaded" / f"{loader.version()}-{data.name}"
    if kept.exists():
        return kept
    unfinished = kept.with_name(f"{kept.name}.part")
    shutil.rmtree(unfinished, ignore_errors=True)
    unfinished.mkdir(parents=True)
    with running_control(loader.bin_dir, options.work_dir / f"load-{data.name}") as cluster:
        points = Points(cluster, data)
        points.add_nodes([NODE])
        points.create(SHARDS)
        points.write()
        points.wait_until_indexed(NODE)
        points.settle()
        for node in (NODE, "control"):
            cluster.stop(signal.SIGTERM, [node])
            shutil.move(cluster.data_dir(node), unfinished / node)
    return unfinished.rename(kept)


@contextmanager
def copied(options: Options, build: Build, data: Data, purpose: str) -> Iterator[Points]:
    """Starts the control node of a loaded cluster. The caller starts `NODE`."""
    with running_control(build.bin_dir, options.work_dir / f"{purpose}-{data.name}-{build.name}", saved=prepare(options, data)) as cluster:
        yield Points(cluster, data)
