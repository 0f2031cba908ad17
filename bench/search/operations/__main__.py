"""Runs the chosen measurements, prints the table, and exits with 1 if a requirement is missed."""

from __future__ import annotations

from collections.abc import Iterator

from ..dataset import DIMENSIONS, SOURCES
from ..processes import run_benchmark
from ..report import Finding, Report, guarded, progress
from . import loaded, reshaping, restarts, rolling
from .growth import Growth
from .options import Options, parse
from .points import RECALL_QUERIES, SMALL_DIMENSIONS, Data
from .searcher import SEARCHES_PER_S


def _parts(options: Options, report: Report, growth: Growth) -> Iterator[tuple[int, str, Iterator[Finding]]]:
    for size in options.vectors if {"move", "split"} & set(options.only) else ():
        report.note(f"Moves and splits: one shard with one copy, under {SEARCHES_PER_S} searches a second, whose CPU time is left out")
        report.note(f"Recall: {RECALL_QUERIES} queries, against a fresh index with as many shards")
        yield size, "moves and splits", reshaping.measure(options, Data(options, size), growth)
    for part, sizes, dimensions in (("restart", options.vectors, DIMENSIONS), ("restart-small", options.small_vectors, SMALL_DIMENSIONS)):
        for size in sizes:
            if "data" in options.only:
                progress(f"loaded {loaded.prepare(options, Data(options, size, dimensions))}")
            if part in options.only:
                report.note("Restarts: from the start of the process to the first search result, with the files in the page cache")
                yield size, "restarts", restarts.measure(options, Data(options, size, dimensions), growth)
    if "rolling" in options.only:
        report.note(f"Rolling restart: each start takes {rolling.START_S} s, and `down_grace_ms` is {rolling.GRACE_S} s")
        yield rolling.VECTORS, "the rolling restart", rolling.measure(options, Data(options, rolling.VECTORS, SMALL_DIMENSIONS))


def _run(options: Options) -> bool:
    versions = [build.version() for build in options.builds] + ["Compared build"]
    report, growth = Report(f"Operations of {versions[0]}", versions[1]), Growth()
    report.note(f"Vectors: {SOURCES['synthetic']}. Indexed ones have {DIMENSIONS} dimensions, and unindexed ones {SMALL_DIMENSIONS}")
    for size, name, findings in _parts(options, report, growth):
        for finding in guarded(name, findings):
            report.add(f"{size:,}", finding)
    for row in growth.findings():
        report.add(*row)
    return options.only == ["data"] or report.finish()


if __name__ == "__main__":
    run_benchmark(lambda: _run(parse()))
