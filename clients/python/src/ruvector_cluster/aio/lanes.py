"""Divides a pool's threads among the shards, so that the calls which wait for a dead shard or node can't take them all.

A call's *lane* is the set of shards that it needs. A lane may start a call only while it runs fewer than there are free threads. So one
lane gets at most half of the threads, and each further busy lane leaves as many as it takes. A dead node may stop any number of lanes, so
all lanes with the same primaries together get at most three times the free threads. The rule is the dynamic threshold of Choudhury and
Hahne's shared-memory packet switches. It needs no clock, and no knowledge of what has failed.

Caveat: a batch is judged by a sample of its ids. Without one, as for an iterator, it counts as needing all shards of its handle.
"""

from __future__ import annotations

from collections import Counter, deque
from itertools import islice
from typing import Any, Generic, Hashable, Mapping, NamedTuple, Optional, TypeVar

from ..forks import notice_fork
from ..handle import Handle
from ..ids import id_text
from ..key_spaces import KeySpace
from ..model import Point

T = TypeVar("T")

#: A node's lanes get three quarters of the threads, so a dead shard that holds half leaves some for the node's other shards.
_NODE_FACTOR = 3
#: How many ids of a batch are routed. It bounds the work on the event loop.
_SAMPLED_IDS = 8


class Lane(NamedTuple):
    nodes: Hashable
    shards: Hashable


#: The calls to the control nodes.
CONTROL = Lane("control", None)
#: The calls to a collection that the cached map lacks.
UNROUTED = Lane("unrouted", None)


class Lanes(Generic[T]):
    """The waiting and running jobs of a pool of `threads`. Not thread-safe."""

    def __init__(self, threads: int) -> None:
        self._threads = threads
        self._free = threads
        # The lane whose turn is next comes first. No queue is empty.
        self._waiting: dict[Lane, deque[T]] = {}
        self._running = Counter[Lane]()
        self._running_at = Counter[Hashable]()

    def add(self, lane: Lane, job: T) -> None:
        self._waiting.setdefault(lane, deque()).append(job)

    def has_waiting(self) -> bool:
        return bool(self._waiting)

    def has_ready(self) -> bool:
        """Whether `take` would return a job."""
        return any(map(self.may_start, self._waiting))

    def running(self) -> int:
        return self._threads - self._free

    def has_room(self, lane: Lane) -> bool:
        """Whether a further job could start as soon as the lane's waiting ones have."""
        waiting = len(self._waiting.get(lane, ()))
        return self._running[lane] + waiting < self._free - waiting

    def take(self) -> Optional[tuple[Lane, T]]:
        """Returns a job that may start, and counts it as running until `release`."""
        lane = next(filter(self.may_start, self._waiting), None) if self._free else None
        if lane is None:
            return None
        queue = self._waiting.pop(lane)
        job = queue.popleft()
        if queue:
            self._waiting[lane] = queue
        self._free -= 1
        self._running[lane] += 1
        self._running_at[lane.nodes] += 1
        return lane, job

    def release(self, lane: Lane) -> None:
        self._free += 1
        _decrement(self._running, lane)
        _decrement(self._running_at, lane.nodes)

    def may_start(self, lane: Lane) -> bool:
        return self._running[lane] < self._free and self._running_at[lane.nodes] < _NODE_FACTOR * self._free


def _decrement(counts: Counter[T], key: T) -> None:
    counts[key] -= 1
    if not counts[key]:
        del counts[key]


def lane_of(blocking: object, items: object) -> Lane:
    """Returns the lane of a call of `blocking`, by the cached map. `items` is the call's id, ids or points, or None. Does no I/O."""
    if not isinstance(blocking, Handle):
        return CONTROL
    notice_fork()
    held = blocking._router.held
    space = held.key_space(blocking._collection)
    if space is None:
        return UNROUTED
    shards = _shards_of_items(space, items)
    if len(shards) != 1:
        partition = blocking._partition
        shards = frozenset(space.shards() if partition is None else space.shards_of_partition(partition))
    return Lane(held.primaries(shards), shards)


def _shards_of_items(space: KeySpace, items: object) -> frozenset[int]:
    """Returns the shards of a sample, or none if that has no valid ids. The call itself reports those."""
    if isinstance(items, (list, tuple)):
        sample = list(items[:: len(items) // _SAMPLED_IDS + 1])
    elif isinstance(items, (dict, set, frozenset)):
        sample = list(islice(items, _SAMPLED_IDS))
    else:
        sample = [items]
    ids = [id_text(_id_of(item)) for item in sample]
    if not all(isinstance(id, str) for id in ids):
        return frozenset()
    try:
        return frozenset(space.shards_of(ids))
    except UnicodeEncodeError:
        return frozenset()


def _id_of(item: Any) -> Any:
    if isinstance(item, Point):
        return item.id
    if isinstance(item, Mapping):
        return item.get("id")
    # A sidecar's row is a pair of a key and a value.
    return item[0] if isinstance(item, tuple) and item else item
