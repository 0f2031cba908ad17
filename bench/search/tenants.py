"""Measures one tenant's search in a small collection and in a large one: with `partition`, with a filter, and in pgvector.

Each of them has its own server. All run at once and take turns, so they meet the same noise.
The second part, with a noisy tenant, is in `neighbours`.
"""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Protocol

import numpy as np

from . import dataset, neighbours, usage
from .cluster import NODES, Cluster, running_one_node
from .costs import MIN_RECALL, ROUNDS, Contender, take_turns
from .dataset import QUERIES, SOURCES, Dataset, Floats
from .model import Hits, K
from .operations.options import Build
from .options import number, numbers
from .processes import run_benchmark
from .report import Failure, Finding, Report, guarded, progress
from .testbed import BUILD_TIMEOUT_S_PER_VECTOR

_COLLECTION = "points"
_TENANTS_PER_SHARD = 10
_MAX_CPU_GROWTH = 1.3
_COST, _NEIGHBOUR = "cost", "neighbour"
_PARTITION, _FILTER, _PGVECTOR = "partition", "filter", "pgvector"


class _Server(Protocol):
    def load_tenants(self, vectors: Floats, tenants: int) -> None:
        """Writes row `n` as point `n` of the tenant `n % tenants`. So a tenant's points arrive among the others', as in a service."""

    def search_tenant(self, tenant: int, query: Floats) -> Hits: ...

    def cpu_s(self) -> float: ...


class _Collection:
    """A collection with default settings on one data node. A tenant is a partition, or else a value in the metadata."""

    def __init__(self, cluster: Cluster, method: str) -> None:
        self._cluster = cluster
        self._is_partitioned = method == _PARTITION
        self._vectors = cluster.client.vectors_in(_COLLECTION)

    def load_tenants(self, vectors: Floats, tenants: int) -> None:
        config, shards = {"dimensions": vectors.shape[1], "metric": "cosine"}, tenants // _TENANTS_PER_SHARD
        separator = "/" if self._is_partitioned else None
        self._cluster.client.create_collection(_COLLECTION, config, num_shards=shards, split_bytes=1 << 40, partition_separator=separator)
        points = range(len(vectors))
        metadata = None if self._is_partitioned else [{"tenant": f"t{point % tenants}"} for point in points]
        self._vectors.put_array([f"t{point % tenants}/{point}" for point in points], vectors, metadata)

        def is_indexed() -> bool:
            info = self._cluster.get(NODES[0], f"/v1/collections/{_COLLECTION}/info")
            return info is not None and info["index_backlog"] == 0

        self._cluster.wait_until("the vectors are indexed", is_indexed, 60 + BUILD_TIMEOUT_S_PER_VECTOR * len(vectors))
        self._cluster.wait_until_idle()

    def search_tenant(self, tenant: int, query: Floats) -> Hits:
        if self._is_partitioned:
            hits = self._vectors.partition(f"t{tenant}").search(query, K)
        else:
            hits = self._vectors.search(query, K, filter={"tenant": f"t{tenant}"})
        return [(int(hit.id.partition("/")[2]), hit.score) for hit in hits]

    def cpu_s(self) -> float:
        return self._cluster.cpu_s() + usage.cpu_s(self._cluster.pid("control"))


class _Subject:
    """A loaded server, whose searches go to each tenant in turn."""

    def __init__(self, server: _Server, vectors: Floats, tenants: int) -> None:
        server.load_tenants(vectors, tenants)
        self._server, self._vectors, self._tenants = server, vectors, tenants
        self._searches: list[tuple[int, Floats, Hits]] = []
        self.cost = Contender(self._search, server.cpu_s)

    def _search(self, query: Floats) -> Hits:
        # A large prime stride, so that no search finds its vectors in the pages that the previous one read.
        tenant = len(self._searches) * 100_003 % self._tenants
        hits = self._server.search_tenant(tenant, query)
        self._searches.append((tenant, query, hits))
        return hits

    def recall(self) -> float:
        found = 0
        for tenant, query, hits in self._searches:
            points = {point for point, _ in hits}
            if any(point % self._tenants != tenant for point in points):
                raise Failure(f"a search of tenant {tenant} returned another tenant's point")
            nearest = np.argsort(-(self._vectors[tenant :: self._tenants] @ query))[:K]
            found += len(points.intersection(tenant + self._tenants * nearest))
        return found / (K * len(self._searches))


def _start(method: str, options: argparse.Namespace, report: Report, data: Dataset, stack: ExitStack) -> _Server:
    directory = options.work_dir / f"{method}-{len(data.vectors)}"
    if method != _PGVECTOR:
        return _Collection(stack.enter_context(running_one_node(options.bin_dir, directory)), method)
    from . import pgvector

    prefix = pgvector.install(options.cache_dir, options.work_dir)
    return stack.enter_context(pgvector.running_tenants(prefix, directory, data, report))


