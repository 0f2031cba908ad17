"""Updates the cached map with the differences from `GET /v1/map/changes`. If a proxy refuses that route, polls the whole map.

All reads are stale reads. In a burst of changes, a control node delays long polls, but not a request that doesn't wait.

A control node without a current leader says so. Its changes are applied, but it doesn't confirm the map, and the next request goes to
another node. A long poll gets 503 from it, which moves the call on like any other failure.
"""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from dataclasses import replace
from enum import Enum, auto
from typing import Optional

from ._map_changes import MapChanges
from .caller import Backoff, Call, Caller
from .cancellation import Cancellation, Cancelled
from .errors import BadAnswer, ClientClosed, ClusterError, Compacted, Refused
from .held import HeldMap
from .model import ShardMap

#: The wait of a long poll, in milliseconds. An idle map is confirmed this often.
_WAIT_MS = 5_000

#: A long poll that ends sooner than this without a change is followed by a pause, in seconds.
_MIN_EMPTY_POLL_S = 0.1

#: How long the whole map is polled after a proxy has refused a difference, in seconds.
_RETRY_AFTER_S = 30.0

#: The longest pause between those polls, in seconds. Each is shortened at random by up to half.
_POLL_EVERY_S = 1.0

#: The statuses with which proxies refuse a path. Most use 403 or 404.
_BLOCKING_STATUSES = frozenset({400, 403, 404, 405, 406, 415})

#: What `Freshness.last_error` says after `Outcome.NO_LEADER`.
NO_LEADER_ERROR = "the control node has no current leader"


class Outcome(Enum):
    """The result of a request for a difference or for the map."""

    APPLIED = auto()
    #: The control node's map is older than the cached one.
    BEHIND = auto()
    #: The control node has no current leader.
    NO_LEADER = auto()
    #: No difference leads from the cached map to the control node's.
    NEEDS_MAP = auto()
    #: A proxy doesn't pass the request.
    BLOCKED = auto()


class MapReader:
    """Reads a difference or the whole map into the cached map, and remembers whether a proxy refuses differences. Thread-safe."""

    def __init__(self, caller: Caller, held: HeldMap) -> None:
        self._caller = caller
        self._held = held
        self._retry_at = 0.0
        # The version and the ETag of the last map that was loaded in full.
        self._tag: Optional[tuple[tuple[int, int], str]] = None

    def read_map(
        self, consistency: str, deadline_s: Optional[float] = None, *, notes_revision: bool = True, elsewhere: bool = False
    ) -> Outcome:
        """Loads the whole map. The request is conditional if the cached map's ETag is known. Raises as `Caller.call` does."""
        tag = self._tag
        headers = {"If-None-Match": tag[1]} if tag is not None and tag[0] == self._held.version() else {}
        query = {"consistency": consistency}
        call = Call("GET", "/v1/map", query, headers=headers, deadline_s=deadline_s, is_long=True, notes_revision=notes_revision)
        response = self._caller.call(replace(call, is_elsewhere=elsewhere))
        if response.status != 304:
            whole = response.read(ShardMap)
            self._held.install(whole, response.url, confirms=response.has_leader)
            self._tag = ((whole.generation, whole.revision), response.etag) if response.etag else None
        elif response.has_leader:
            self._held.note_current()
        return Outcome.APPLIED if response.has_leader else Outcome.NO_LEADER

    def read_difference(self, wait_ms: int, deadline_s: Optional[float] = None, *, elsewhere: bool = False) -> Outcome:
        """Waits up to `wait_ms` for a difference, and applies it. Raises as `Caller.call` does."""
        if time.monotonic() < self._retry_at:
            return Outcome.BLOCKED
        held = self._held.version()
        if held is None:
            return Outcome.NEEDS_MAP
        query = {"from": held[1], "wait_ms": wait_ms}
        call = Call("GET", "/v1/map/changes", query, wait_s=wait_ms / 1_000, deadline_s=deadline_s, is_long=True, notes_revision=False)
        try:
            response = self._caller.call(replace(call, is_elsewhere=elsewhere))
            changes = response.read(MapChanges)
        except Compacted:
            return Outcome.NEEDS_MAP
        except (Refused, BadAnswer) as error:
            if isinstance(error, Refused) and error.status not in _BLOCKING_STATUSES:
                raise
            self._retry_at = time.monotonic() + _RETRY_AFTER_S
            return Outcome.BLOCKED
        if changes.generation > held[0]:
            return Outcome.NEEDS_MAP
        self._held.take_difference(changes, confirms=response.has_leader)
        if not response.has_leader:
            return Outcome.NO_LEADER
        return Outcome.BEHIND if (changes.generation, changes.revision) < held else Outcome.APPLIED


class Follower(threading.Thread):
    """A thread that keeps the cached map up to date until it is stopped."""

    def __init__(self, caller: Caller, held: HeldMap, reader: MapReader) -> None:
        super().__init__(name="ruvector-cluster-map", daemon=True)
        self._caller = caller
        self._held = held
        self._reader = reader
        self._cancellation = Cancellation()
        self._backoff = Backoff(caller.chance)
        # Whether the next request avoids the preferred control node, which has no current leader.
        self._is_leaving = False
        #: Whether a control node has confirmed the map to this thread. Until then, the cached map may be stale.
        self.has_heard = False

    def run(self) -> None:
        with suppress(Cancelled, ClientClosed):
            self._cancellation.run(self._follow)

    def _follow(self) -> None:
        # At first and after a failure, a request that doesn't wait confirms the map at once.
        wait_ms = 0
        while True:
            try:
                is_current = self._poll(wait_ms)
            except ClientClosed:
                return
            except ClusterError as error:
                self._held.note_error(str(error))
                is_current = False
            self.has_heard |= is_current
            # A request that doesn't wait may succeed although every long poll fails.
            if is_current and wait_ms > 0:
                self._backoff = Backoff(self._caller.chance)
            if not is_current:
                self._caller.pause(self._backoff.next_s())
            wait_ms = _WAIT_MS if is_current else 0

    def _poll(self, wait_ms: int) -> bool:
        """Updates the map once. Returns False if the next request should back off."""
        began_at = time.monotonic()
        before = self._held.version()
        outcome = self._reader.read_difference(wait_ms, elsewhere=self._is_leaving)
        map_outcome = None
        if outcome in (Outcome.BLOCKED, Outcome.NEEDS_MAP):
            map_outcome = self._reader.read_map("stale", notes_revision=False, elsewhere=self._is_leaving)
        lacks_leader = Outcome.NO_LEADER in (outcome, map_outcome)
        # While no node has a leader, the requests alternate between the preferred node and the others.
        self._is_leaving = lacks_leader and not self._is_leaving
        if lacks_leader:
            self._held.note_error(NO_LEADER_ERROR)
            return False
        if outcome is Outcome.BLOCKED:
            self.has_heard = True
            self._caller.pause(_POLL_EVERY_S * self._caller.chance.uniform(0.5, 1.0))
            return True
        if self._held.version() != before:
            return True
        if outcome is not Outcome.APPLIED:
            self._caller.known.prefer_next()
            return False
        # A control node that is stopping ends each long poll at once.
        return wait_ms == 0 or time.monotonic() - began_at >= _MIN_EMPTY_POLL_S

    def stop(self) -> None:
        self._cancellation.cancel()
        if threading.current_thread() is not self:
            self.join()
