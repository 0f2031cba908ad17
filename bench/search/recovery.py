"""Checks that searches stay correct after SIGKILL, after a move, and after many writes.

Each event follows some deletes and overwrites, so that an outdated index has wrong points to return.
"""

from __future__ import annotations

import signal
from collections.abc import Iterator

from .cluster import NODES, SPARE_NODE
from .dataset import Floats
from .model import Change
from .report import Finding
from .testbed import Testbed, flags

_QUERIES = 300
#: The number of additional searches for the former vector of a changed point, which an outdated index would return first.
_PROBES = 100
_MAX_RECALL_LOSS = 0.02
#: The share of points that are changed before SIGKILL and before a move.
_SMALL_CHANGE = 0.02


class Recovery:
    """Measures the recall once when it is created, and compares all later recalls with that."""

    def __init__(self, testbed: Testbed, queries: Floats) -> None:
        self._testbed = testbed
        self._queries = queries[:_QUERIES]
        truth = testbed.model.truth(self._queries)
        self._recall_before = testbed.model.judge(truth, [testbed.search(query) for query in self._queries]).recall

    def kill(self) -> Iterator[Finding]:
        """Kills all nodes before they can save the changes to their indexes."""
        change = self._testbed.change(_SMALL_CHANGE)
        self._testbed.restart(signal.SIGKILL)
        self._testbed.cluster.wait_until_healthy()
        yield from self._check("after SIGKILL of all nodes", change)

    def move(self) -> Iterator[Finding]:
        """Moves a third of the shards to a new node, which becomes their primary and so serves their searches."""
        cluster = self._testbed.cluster
        cluster.start([SPARE_NODE], flags("hnsw"))
        cluster.wait_until_healthy()
        change = self._testbed.change(_SMALL_CHANGE)
        for shard in range(0, self._testbed.model.num_shards, len(NODES)):
            cluster.move(shard, SPARE_NODE)
        yield from self._check("after a third of the shards moved", change)

    def churn(self) -> Iterator[Finding]:
        yield from self._check("after half of the points were overwritten or deleted", self._testbed.change(0.5))

    def _check(self, event: str, change: Change) -> Iterator[Finding]:
        """Searches at once, while the indexes may lag, and again when they have caught up."""
        testbed, model = self._testbed, self._testbed.model
        probes = model.vectors[change.former_rows[-_PROBES:]]
        rounds = []
        for is_indexed in (False, True):
            if is_indexed:
                testbed.wait_until_indexed()
            probed = [testbed.search(probe) for probe in probes]
            rounds.append((probed, [testbed.search(query) for query in self._queries]))
        # The truth takes seconds to compute, which would give the indexes time to catch up before the first round.
        truth, probe_truth = model.truth(self._queries), model.truth(probes)
        at_once, indexed = (model.judge(truth, results) for _, results in rounds)
        yield Finding(
            f"{event}: recall@10 at once / when indexed",
            f"{at_once.recall:.3f} / {indexed.recall:.3f}",
            f"before: {self._recall_before:.3f}",
            f"at least {self._recall_before - _MAX_RECALL_LOSS:.3f}",
            min(at_once.recall, indexed.recall) >= self._recall_before - _MAX_RECALL_LOSS,
        )
        qualities = [at_once, indexed, *(model.judge(probe_truth, probed) for probed, _ in rounds)]
        faults = (
            sum(quality.wrong for quality in qualities) + testbed.outdated_metadata(probes),
            sum(quality.miscounted for quality in qualities),
            abs(testbed.cluster.client.vectors.count() - len(model.live())),
        )
        what = f"{event}: deleted or outdated hits / searches without k hits / error of the count"
        yield Finding(what, " / ".join(f"{fault:,}" for fault in faults), required="0 / 0 / 0", holds=not any(faults))