def _measure(options: argparse.Namespace, report: Report) -> Iterator[Finding]:
    methods = [_PARTITION, _FILTER, *([] if options.peers == "none" else [_PGVECTOR])]
    counts, subjects = sorted(set(options.shards)), {}
    with ExitStack() as stack:
        for shards in reversed(counts):
            tenants = _TENANTS_PER_SHARD * shards
            data = dataset.prepare("synthetic", tenants * options.vectors, options.cache_dir / "data", options.dimensions)
            for method in methods:
                progress(f"loading {tenants:,} tenants for the search with {method}")
                subjects[method, shards] = _Subject(_start(method, options, report, data, stack), data.vectors, tenants)
        progress(f"searching in {options.rounds} rounds")
        queries = np.tile(data.queries, (options.rounds, 1))
        take_turns(queries, *(subject.cost for subject in subjects.values()), rounds=options.rounds)
    for method in methods:
        for shards in counts:
            yield _cost_row(method, shards, subjects[method, shards], subjects[_PARTITION, shards])
        if len(counts) > 1:
            growth = subjects[method, counts[-1]].cost.cpu_ms / subjects[method, counts[0]].cost.cpu_ms
            required = f"at most {_MAX_CPU_GROWTH} x" if method == _PARTITION else None
            yield Finding(f"{method}: the most tenants, against the fewest", f"{growth:.2f} x", "-", required, growth <= _MAX_CPU_GROWTH)


def _cost_row(method: str, shards: int, subject: _Subject, partitioned: _Subject) -> Finding:
    where = "" if method == _PGVECTOR else f" in {shards} {'shard' if shards == 1 else 'shards'}"
    what, recall = f"{method}: CPU time a search, {_TENANTS_PER_SHARD * shards:,} tenants{where}", subject.recall()
    ratio = f"{subject.cost.cpu_ms / partitioned.cost.cpu_ms:.2f} x"
    return Finding(what, f"{subject.cost.describe()}, recall {recall:.3f}", ratio, f"a recall of {MIN_RECALL}", recall >= MIN_RECALL)


def _parse() -> argparse.Namespace:
    """Exits with 2 if an option is invalid."""
    parser = argparse.ArgumentParser(prog="scripts/bench.sh tenants", usage="%(prog)s [OPTION]... (see scripts/bench.sh --help)")
    for flag in ("--bin-dir", "--work-dir", "--cache-dir"):
        parser.add_argument(flag, type=lambda text: Path(text).resolve(), required=True)
    parser.add_argument("--vectors", type=partial(number, least=K), default=1_000)
    parser.add_argument("--dimensions", type=partial(number, least=2), default=128)
    parser.add_argument("--shards", type=partial(numbers, least=1), default=[4, 64])
    parser.add_argument("--rounds", type=partial(number, least=1), default=ROUNDS)
    parser.add_argument("--peers", choices=[_PGVECTOR, "none"], default=_PGVECTOR)
    parser.add_argument("--only", type=lambda text: text.split(","), default=[_COST, _NEIGHBOUR])
    parser.add_argument("--noisy-vectors", type=partial(number, least=K), default=60_000)
    parser.add_argument("--compare", type=Path)
    options = parser.parse_args()
    if not set(options.only) <= {_COST, _NEIGHBOUR}:
        parser.error(f"--only takes {_COST}, {_NEIGHBOUR} or both")
    for name in ("ruvector-cluster", "vector-node"):
        if not (options.bin_dir / name).is_file():
            parser.error(f"--bin-dir {options.bin_dir} has no {name}")
    return options


def _run(options: argparse.Namespace) -> bool:
    results = [run(options) for part, run in ((_COST, _run_cost), (_NEIGHBOUR, _run_neighbour)) if part in options.only]
    return all(results)


def _run_neighbour(options: argparse.Namespace) -> bool:
    builds = [Build("measured", options.bin_dir), *([Build("compared", options.compare)] if options.compare else [])]
    report = Report(f"A quiet tenant with {builds[0].version()}", builds[1].version() if options.compare else "Compared build")
    report.note(f"Random vectors of {options.dimensions} dimensions. The noisy tenant's searches are exact")
    report.note("One data node holds all shards, and a second one forwards. In the same collection, both tenants share a shard")
    findings = neighbours.measure(builds, options.work_dir, options.noisy_vectors, options.dimensions, options.rounds)
    for finding in guarded(_NEIGHBOUR, findings):
        report.add(f"{options.noisy_vectors:,}", finding)
    return report.finish()


def _run_cost(options: argparse.Namespace) -> bool:
    report = Report(f"A tenant's search with {Build('measured', options.bin_dir).version()}", "Against `partition`")
    report.note(f"Vectors of {options.dimensions} dimensions: {SOURCES['synthetic']}")
    report.note("One control node and one data node. The CPU time of both includes their idle work")
    report.note(f"{options.rounds} rounds of {QUERIES:,} searches for the {K} nearest by cosine, one at a time")
    for finding in guarded("tenants", _measure(options, report)):
        report.add(f"{options.vectors:,} a tenant", finding)
    return report.finish()


if __name__ == "__main__":
    run_benchmark(lambda: _run(_parse()))
