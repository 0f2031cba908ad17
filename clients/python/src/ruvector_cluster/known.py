"""The control nodes that a client knows: their addresses, the one that responded last, and the leader.

Invariant: the seeds come first and are never dropped. Each new member list replaces the previous one, and so does each list of
coordinators from a seed that is a data node.
"""

from __future__ import annotations

import random
import threading
import time
from typing import Iterable, Iterator, Optional

from .origin import Origin, parse_origin

#: Maximum number of members in addition to the seeds.
MAX_LEARNED = 32

#: The refresh interval of the member list, in seconds. Membership changes are rare.
LOOK_EVERY_S = 60.0

#: The refresh interval after a failure.
LOOK_SOON_S = 1.0


class Known:
    """The known control nodes. Thread-safe."""

    def __init__(self, seeds: tuple[Origin, ...], chance: random.Random) -> None:
        self._lock = threading.Lock()
        self._seeds = seeds
        self._scheme = seeds[0].scheme
        self._rng = chance
        self._origins = list(seeds)
        self._coordinators: tuple[Origin, ...] = ()
        # Start at a random seed, so that clients that start together don't all contact the same control node.
        self._preferred = chance.choice(seeds)
        self._leader: Optional[Origin] = None
        self._refreshed_at: Optional[float] = None
        self._may_be_outdated = False

    def after_fork(self) -> None:
        """Picks a new preferred node, so that the children of one process don't all contact the same control node."""
        self._lock = threading.Lock()
        # Another thread may have been changing it.
        self._origins = list(dict.fromkeys([*self._seeds, *self._origins]))
        self._preferred = self._rng.choice(self._origins)
        self._leader, self._refreshed_at = None, None

    def round_from(self, turn: int) -> Round:
        """Returns all control nodes, starting `turn` positions after the preferred one."""
        with self._lock:
            first = self._origins.index(self._preferred) + turn
            return Round(_rotated(self._origins, first))

    def has_several(self) -> bool:
        with self._lock:
            return len(self._origins) > 1

    def round_elsewhere(self) -> Round:
        """Returns all control nodes, starting at a random one other than the preferred."""
        with self._lock:
            turn = self._rng.randrange(1, max(2, len(self._origins)))
        return self.round_from(turn)

    def round(self, to_leader: bool) -> Round:
        """Returns the control nodes to try, in order."""
        with self._lock:
            first = self._leader if to_leader and self._leader else self._preferred
            return Round(_rotated(self._origins, self._origins.index(first)))

    def answered(self, origin: Origin) -> None:
        with self._lock:
            if origin in self._origins:
                self._preferred = origin

    def prefer_next(self) -> None:
        """Moves on from the preferred control node, which responds but lags."""
        with self._lock:
            self._preferred = _rotated(self._origins, self._origins.index(self._preferred) + 1)[0]

    def failed(self, origin: Origin) -> None:
        """Records a failed attempt. If `origin` was the known leader, the leader becomes unknown."""
        with self._lock:
            self._may_be_outdated = True
            if self._leader == origin:
                self._leader = None

    def led_by(self, url: str) -> Optional[Origin]:
        """Records the leader that a control node reported. Returns None if the URL is invalid or the list is full."""
        origin = parse_origin(url, self._scheme)
        with self._lock:
            if origin is None or not self._add(origin):
                return None
            self._leader = origin
            return origin

    def refer(self, data_node: Origin, coordinators: tuple[Origin, ...]) -> None:
        """Records the control nodes that a data node has named. It stays a seed, in case all of them are replaced."""
        with self._lock:
            self._coordinators = tuple(origin for origin in coordinators if self._add(origin))
            if self._preferred == data_node and self._coordinators:
                self._preferred = self._rng.choice(self._coordinators)

    def learn(self, urls: Iterable[str], leader_url: Optional[str]) -> None:
        """Replaces the members and the leader with those that a control node reported."""
        members = [origin for url in urls if (origin := parse_origin(url, self._scheme)) is not None]
        leader = parse_origin(leader_url, self._scheme) if leader_url else None
        with self._lock:
            self._origins = list(self._seeds)
            for origin in (*members, *self._coordinators):
                self._add(origin)
            self._leader = leader if leader in self._origins else None
            if self._preferred not in self._origins:
                self._preferred = self._leader or self._origins[0]
            self._may_be_outdated = False

    def _add(self, origin: Origin) -> bool:
        if origin not in self._origins and len(self._origins) < len(self._seeds) + MAX_LEARNED:
            self._origins.append(origin)
        return origin in self._origins

    def begin_looking(self) -> bool:
        """Returns whether the member list is due for a refresh. A caller that gets True must refresh it."""
        with self._lock:
            now = time.monotonic()
            every_s = LOOK_SOON_S if self._may_be_outdated else LOOK_EVERY_S
            is_due = self._refreshed_at is None or now - self._refreshed_at >= every_s
            if is_due:
                self._refreshed_at = now
            return is_due


class Round:
    """One pass over all control nodes, with at most one redirect to the leader."""

    def __init__(self, origins: list[Origin]) -> None:
        self._left = origins
        self._included = set(origins)
        self._was_redirected = False

    def __iter__(self) -> Iterator[Origin]:
        while self._left:
            yield self._left.pop(0)

    def include(self, origins: Iterable[Origin]) -> None:
        """Tries those of `origins` next that are not part of this round yet."""
        added = [origin for origin in origins if origin not in self._included]
        self._included.update(added)
        self._left[:0] = added

    def redirect(self, leader: Origin) -> None:
        if not self._was_redirected:
            self._was_redirected = True
            self._left.insert(0, leader)


def _rotated(origins: list[Origin], first: int) -> list[Origin]:
    first %= len(origins)
    return origins[first:] + origins[:first]
