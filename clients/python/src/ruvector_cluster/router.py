"""Keeps the cached map fresh: with a `Follower` thread after `follow`, and otherwise with conditional requests once the map is too old.

These are stale reads. A stale map is better than none, and data nodes fence its users by epoch. `refresh` is linearizable, so a caller
that was rejected for a stale epoch gets at least the epoch that the data node knows.

A reload also asks a second control node if the first has no current leader, or knows no change although a data node has refused a
request. If the second has no leader either, the control nodes count as unreachable.

Once a response has shown a newer revision than the map's, the next lookup catches up first. It requests only the changes. If they
don't reach that revision, it reloads the whole map linearizably. If that fails, the cached map is used, and catching up is not retried
until a control node has responded again.

Two kinds of lookup use the cached map immediately, and leave the reload to a background thread: those for requests to data nodes, and
all lookups while the control nodes are known to be unreachable. Before its first attempt, a request to a data node waits briefly for
the reload of a map that is too old, unless the control nodes are known to be unreachable.
"""

from __future__ import annotations

import math
import threading
import time
from contextlib import contextmanager, suppress
from typing import Callable, Iterator, Optional

from . import cancellation
from ._following import NO_LEADER_ERROR, Follower, MapReader, Outcome
from .caller import Caller
from .errors import ClientClosed, ClusterError, NoCollection, NotControlNode, Refused, Unavailable
from .forks import notice_fork, register
from .held import Freshness, HeldMap
from .model import Route
from .model.collections import DEFAULT_COLLECTION
from .partitions import not_partitioned

#: A followed map is fresh for at least this long, in seconds. The follower confirms it every 5 s.
_FOLLOWED_MAX_AGE_S = 15.0

#: How long a lagging control node may wait for the changes, in milliseconds. Followers lag by a round trip.
_LAG_MS = 100

#: Minimum interval between reloads that `doubt` triggers, in seconds. A dead data node would trigger one per request.
_EARLY_RELOAD_EVERY_S = 0.25

#: How long a reload waits for a second control node although the first has a leader, in seconds. The second may hang.
_SECOND_NODE_S = 0.5

#: How long requests to data nodes wait for a background reload, in seconds from its start. A healthy control node needs less.
_RELOAD_WAIT_S = 0.05


