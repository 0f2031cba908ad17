"""Follows `GET /v1/watch`. It delivers every change in order, without gaps or duplicates, even if a control node fails."""

from __future__ import annotations

import threading
import time
from collections import deque
from types import TracebackType
from typing import Callable, Iterator, Optional

from .caller import Backoff, Call, Caller, Strangers, copy_of
from .changes import Bookmark, Snapshot, WatchEvent, read_event
from .decode import BadShape
from .errors import BadAnswer, Compacted, Refused, Unavailable
from .exchange import Connection, ExchangeFailed, Request
from .forks import notice_fork, register
from .sse import EventReader
from .stream import Stream, open_stream

#: A stream without an event for this many seconds counts as dead. Control nodes send one every 5 s.
SILENCE_S = 15.0


class Watch(Iterator[WatchEvent]):
    """An iterator over changes, created by `Client.watch`. Only one thread may iterate. Any thread may call `close`.

    A broken stream is resumed (`Last-Event-ID`) at the next control node. If that fails for the client's deadline, the watch raises
    Unavailable; `client.watch(from_revision=watch.revision)` continues later. A compacted revision (410) raises Compacted if
    `from_revision` was given, and otherwise yields a new Snapshot. Other rejections raise Refused, and an invalid event raises
    BadAnswer.

    The watch also leaves a control node that has no current leader. While none has one, it waits, and returns no Bookmark.

    In a forked child, the watch opens a new stream and continues after the last event that it returned before the fork.
    """

    def __init__(
        self, caller: Caller, from_revision: Optional[int], consistency: str, on_revision: Optional[Callable[[int], None]] = None
    ) -> None:
        self._on_revision = on_revision
        self._caller = caller
        self._consistency = consistency
        self._has_snapshots = from_revision is None
        #: The revision of the last returned event. It starts as `from_revision`, which is None if the watch begins with a snapshot.
        self.revision = from_revision
        # The revision that a new stream resumes from, or None to start with a snapshot.
        self._through = from_revision
        # The (generation, revision) of the last received event. It never decreases.
        self._version = (0, from_revision if from_revision is not None else -1)
        self._pending: deque[WatchEvent] = deque()
        self._stream: Optional[Stream] = None
        self._reader = EventReader()
        # The stream's connection. It is set before the handshake, so that `close` can abort it.
        self._connection: Optional[Connection] = None
        self._turn = 0
        self._backoff = Backoff(caller.chance)
        self._attempts: dict[str, str] = {}
        # When the stream was lost, or None before the first failure and while events arrive.
        self._lost_at: Optional[float] = None
        self._closed = threading.Event()
        self._iterating = threading.Lock()
        register(self)

    def after_fork(self) -> None:
        """Discards buffered events, which another thread may have been changing. The new stream delivers them again."""
        self._closed, self._iterating = copy_of(self._closed), threading.Lock()
        self._pending, self._through = deque(), self.revision
        self._version = (self._version[0], -1 if self.revision is None else self.revision)
        self._stream = self._connection = self._lost_at = None
        self._attempts, self._backoff = {}, Backoff(self._caller.chance)

    def __next__(self) -> WatchEvent:
        notice_fork()
        try:
            with self._iterating:
                return self._next()
        finally:
            if self._closed.is_set():
                self._drop_if_idle()

    def _next(self) -> WatchEvent:
        try:
            while not self._pending:
                if self._closed.is_set():
                    raise StopIteration
                if self._stream is None:
                    self._open()
                else:
                    self._read(self._stream)
        except Exception:
            # Close the connection on any error.
            self._drop()
            raise
        event = self._pending.popleft()
        self.revision = event.revision
        if self._on_revision is not None:
            self._on_revision(event.revision)
        return event

    def _open(self) -> None:
        """Tries each control node once, and backs off if none opens a stream."""
        wait_s, unusable = 0.0, Strangers(self._caller.identity)
        targets = self._caller.known.round_from(self._turn)
        for origin in targets:
            if self._closed.is_set():
                return
            until = time.monotonic() + self._caller.timeout_s
            result = open_stream(origin, self._caller, self._request(), "text/event-stream", until, self._connected)
            if isinstance(result, Stream):
                result.bound(time.monotonic() + SILENCE_S)
                self._stream, self._reader = result, EventReader()
                return
            if isinstance(result, Refused):
                if not (isinstance(result, Compacted) and self._has_snapshots and self._through is not None):
                    raise result
                self._through = None
                return
            self._attempts[origin.url] = result.why
            unusable.note(origin, result)
            targets.include(result.coordinators)
            wait_s = max(wait_s, result.retry_after_s)
        unusable.check()
        unusable.check_trust()
        unusable.check_kind()
        self._pause(wait_s)

    def _connected(self, connection: Connection) -> None:
        self._connection = connection
        if self._closed.is_set():
            # `close` may have run before the connection was set.
            connection.abort()

    def _request(self) -> Request:
        headers = {"Accept": "text/event-stream", "Cache-Control": "no-store"}
        if self._through is not None:
            headers["Last-Event-ID"] = str(self._through)
        return Call("GET", "/v1/watch", {"consistency": self._consistency}, headers=headers).request()

    def _read(self, stream: Stream) -> None:
        try:
            chunk = stream.read()
            if not chunk:
                raise ExchangeFailed("the stream ended", sent=True)
        except ExchangeFailed as error:
            self._give_up(stream, str(error))
            return
        try:
            received = self._reader.push(chunk)
            events = [read_event(event) for event in received if event.name != "no_leader"]
        except (BadShape, ValueError) as error:
            raise BadAnswer(stream.origin.url, str(error)) from error
        snapshots = (event.map for event in events if isinstance(event, Snapshot))
        unusable = filter(None, (self._caller.identity.judge_id(snapshot.cluster_id) for snapshot in snapshots))
        for foreign in unusable:
            self._give_up(stream, foreign.why)
            return
        if events:
            # Only events extend the deadline. Comments are just keep-alives.
            stream.bound(time.monotonic() + SILENCE_S)
            self._lost_at = None
            self._backoff = Backoff(self._caller.chance)
        self._pending.extend(event for event in events if event is not None and self._is_new(event))
        if any(event.name == "no_leader" for event in received):
            self._leave(stream)

    def _leave(self, stream: Stream) -> None:
        """Moves on from a control node without a current leader. That node works, so the deadline starts again."""
        self._lost_at = None
        # It may be the only seed.
        self._caller.known.failed(stream.origin)
        self._caller.refresh_members(stream.origin, time.monotonic() + self._caller.timeout_s)
        self._give_up(stream, "the control node has no current leader")

    def _give_up(self, stream: Stream, why: str) -> None:
        """Closes `stream`, so that the watch resumes at the next control node."""
        self._drop()
        self._attempts[stream.origin.url] = why
        self._turn += 1
        self._pause(0.0)

    def _is_new(self, event: WatchEvent) -> bool:
        if isinstance(event, Snapshot):
            version = (event.map.generation, event.map.revision)
            is_new = version >= self._version
        else:
            version = (self._version[0], event.revision)
            # A bookmark at the current revision confirms that nothing has changed.
            is_new = version > self._version or (version == self._version and isinstance(event, Bookmark))
        if is_new:
            self._version = version
        self._through = self._version[1]
        return is_new

    def _pause(self, seconds: float) -> None:
        now = time.monotonic()
        if self._lost_at is None:
            self._lost_at = now
        if now - self._lost_at >= self._caller.deadline_s:
            raise Unavailable(now - self._lost_at, self._attempts)
        self._closed.wait(seconds + self._backoff.next_s())

    def close(self) -> None:
        """Ends the watch, including an iteration that is blocked in another thread. Idempotent."""
        notice_fork()
        self._closed.set()
        connection = self._connection
        if connection is not None:
            connection.abort()
        self._drop_if_idle()

    def _drop_if_idle(self) -> None:
        if self._iterating.acquire(blocking=False):
            try:
                self._drop()
            finally:
                self._iterating.release()

    def _drop(self) -> None:
        if self._stream is not None:
            self._stream.close()
        self._stream = self._connection = None

    def __enter__(self) -> Watch:
        return self

    def __exit__(
        self, kind: Optional[type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        self.close()
