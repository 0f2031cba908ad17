"""Runs the chosen measurements, prints the table, and exits with 1 if a requirement is missed."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator

from . import builds, comparison, dataset, memory, quantized, scan, searching, transfers
from .dataset import DIMENSIONS, Dataset
from .model import K, Model
from .options import COMPARISON_ROWS, SEARCH_ROWS, TRANSFER_ROWS, Options, copies, parse
from .processes import run_benchmark
from .report import Finding, Report, guarded, progress

#: The size of the data set, a name for errors, and the findings, which are measured as they are consumed.
_Part = tuple[int, str, Iterator[Finding]]


def _prepare(options: Options, report: Report, kind: str, size: int, dimensions: int = DIMENSIONS) -> Dataset:
    report.note(f"{size:,} {kind} vectors of {dimensions:,} dimensions: {dataset.SOURCES[kind]}")
    return dataset.prepare(kind, size, options.data_dir, dimensions)


def _one_node(options: Options, report: Report) -> Iterator[_Part]:
    for size in options.vectors:
        if options.wants(*COMPARISON_ROWS):
            yield size, "one node", comparison.measure(options, report, _prepare(options, report, options.kind(size), size))
        if options.wants("exact-flat"):
            yield size, "exact search", scan.of_flat_collection(options, report, _prepare(options, report, options.kind(size), size))
        for dimensions in options.disk_dimensions if options.wants("i8-disk") else ():
            data = _prepare(options, report, options.kind(size) if dimensions == DIMENSIONS else "synthetic", size, dimensions)
            yield size, f"disk with `i8`, {dimensions:,} dimensions", quantized.disk(options, report, data)
    if options.wants("i8-memory", "i8-recall"):
        data = _prepare(options, report, "synthetic", options.memory_vectors)
        yield options.memory_vectors, "memory with `i8`", quantized.memory(options, report, data)


def _three_nodes(options: Options, report: Report) -> Iterator[_Part]:
    for size in options.vectors if options.wants(*SEARCH_ROWS, *TRANSFER_ROWS, "builds") else ():
        data = _prepare(options, report, options.kind(size), size)
        replication = "1 copy" if copies(size) == 1 else f"{copies(size)} copies"
        report.note(f"3 nodes: {size:,} vectors in the collection `default`, with {options.shards} shards and {replication}")
        if options.wants(*TRANSFER_ROWS):
            yield size, "loading and copying", transfers.measure(options, data, Model(data.vectors, options.shards))
        if options.wants("builds") and options.compare:
            yield size, "the comparison of builds", builds.measure(options, options.compare, data)
        if options.wants(*SEARCH_ROWS):
            yield size, "searching", searching.measure(options, data, Model(data.vectors, options.shards))
    if options.wants("empty"):
        yield 0, "empty shards", memory.of_empty_shards(options)


def _run(options: Options) -> bool:
    if options.only == ["data"]:
        for size in options.vectors:
            dataset.prepare(options.kind(size), size, options.data_dir)
        progress(f"the vectors are in {options.data_dir}")
        return True
    if options.wants("cpu", "indexing") and "pgvector" in options.peers:
        # A missing tool must stop the run before any measurement.
        from . import pgvector

        pgvector.install(options.cache_dir, options.work_dir)
    report = Report()
    report.note(f"Searches: the {K} nearest by cosine distance, one at a time, for queries that are not among the vectors")
    for prefix, parts in (("", _one_node(options, report)), ("3 nodes: ", _three_nodes(options, report))):
        for size, name, findings in parts:
            for finding in guarded(name, findings):
                report.add(f"{size:,}", dataclasses.replace(finding, what=prefix + finding.what))
    return report.finish()


if __name__ == "__main__":
    run_benchmark(lambda: _run(parse()))
