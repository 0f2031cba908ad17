"""Measures the CPU time and the recall of searches, one query at a time.

The nodes' CPU time is that of all their threads while the queries run, so it includes HTTP, the fan-out and heartbeats.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial

import numpy as np

from .dataset import Dataset, Floats
from .model import BUCKETS, Hits, K
from .peers import Faiss, Usearch
from .report import Finding
from .testbed import Testbed

_EXACT_QUERIES = 100
_FILTER_QUERIES = 200
_WARM_UP_QUERIES = 20
#: The nodes and the peer take turns, so that a change in the machine's speed affects both.
_TURNS = 5

_MAX_RATIO = 1.5
_INDEXED_ALLOWANCE_MS = 0.5
_MAX_RECALL_GAP = 0.02
_FILTER_SHARES = (0.5, 0.02, 0.0001)
_MIN_FILTER_RECALL = 0.95


@dataclass
class Contender:
    search: Callable[[Floats], Hits]
    cpu_s: Callable[[], float]
    spent_s: float = 0.0
    results: list[Hits] = field(default_factory=list)

    @property
    def cpu_ms(self) -> float:
        """The mean CPU time of a search."""
        return 1_000 * self.spent_s / len(self.results)


def take_turns(queries: Floats, *contenders: Contender) -> None:
    for contender in contenders:
        # The opposite vectors visit other parts of a graph, so they put nothing that the queries need into the CPU's caches.
        for query in queries[:_WARM_UP_QUERIES]:
            contender.search(-query)
    for turn in np.array_split(queries, _TURNS):
        for contender in contenders:
            before = contender.cpu_s()
            contender.results += [contender.search(query) for query in turn]
            contender.spent_s += contender.cpu_s() - before


def exact(testbed: Testbed, data: Dataset, index: str) -> Iterator[Finding]:
    """`index` is the nodes' `--index`."""
    is_flat = index == "flat"
    what = "exact search, " + ("`--index flat`" if is_flat else "`exact: true` on `--index hnsw`")
    truth = testbed.model.truth(data.queries[:_EXACT_QUERIES])
    ours = Contender(testbed.search if is_flat else partial(testbed.search, exact=True), testbed.cluster.cpu_s)
    peer = Contender(Faiss(data.vectors).search, time.process_time)
    testbed.cluster.wait_until_idle()
    take_turns(truth.queries, ours, peer)
    yield _cpu_time(what, ours, "faiss", peer, 0.0)
    quality, peer_quality = (testbed.model.judge(truth, each.results) for each in (ours, peer))
    yield Finding(f"{what}: recall@10", f"{quality.recall:.3f}", f"faiss: {peer_quality.recall:.3f}", "1", quality.recall == 1)


def indexed(testbed: Testbed, data: Dataset) -> Iterator[Finding]:
    truth = testbed.model.truth(data.queries)
    ours = Contender(testbed.search, testbed.cluster.cpu_s)
    peer = Contender(Usearch.of_shards(data, testbed.model).search, time.process_time)
    calls = Contender(Usearch.trivial(testbed.model).search, time.process_time)
    testbed.cluster.wait_until_idle()
    take_turns(truth.queries, ours, peer, calls)
    yield _cpu_time("indexed search", ours, "usearch", peer, _INDEXED_ALLOWANCE_MS)
    yield Finding("indexed search: the part of usearch's time that is its Python binding", "-", f"usearch: {calls.cpu_ms:,.2f} ms")
    recall, peer_recall = (testbed.model.judge(truth, each.results).recall for each in (ours, peer))
    least = peer_recall - _MAX_RECALL_GAP
    yield Finding("indexed search: recall@10", f"{recall:.3f}", f"usearch: {peer_recall:.3f}", f"at least {least:.3f}", recall >= least)


def filters(testbed: Testbed, data: Dataset) -> Iterator[Finding]:
    for share in _FILTER_SHARES:
        truth = testbed.model.truth(data.queries[:_FILTER_QUERIES], round(share * BUCKETS))
        ours = Contender(partial(testbed.search, filter={"bucket": {"$lt": truth.buckets}}), testbed.cluster.cpu_s)
        take_turns(truth.queries, ours)
        quality = testbed.model.judge(truth, ours.results)
        yield Finding(
            f"filter that matches {100 * share:g}%: recall@{K} / searches without k hits / wrong hits",
            f"{quality.recall:.3f} / {quality.miscounted:,} / {quality.wrong:,} (CPU time {ours.cpu_ms:,.2f} ms)",
            required=f"at least {_MIN_FILTER_RECALL} / 0 / 0",
            holds=quality.recall >= _MIN_FILTER_RECALL and quality.miscounted == quality.wrong == 0,
        )


def _cpu_time(what: str, ours: Contender, peer_name: str, peer: Contender, allowance_ms: float) -> Finding:
    limit_ms = _MAX_RATIO * peer.cpu_ms + allowance_ms
    formula = f"{_MAX_RATIO} x" + (f" + {allowance_ms} ms" if allowance_ms else "")
    return Finding(
        f"{what}: CPU time of all nodes",
        f"{ours.cpu_ms:,.2f} ms",
        f"{peer_name}: {peer.cpu_ms:,.2f} ms",
        f"at most {limit_ms:,.2f} ms ({formula})",
        ours.cpu_ms <= limit_ms,
    )
