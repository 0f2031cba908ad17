"""Takes three data nodes through all measurements of searches: first without an index, then with one, and then through changes."""

from __future__ import annotations

import dataclasses
import signal
import time
from collections.abc import Iterator

from . import costs, memory
from .cluster import running
from .dataset import Dataset
from .model import Model
from .options import Options, copies
from .recovery import Recovery
from .report import Finding, progress
from .testbed import Testbed, flags

_MAX_RESTART_SHARE = 0.2


def measure(options: Options, data: Dataset, model: Model) -> Iterator[Finding]:
    size = len(data.vectors)
    with running(options.bin_dir, options.work_dir / f"searching-{size}", options.shards, copies(size), flags("flat")) as cluster:
        testbed = Testbed(cluster, model)
        progress(f"loading {size:,} vectors")
        testbed.write(model.live())
        if options.wants("memory"):
            yield memory.of_loaded_nodes("`--index flat`", cluster, model)
        yield from _with_index(options, data, testbed)


def _with_index(options: Options, data: Dataset, testbed: Testbed) -> Iterator[Finding]:
    # A restart that has a journal to replay would make the build look longer.
    testbed.cluster.wait_until_idle()
    build_s = _restart(testbed, data)
    yield Finding("restart without a saved index, until indexed searches", f"{build_s:,.1f} s (CPU time {testbed.cluster.cpu_s():,.1f} s)")
    testbed.cluster.spread_primaries()
    if options.wants("indexed", "filters"):
        testbed.cluster.wait_until_idle()
    if options.wants("indexed"):
        yield from costs.indexed(testbed, data)
    if options.wants("filters"):
        yield from costs.filters(testbed, data)
    if options.wants("memory"):
        yield memory.of_loaded_nodes("`--index hnsw`", testbed.cluster, testbed.model)
    # This measures the recall before the restart, so a saved index that is worse than the built one can't lower the bar.
    recovery = Recovery(testbed, data.queries) if options.wants("kill", "move", "churn") else None
    if options.wants("restart"):
        restart_s, limit_s = _restart(testbed, data), _MAX_RESTART_SHARE * build_s
        what = "restart with a saved index, until indexed searches"
        yield Finding(what, f"{restart_s:,.1f} s", f"build: {build_s:,.1f} s", f"at most {limit_s:,.1f} s (a fifth)", restart_s <= limit_s)
        testbed.cluster.spread_primaries()
    if recovery:
        for row, event in (("kill", recovery.kill), ("move", recovery.move), ("churn", recovery.churn)):
            if options.wants(row):
                # The nodes save their indexes meanwhile, so that SIGKILL leaves an outdated one.
                testbed.cluster.wait_until_idle()
                yield from event()
    if options.wants("churn") and options.wants("memory"):
        after = memory.of_loaded_nodes("after half of the points were overwritten or deleted", testbed.cluster, testbed.model)
        yield dataclasses.replace(after, required=None)


def _restart(testbed: Testbed, data: Dataset) -> float:
    """Restarts all data nodes gracefully. Returns the seconds from their start until all is indexed and a search has succeeded."""
    started = testbed.restart(signal.SIGTERM)
    testbed.wait_until_indexed()
    testbed.search(data.queries[0])
    return time.monotonic() - started
