# mypy: disable-error-code="import-not-found"
"""Compares an exact search on one data node with a scan by faiss, which runs in this process."""

from __future__ import annotations

import time
from collections.abc import Iterator
from importlib.metadata import version

import faiss

from .costs import Contender, take_turns
from .dataset import Dataset, Floats
from .model import Hits, K, Model
from .one_node import OneNode
from .options import Options
from .report import Finding, Report

_MAX_QUERIES = 100
_MAX_RATIO = 1.2


class _Faiss:
    """Searches on the calling thread. The vectors have unit length, so their inner product is their cosine."""

    def __init__(self, data: Dataset) -> None:
        faiss.omp_set_num_threads(1)
        self._index = faiss.IndexFlatIP(data.dimensions)
        self._index.add(data.vectors)

    def search(self, query: Floats) -> Hits:
        products, points = self._index.search(query[None], K)
        return list(zip(points[0].tolist(), (1 - products[0]).tolist()))


def measure(options: Options, report: Report, node: OneNode, data: Dataset) -> Iterator[Finding]:
    """`node` has the vectors of `data`, and is idle."""
    report.note(f"faiss-cpu {version('faiss-cpu')}: IndexFlatIP in the benchmark's process, one thread, one query per call")
    model = Model(data.vectors)
    truth = model.truth(data.queries[: min(options.queries, _MAX_QUERIES)])
    ours, peer = Contender(node.search_exactly, node.cpu_s), Contender(_Faiss(data).search, time.process_time)
    take_turns(truth.queries, ours, peer, rounds=options.rounds)
    recall, peer_recall = (model.judge(truth, each.results).recall for each in (ours, peer))
    ratio = ours.cpu_ms / peer.cpu_ms
    yield Finding(
        f"exact search, index `{node.info()['index']}`: CPU time",
        f"{ratio:.2f} x: {ours.describe()}, recall {recall:.3f}",
        f"faiss: {peer.describe()}, recall {peer_recall:.3f}",
        f"at most {_MAX_RATIO} x faiss, recall 1",
        ratio <= _MAX_RATIO and recall == 1,
    )


def of_flat_collection(options: Options, report: Report, data: Dataset) -> Iterator[Finding]:
    with OneNode.running(options, report, f"flat-{len(data.vectors)}") as node:
        node.create(data.dimensions, index="flat")
        node.write(data.vectors)
        node.settle()
        yield from measure(options, report, node, data)
