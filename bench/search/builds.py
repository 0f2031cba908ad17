"""Compares the speed of indexing and searching with that of another build. Both clusters run at once, and take turns."""

from __future__ import annotations

import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from .cluster import running
from .costs import Contender, take_turns
from .dataset import Dataset
from .model import Model
from .options import Options, copies
from .report import Finding, against_build, progress
from .testbed import Testbed, flags

_QUERIES = 500


def measure(options: Options, other: Path, data: Dataset) -> Iterator[Finding]:
    size = len(data.vectors)
    for index in ("flat", "hnsw"):
        start = partial(running, num_shards=options.shards, copies=copies(size), flags=flags(index))
        with (
            start(options.bin_dir, options.work_dir / f"builds-{size}-{index}-this") as this,
            start(other, options.work_dir / f"builds-{size}-{index}-compared") as compared,
        ):
            testbeds = [Testbed(cluster, Model(data.vectors, options.shards)) for cluster in (this, compared)]
            own_s, other_s = (_load(testbed, index) for testbed in testbeds)
            what = f"loading with metadata until searchable, `--index {index}`"
            yield against_build(what, f"{own_s:,.1f} s", (f"{other_s:,.1f} s", other_s / own_s))
            for clock in ("CPU time of all nodes", "latency"):
                ours, theirs = (Contender(one.search, time.monotonic if clock == "latency" else one.cluster.cpu_s) for one in testbeds)
                take_turns(data.queries[:_QUERIES], ours, theirs)
                peer = (f"{theirs.cpu_ms:,.2f} ms", theirs.cpu_ms / ours.cpu_ms)
                yield against_build(f"search with `--index {index}`: {clock}", f"{ours.cpu_ms:,.2f} ms", peer)


def _load(testbed: Testbed, index: str) -> float:
    """Returns the seconds until all vectors are written and indexed."""
    progress(f"loading with --index {index}")
    started = time.monotonic()
    testbed.write(testbed.model.live())
    if index == "hnsw":
        testbed.wait_until_indexed()
    elapsed_s = time.monotonic() - started
    testbed.cluster.wait_until_idle()
    return elapsed_s
