"""Compares the duration of a backup, and of a restore into an empty cluster, with that of loading the same vectors from numpy."""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator
from pathlib import Path

from . import usage
from .dataset import Dataset
from .one_node import OneNode
from .options import Options
from .report import MIB, Failure, Finding, Report, progress

_PROBES = 10


def measure(options: Options, report: Report, source: OneNode, data: Dataset, written_s: float) -> Iterator[Finding]:
    """`source` is idle, and took `written_s` to acknowledge the vectors. Like a restore, that overlaps with indexing."""
    size = len(data.vectors)
    directory = options.work_dir / f"backup-{size}"
    try:
        backup_s = _time(source, "backup", directory)
        yield _against_loading("backup", backup_s, f", {sum(usage.disk_bytes(directory).values()) / MIB:,.0f} MiB", written_s)
        with OneNode.running(options, report, f"restored-{size}") as target:
            restore_s = _time(target, "restore", directory)
            count = target.count()
            if count != size:
                raise Failure(f"the restored collection has {count:,} of {size:,} points")
            if any(target.search_exactly(query) != source.search_exactly(query) for query in data.queries[:_PROBES]):
                raise Failure("an exact search of the restored collection has other hits than the original")
        yield _against_loading("restore, before indexing", restore_s, "", written_s)
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def _time(node: OneNode, subcommand: str, directory: Path) -> float:
    progress(f"running vector-node {subcommand}")
    started = time.monotonic()
    node.run(subcommand, directory)
    return time.monotonic() - started


def _against_loading(what: str, duration_s: float, detail: str, written_s: float) -> Finding:
    measured = f"{duration_s / written_s:.2f} x: {duration_s:,.2f} s{detail}"
    return Finding(what, measured, f"loading from numpy: {written_s:,.2f} s", "at most 1 x loading", duration_s <= written_s)
