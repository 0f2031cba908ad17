"""Measures the CPU time and the recall of searches, one query at a time.

The nodes' CPU time is that of all their threads while the queries run, so it includes HTTP, the fan-out and heartbeats.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial

import numpy as np

from .dataset import Dataset, Floats
from .model import BUCKETS, Hits, K
from .report import Finding
from .testbed import Testbed

_FILTER_QUERIES = 200
_WARM_UP_QUERIES = 20
ROUNDS = 6

_FILTER_SHARES = (0.5, 0.02, 0.0001)
MIN_RECALL = 0.95


@dataclass
class Contender:
    search: Callable[[Floats], Hits]
    cpu_s: Callable[[], float]
    spent_s: float = 0.0
    results: list[Hits] = field(default_factory=list)
    #: The mean CPU time of a search in each round.
    rounds_ms: list[float] = field(default_factory=list)

    @property
    def cpu_ms(self) -> float:
        """The mean CPU time of a search."""
        return 1_000 * self.spent_s / len(self.results)

    def describe(self) -> str:
        return f"{self.cpu_ms:,.2f} ms (rounds {min(self.rounds_ms):,.2f} to {max(self.rounds_ms):,.2f})"


def take_turns(queries: Floats, *contenders: Contender, rounds: int = ROUNDS) -> None:
    """Each contender runs each query once. They alternate in a rotating order, so that a change in the machine's speed affects all."""
    for contender in contenders:
        # The opposite vectors visit other parts of a graph, so they put nothing that the queries need into the CPU's caches.
        for query in queries[:_WARM_UP_QUERIES]:
            contender.search(-query)
    for number, turn in enumerate(np.array_split(queries, min(rounds, len(queries)))):
        first = number % len(contenders)
        for contender in contenders[first:] + contenders[:first]:
            before = contender.cpu_s()
            contender.results += [contender.search(query) for query in turn]
            spent_s = contender.cpu_s() - before
            contender.spent_s += spent_s
            contender.rounds_ms.append(1_000 * spent_s / len(turn))


def indexed(testbed: Testbed, data: Dataset) -> Iterator[Finding]:
    """Measures a search that fans out to all nodes, at the default `ef`."""
    truth = testbed.model.truth(data.queries)
    ours = Contender(testbed.search, testbed.cluster.cpu_s)
    take_turns(truth.queries, ours)
    recall = testbed.model.judge(truth, ours.results).recall
    measured = f"{recall:.3f} (CPU time {ours.cpu_ms:,.2f} ms)"
    yield Finding(f"indexed search: recall@{K}", measured, required=f"at least {MIN_RECALL}", holds=recall >= MIN_RECALL)


def filters(testbed: Testbed, data: Dataset) -> Iterator[Finding]:
    for share in _FILTER_SHARES:
        truth = testbed.model.truth(data.queries[:_FILTER_QUERIES], round(share * BUCKETS))
        ours = Contender(partial(testbed.search, filter={"bucket": {"$lt": truth.buckets}}), testbed.cluster.cpu_s)
        take_turns(truth.queries, ours)
        quality = testbed.model.judge(truth, ours.results)
        yield Finding(
            f"filter that matches {100 * share:g}%: recall@{K} / searches without k hits / wrong hits",
            f"{quality.recall:.3f} / {quality.miscounted:,} / {quality.wrong:,} (CPU time {ours.cpu_ms:,.2f} ms)",
            required=f"at least {MIN_RECALL} / 0 / 0",
            holds=quality.recall >= MIN_RECALL and quality.miscounted == quality.wrong == 0,
        )
