"""Runs the chosen measurements, prints the table, and exits with 1 if a requirement is missed."""

from __future__ import annotations

import sys
import traceback
from collections.abc import Iterator

from . import builds, dataset, memory, peers, searching, transfers
from .model import Model
from .options import SEARCH_ROWS, TRANSFER_ROWS, Options, copies, parse
from .report import Failure, Finding, Report, progress


def _record(report: Report, size: int, name: str, findings: Iterator[Finding]) -> None:
    """An error becomes a missed requirement, so that the measurements on other clusters still run."""
    try:
        for finding in findings:
            report.add(f"{size:,}", finding)
    except Exception as error:
        traceback.print_exc()
        report.add(f"{size:,}", Finding(f"remaining rows of {name}", f"error: {error}", required="no error", holds=False))


def _run(options: Options) -> bool:
    datasets = [dataset.prepare(options.kind(size), size, options.cache_dir) for size in dict.fromkeys(options.vectors)]
    if options.only == ["data"]:
        progress(f"the vectors are in {options.cache_dir}")
        return True
    report = Report()
    report.notes.append(f"Nodes: 3, with {options.shards} shards of {dataset.DIMENSIONS} dimensions; cosine distance, k = 10")
    report.notes.append(f"Peers: {peers.DESCRIPTION}")
    for data in datasets:
        size = len(data.vectors)
        replication = "1 copy" if copies(size) == 1 else f"{copies(size)} copies"
        report.notes.append(f"{size:,} vectors, {replication}: {dataset.SOURCES[data.kind]}")
        if options.wants(*TRANSFER_ROWS):
            _record(report, size, "loading and copying", transfers.measure(options, data, Model(data.vectors, options.shards)))
        if options.wants("builds") and options.compare:
            _record(report, size, "the comparison of builds", builds.measure(options, options.compare, data))
        if options.wants(*SEARCH_ROWS):
            _record(report, size, "searching", searching.measure(options, data, Model(data.vectors, options.shards)))
    if options.wants("empty"):
        _record(report, 0, "empty shards", memory.of_empty_shards(options, datasets[0].queries[0]))
    return report.finish()


if __name__ == "__main__":
    try:
        sys.exit(0 if _run(parse()) else 1)
    except Failure as failure:
        sys.exit(f"error: {failure}")