class Router:
    """Routes keys with the cached map. Thread-safe."""

    def __init__(self, caller: Caller, max_age_s: float) -> None:
        self.held = HeldMap()
        self._caller = caller
        self._reader = MapReader(caller, self.held)
        self._max_age_s = max_age_s
        self._reading = threading.Lock()
        self._next_reload_at = 0.0
        # The target revision of the last successful catch-up.
        self._caught_up_to = 0
        # `Revisions.answers` when a catch-up last failed.
        self._failed_at_answers = -1
        # Whether the last failure was that no control node served the request.
        self._was_unavailable = False
        self._reload: Optional[BackgroundReload] = None
        self._reload_error: Optional[ClusterError] = None
        self._may_be_outdated = False
        self._next_early_reload_at = 0.0
        self._follower: Optional[Follower] = None
        # A forked child has no follower. It starts its own on first use.
        self._lacks_follower = False
        self._starting = threading.Lock()
        register(self)

    def after_fork(self) -> None:
        """Keeps the map, and lets the next lookup reload it without delay."""
        self._lacks_follower |= self._follower is not None
        self._follower, self._reload, self._next_reload_at = None, None, 0.0
        self._reading, self._starting = threading.Lock(), threading.Lock()
        self.held.after_fork()

    def _resume(self) -> None:
        """Recovers from a fork. Every operation calls this first."""
        notice_fork()
        if self._lacks_follower and not self._caller.closing.is_set():
            self.follow()

    def freshness(self) -> Freshness:
        """Returns how stale the cached map may be."""
        self._resume()
        return self.held.freshness()

    def routes(self, keys: list[str], collection: str = DEFAULT_COLLECTION) -> list[Route]:
        """Returns the routes of `keys` from one revision. Raises as `_keep_fresh` does.

        If the cached map lacks the collection, it is reloaded linearizably. That raises as `refresh` does, or NoCollection.
        """
        self._prepare(in_background=self._is_cut_off())
        found = self.held.routes(keys, collection)
        if found is None:
            self.refresh()
            found = self.held.routes(keys, collection)
        if found is None:
            raise no_collection(collection)
        return found

    def cached_routes(self, keys: list[str], collection: str = DEFAULT_COLLECTION) -> list[Route]:
        """Like `routes`, but waits for a control node only if there is no map yet. Returns no routes if the map lacks the collection."""
        self._prepare(in_background=True)
        found = self.held.unchecked_routes(keys, collection)
        if found is None:
            self.doubt()
        return found or []

    def partition_routes(self, partition: str, collection: str) -> list[Route]:
        """Returns a route for each shard of a partition. Raises as `routes` and `separator` do."""
        self._prepare(in_background=self._is_cut_off())
        self.separator(collection)
        found = self.held.partition_routes(partition, collection)
        if found is None:
            raise no_collection(collection)
        return found

    def separator(self, collection: str) -> str:
        """Returns the separator of a partitioned collection.

        If the cached map shows none, it is reloaded linearizably. That raises as `refresh` does, NoCollection or Invalid.
        """
        self.wait_for_reload()
        self._prepare(in_background=True)
        space = self.held.key_space(collection)
        if space is None or space.separator is None:
            self.refresh()
            space = self.held.key_space(collection)
        if space is None:
            raise no_collection(collection)
        if space.separator is None:
            raise not_partitioned(collection)
        return space.separator

    def _prepare(self, *, in_background: bool) -> None:
        self._resume()
        if not in_background or self.held.version() is None:
            self._keep_fresh()
        elif self._is_behind() or not self._is_fresh():
            self._start_reload()

    def wait_for_reload(self) -> None:
        """Reloads a map that is older than `max_map_age`, and waits briefly for it unless the control nodes are unreachable."""
        self._resume()
        age_s = self.held.age_s()
        if age_s is None or age_s <= self._max_age_s or self._is_fresh() or self._is_cut_off():
            return
        self._start_reload()
        reload = self._reload
        if reload is not None:
            reload.join(max(0.0, reload.began_at + _RELOAD_WAIT_S - time.monotonic()))

    def raise_reload_error(self) -> None:
        """Raises the error of the last failed background reload once, unless the map has been updated since."""
        with self._starting:
            error, self._reload_error = self._reload_error, None
        if error is not None and self.held.freshness().last_error is not None:
            raise error

    def _reload_in_background(self) -> None:
        try:
            self._keep_fresh()
        except ClusterError as error:
            if not isinstance(error, (Unavailable, ClientClosed)):
                with self._starting:
                    self._reload_error = error

    def _start_reload(self) -> None:
        with self._starting:
            if self._caller.closing.is_set() or (self._reload is not None and self._reload.is_alive()):
                return
            reload = BackgroundReload(self._reload_in_background)
            # Python can't start a thread while the interpreter exits. The cached map still works.
            with suppress(RuntimeError):
                reload.start()
                self._reload = reload

    def _is_cut_off(self) -> bool:
        """Returns whether the control nodes were unavailable for the last reload, and none has responded since."""
        return self._was_unavailable and self._caller.revisions.answers == self._failed_at_answers

    def route_at_once(self, key: str, collection: str = DEFAULT_COLLECTION) -> Optional[Route]:
        """Returns the route of `key`, or None if the lookup would need I/O."""
        self._resume()
        found = self.held.routes([key], collection) if self._is_fresh() and not self._is_behind() else None
        return found[0] if found else None

    def doubt(self) -> None:
        """Schedules a reload because a data node failed or knows a newer epoch."""
        self._may_be_outdated = True

    def _keep_fresh(self) -> None:
        """Refreshes the map if it is stale. Does no I/O while it is fresh.

        Without a cached map, raises as `Caller.call` does. With one, returns within the caller's timeout, and keeps the stale map if
        no control node responds.
        """
        until = time.monotonic() + self._caller.timeout_s
        if self._is_behind():
            self._catch_up(until)
        elif not self._is_fresh():
            has_map = self.held.version() is not None
            # One thread reloads the map. The others continue with the cached map, if there is one.
            with self._reload_lock(0.0 if has_map else math.inf) as has_lock:
                if has_lock and not self._is_fresh():
                    self._renew(until - time.monotonic() if has_map else None)

    @contextmanager
    def _reload_lock(self, wait_s: float) -> Iterator[bool]:
        """Tries to acquire the reload lock, and yields whether it did."""
        reading = self._reading
        has_lock = cancellation.wait(lambda seconds: reading.acquire(timeout=seconds), wait_s)
        try:
            yield has_lock
        finally:
            if has_lock:
                reading.release()

    def _renew(self, deadline_s: Optional[float]) -> None:
        was_cut_off = self._is_cut_off()
        before = self.held.version()
        until = time.monotonic() + (self._caller.timeout_s if deadline_s is None else deadline_s)
        try:
            if deadline_s is not None and self._is_followed():
                outcome = self._overtake_poll(until)
            else:
                outcome = self._reader.read_map("stale", deadline_s)
        except ClusterError as error:
            self._note_failure(error)
            if self.held.version() is None or not isinstance(error, (Unavailable, NotControlNode)):
                raise
            return
        lacks_change = self._may_be_outdated and self.held.version() == before
        if (outcome is Outcome.NO_LEADER or lacks_change) and self._caller.known.has_several():
            # The first response stands if no other node responds.
            if outcome is not Outcome.NO_LEADER:
                until = min(until, time.monotonic() + _SECOND_NODE_S)
            with suppress(ClusterError):
                second = self._overtake_poll(until, elsewhere=True)
                outcome = second if outcome is Outcome.NO_LEADER else outcome
        if outcome is Outcome.NO_LEADER:
            self.held.note_error(NO_LEADER_ERROR)
            self._delay_reloads(is_unavailable=True)
            return
        # Delay the next reload even if a lagging control node responded, or every lookup would send a request.
        self._next_reload_at = time.monotonic() + self._max_age_s
        self._may_be_outdated, self._next_early_reload_at = False, time.monotonic() + _EARLY_RELOAD_EVERY_S
        if was_cut_off and self._is_behind():
            # A lagging control node without a quorum has responded. Catching up would fail again.
            self._failed_at_answers = self._caller.revisions.answers

    def _overtake_poll(self, until: float, *, elsewhere: bool = False) -> Outcome:
        """Fetches the changes that a control node may be holding back from the follower's long poll, or else the whole map."""
        with suppress(Refused, Unavailable):
            outcome = self._reader.read_difference(0, _half_of_rest(until), elsewhere=elsewhere)
            if outcome not in (Outcome.BLOCKED, Outcome.NEEDS_MAP):
                return outcome
        return self._reader.read_map("stale", until - time.monotonic(), elsewhere=elsewhere)

    def _is_followed(self) -> bool:
        follower = self._follower
        return follower is not None and follower.has_heard

    def _note_failure(self, error: ClusterError) -> None:
        self._reload_error = None
        self.held.note_error(str(error))
        self._delay_reloads(is_unavailable=isinstance(error, Unavailable))

    def _delay_reloads(self, *, is_unavailable: bool) -> None:
        self._failed_at_answers, self._was_unavailable = self._caller.revisions.answers, is_unavailable
        self._next_reload_at = time.monotonic() + self._max_age_s
        self._next_early_reload_at = time.monotonic() + self._caller.timeout_s

    def _is_fresh(self) -> bool:
        age_s = self.held.age_s()
        if age_s is None:
            # A map from a control node without a leader has no age.
            return self.held.version() is not None and time.monotonic() < self._next_reload_at
        if self._may_be_outdated and time.monotonic() >= self._next_early_reload_at:
            return False
        limit_s = max(self._max_age_s, _FOLLOWED_MAX_AGE_S) if self._is_followed() else self._max_age_s
        return age_s <= limit_s or time.monotonic() < self._next_reload_at

    def _is_behind(self) -> bool:
        return self._lacks(self._caller.revisions.newest)

    def _lacks(self, revision: int) -> bool:
        """Returns whether the cached map is older than `revision`, and catching up may succeed."""
        held = self.held.version()
        if held is None or self._caller.revisions.answers == self._failed_at_answers:
            return False
        return revision > max(held[1], self._caught_up_to)

    def _catch_up(self, until: float) -> None:
        wanted = self._caller.revisions.newest
        # Each thread waits, since any may be the one that saw the revision.
        with self._reload_lock(until - time.monotonic()) as has_lock:
            if not has_lock:
                self._failed_at_answers = self._caller.revisions.answers
                return
            if not self._lacks(wanted):
                return
            try:
                self._read_changes(wanted, until)
                if self._lacks(wanted):
                    self._reader.read_map("linearizable", until - time.monotonic())
                self._caught_up_to = wanted
            except ClusterError as error:
                self._note_failure(error)
                if not isinstance(error, (Unavailable, NotControlNode, ClientClosed)):
                    raise

    def _read_changes(self, wanted: int, until: float) -> None:
        """Applies the changes up to `wanted`. Leaves the map older if they are unavailable."""
        changes_until = time.monotonic() + _half_of_rest(until)
        with suppress(Refused, Unavailable):
            # Only a request that doesn't wait is never delayed. The second one gives a lagging control node time.
            for wait_ms in (0, _LAG_MS):
                outcome = self._reader.read_difference(wait_ms, changes_until - time.monotonic())
                if outcome in (Outcome.BLOCKED, Outcome.NEEDS_MAP) or not self._lacks(wanted):
                    return

    def refresh(self) -> bool:
        """Reloads the map with a linearizable read, and returns whether it changed. Raises as `Caller.call` does."""
        self._resume()
        before = self.held.version()
        with self._reload_lock(math.inf):
            self._reader.read_map("linearizable", None)
        return self.held.version() != before

    def follow(self) -> None:
        """Starts the follower, unless it is running."""
        notice_fork()
        with self._starting:
            if self._caller.closing.is_set():
                raise ClientClosed("the client is closed")
            if self._follower is None:
                self._follower = Follower(self._caller, self.held, self._reader)
                self._follower.start()
            self._lacks_follower = False

    def close(self) -> None:
        """Ends the follower and the background reload, and waits for their threads."""
        with self._starting:
            threads = (self._follower, self._reload)
        for thread in threads:
            if thread is not None:
                thread.stop()


def _half_of_rest(until: float) -> float:
    """Returns the seconds for fetching changes. The other half is for a full reload, which a control node at its watch limit serves."""
    return (until - time.monotonic()) / 2


def no_collection(name: str) -> NoCollection:
    return NoCollection(404, "no_collection", f"no collection has the name {name!r:.80}", title="no collection")


class BackgroundReload(threading.Thread):
    """A thread that reloads the map once."""

    def __init__(self, reload: Callable[[], None]) -> None:
        super().__init__(name="ruvector-cluster-reload", daemon=True)
        self.began_at = time.monotonic()
        self._work = reload
        self._cancellation = cancellation.Cancellation()

    def run(self) -> None:
        with suppress(cancellation.Cancelled):
            self._cancellation.run(self._work)

    def stop(self) -> None:
        self._cancellation.cancel()
        if threading.current_thread() is not self:
            self.join()
