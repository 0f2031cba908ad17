"""Updates the cached map with the differences from `GET /v1/map/changes`, or with a watch at a control node that lacks that route.

All reads are stale reads. In a burst of changes, a control node delays long polls, but not a request that doesn't wait.
"""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from enum import Enum, auto
from typing import Optional

from ._map_changes import MapChanges
from .caller import Backoff, Call, Caller
from .cancellation import Cancellation, Cancelled, check
from .errors import BadAnswer, ClientClosed, ClusterError, Compacted, Refused
from .held import HeldMap
from .model import ShardMap
from .watch import Watch

#: The wait of a long poll, in milliseconds. An idle map is then confirmed as often as by a watch's bookmarks.
_WAIT_MS = 5_000

#: A long poll that ends sooner than this without a change is followed by a pause, in seconds.
_MIN_EMPTY_POLL_S = 0.1

#: How long the watch is used before the route is tried again, in seconds. The control node may have been upgraded.
_RETRY_AFTER_S = 60.0

#: How a control node before 0.1.17 refuses the route (403 if it has tokens), or a proxy that doesn't pass it.
_NOT_OFFERED_STATUSES = frozenset({400, 403, 404, 405, 406, 415})


class Outcome(Enum):
    """The result of a request for a difference."""

    APPLIED = auto()
    #: The control node's map is older than the cached one.
    BEHIND = auto()
    #: No difference leads from the cached map to the control node's.
    NEEDS_MAP = auto()
    NOT_OFFERED = auto()


class Differences:
    """Applies differences to the cached map, and remembers whether the control nodes offer them. Thread-safe."""

    def __init__(self, caller: Caller, held: HeldMap) -> None:
        self._caller = caller
        self._held = held
        self._retry_at = 0.0

    def read(self, wait_ms: int, deadline_s: Optional[float] = None) -> Outcome:
        """Waits up to `wait_ms` for a difference, and applies it. Raises as `Caller.call` does."""
        if time.monotonic() < self._retry_at:
            return Outcome.NOT_OFFERED
        held = self._held.version()
        if held is None:
            return Outcome.NEEDS_MAP
        query = {"from": held[1], "wait_ms": wait_ms}
        call = Call("GET", "/v1/map/changes", query, wait_s=wait_ms / 1_000, deadline_s=deadline_s, is_long=True, notes_revision=False)
        try:
            changes = self._caller.call(call).read(MapChanges)
        except Compacted:
            return Outcome.NEEDS_MAP
        except (Refused, BadAnswer) as error:
            if isinstance(error, Refused) and error.status not in _NOT_OFFERED_STATUSES:
                raise
            self._retry_at = time.monotonic() + _RETRY_AFTER_S
            return Outcome.NOT_OFFERED
        if changes.generation > held[0]:
            return Outcome.NEEDS_MAP
        if (changes.generation, changes.revision) < held:
            return Outcome.BEHIND
        self._held.take_difference(changes)
        return Outcome.APPLIED


class Follower(threading.Thread):
    """A thread that keeps the cached map up to date until it is stopped."""

    def __init__(self, caller: Caller, held: HeldMap, differences: Differences) -> None:
        super().__init__(name="ruvector-cluster-map", daemon=True)
        self._caller = caller
        self._held = held
        self._differences = differences
        self._cancellation = Cancellation()
        self._backoff = Backoff(caller.chance)
        self._watch: Optional[Watch] = None
        #: Whether a control node has confirmed the map to this thread. Until then, the cached map may be stale.
        self.has_heard = False

    @property
    def is_polling(self) -> bool:
        """Whether long polls update the map. Unlike a watch, they may deliver a change late."""
        return self.has_heard and self._watch is None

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
        outcome = self._differences.read(wait_ms)
        if outcome is Outcome.NOT_OFFERED:
            self._follow_watch()
            return False
        if outcome is Outcome.NEEDS_MAP:
            response = self._caller.call(Call("GET", "/v1/map", {"consistency": "stale"}, is_long=True, notes_revision=False))
            self._held.install(response.read(ShardMap), response.url)
        if self._held.version() != before:
            return True
        if outcome is not Outcome.APPLIED:
            self._caller.known.prefer_next()
            return False
        # A control node that is stopping ends each long poll at once.
        return wait_ms == 0 or time.monotonic() - began_at >= _MIN_EMPTY_POLL_S

    def _follow_watch(self) -> None:
        """Applies the events of a watch until differences are offered. The watch stays open meanwhile, which saves a snapshot."""
        try:
            with Watch(self._caller, None, "stale") as self._watch:
                # `stop` may have run before the watch was set.
                check()
                for event in self._watch:
                    self._held.take(event, "the watch")
                    self.has_heard = True
                    self._backoff = Backoff(self._caller.chance)
                    if self._differences.read(0) is not Outcome.NOT_OFFERED:
                        return
        finally:
            self._watch = None

    def stop(self) -> None:
        self._cancellation.cancel()
        watch = self._watch
        if watch is not None:
            watch.close()
        if threading.current_thread() is not self:
            self.join()
