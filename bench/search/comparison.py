"""Loads one data node, and compares it with the servers of pgvector and Chroma, and with faiss.

The servers load one at a time, while the others are idle. All are driven from this process, one request at a time.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass

from . import scan
from .costs import MIN_RECALL, Contender, take_turns
from .dataset import Dataset
from .model import K, Model, Truth
from .one_node import OneNode
from .options import PEERS, Options
from .report import Failure, Finding, Report, guarded, progress
from .server import Server

_MAX_CPU_RATIO = 0.5
#: The largest value of pgvector's `hnsw.ef_search`.
_MAX_EF = 1_000


@dataclass(frozen=True)
class _Load:
    server: Server
    duration_s: float
    cpu_s: float

    def describe(self) -> str:
        return f"{self.duration_s:,.1f} s (server CPU time {self.cpu_s:,.1f} s)"


def measure(options: Options, report: Report, data: Dataset) -> Iterator[Finding]:
    size = len(data.vectors)
    with OneNode.running(options, report, f"one-node-{size}") as node:
        node.create(data.dimensions)
        progress(f"loading {size:,} vectors into {node.name}")
        cpu_s, started = node.cpu_s(), time.monotonic()
        node.write(data.vectors)
        node.wait_until_indexed(size)
        ours = _Load(node, time.monotonic() - started, node.cpu_s() - cpu_s)
        node.settle()
        if options.wants("cpu", "indexing"):
            yield from guarded("the comparison of servers", _against_servers(options, report, data, ours))
        if options.wants("exact-hnsw"):
            yield from guarded("exact search", scan.measure(options, report, node, data))


def _against_servers(options: Options, report: Report, data: Dataset, ours: _Load) -> Iterator[Finding]:
    with ExitStack() as stack:
        peers = [_load(_start(name, options, report, data, stack), data) for name in options.peers]
        if options.wants("indexing"):
            described = [f"{peer.server.name}: {peer.describe()}" for peer in peers]
            ratios = [ours.duration_s / peer.duration_s for peer in peers]
            yield _against_best("time until loaded and indexed", ours.describe(), described, ratios, 1, "the faster server")
        if options.wants("cpu"):
            yield _search_cost(options, data, [load.server for load in (ours, *peers)])


def _start(name: str, options: Options, report: Report, data: Dataset, stack: ExitStack) -> Server:
    # Importing a peer's client takes seconds, so a run imports only those that it needs.
    directory = options.work_dir / f"{name}-{len(data.vectors)}"
    if name == "pgvector":
        from . import pgvector

        prefix = pgvector.install(options.cache_dir, options.work_dir)
        return stack.enter_context(pgvector.running(prefix, directory, data, report))
    from . import chroma

    return stack.enter_context(chroma.running(directory, report))


def _load(server: Server, data: Dataset) -> _Load:
    progress(f"loading {len(data.vectors):,} vectors into {server.name}")
    cpu_s, started = server.cpu_s(), time.monotonic()
    server.load(data.vectors)
    load = _Load(server, time.monotonic() - started, server.cpu_s() - cpu_s)
    server.settle()
    return load


def _search_cost(options: Options, data: Dataset, servers: Sequence[Server]) -> Finding:
    """The first server is ours."""
    model = Model(data.vectors)
    truth = model.truth(data.queries[: options.queries])
    efs = [_tune(server, model, truth) for server in servers]
    contenders = [Contender(server.search, server.cpu_s) for server in servers]
    progress(f"searching in {options.rounds} rounds")
    take_turns(truth.queries, *contenders, rounds=options.rounds)
    recalls = [model.judge(truth, each.results).recall for each in contenders]
    own, *others = (f"{each.describe()} at ef {ef}, recall {recall:.3f}" for each, ef, recall in zip(contenders, efs, recalls))
    described = [f"{server.name}: {text}" for server, text in zip(servers[1:], others)]
    ratios = [contenders[0].cpu_ms / peer.cpu_ms for peer in contenders[1:]]
    what = f"server CPU time per search, at the smallest ef with a recall@{K} of {MIN_RECALL}"
    return _against_best(what, own, described, ratios, _MAX_CPU_RATIO, "the better server")


def _tune(server: Server, model: Model, truth: Truth) -> int:
    """Sets the server to its smallest sufficient `ef`, and returns that."""

    def recall_at(ef: int) -> float:
        server.use_ef(ef)
        recall = model.judge(truth, [server.search(query) for query in truth.queries]).recall
        progress(f"{server.name} has a recall of {recall:.4f} at ef {ef}")
        return recall

    ef = _smallest_ef(lambda ef: recall_at(ef) >= MIN_RECALL)
    if ef is None:
        raise Failure(f"{server.name} does not reach a recall of {MIN_RECALL} at ef {_MAX_EF}")
    # This pass also warms the caches. Chroma indexes its last writes again at each restart, so its recall may vary a little.
    while recall_at(ef) < MIN_RECALL and ef < _MAX_EF:
        ef += 1
    return ef


def _smallest_ef(suffices: Callable[[int], bool]) -> int | None:
    """Doubles, and then bisects. No search keeps fewer than k candidates."""
    too_small, enough = K - 1, K
    while not suffices(enough):
        if enough == _MAX_EF:
            return None
        too_small, enough = enough, min(2 * enough, _MAX_EF)
    while enough - too_small > 1:
        middle = (too_small + enough) // 2
        if suffices(middle):
            enough = middle
        else:
            too_small = middle
    return enough


def _against_best(what: str, measured: str, peers: Sequence[str], ratios: Sequence[float], limit: float, best: str) -> Finding:
    """`ratios` has our cost as a multiple of each peer's. One peer suffices to miss the target, but only all show that it is met."""
    required = f"at most {limit} x {best}"
    if not ratios:
        return Finding(what, measured, "needs --peers", required)
    holds = False if max(ratios) > limit else True if len(ratios) == len(PEERS) else None
    return Finding(what, f"{max(ratios):.2f} x: {measured}", "; ".join(peers), required, holds)
