"""A thread pool that runs blocking calls for coroutines.

The event loop's default executor is unsuitable: long polls would starve its other users, and its threads delay process exit.
"""

from __future__ import annotations

import asyncio
import threading
from contextlib import suppress
from typing import Any, Callable, Generic, Optional, TypeVar

from ..cancellation import Cancellation, Cancelled
from ..errors import ClientClosed
from ..forks import notice_fork, register
from .lanes import CONTROL, UNROUTED, Lane, Lanes

T = TypeVar("T")

#: An idle thread exits after this many seconds.
_IDLE_S = 10.0
#: The pauses of a call that waits for its collection's map, in seconds. They add up to 1 s, since the collection may not exist.
_MAP_PAUSES_S = (0.01, 0.02, 0.04, 0.08, 0.15, 0.3, 0.4)


class Job(Generic[T]):
    """One blocking call. Its outcome is retained even if waits for it are cancelled."""

    _result: T

    def __init__(self, work: Callable[[], T]) -> None:
        self.cancellation = Cancellation()
        self._work = work
        self._error: Optional[BaseException] = None
        self._lock = threading.Lock()
        self._is_done = False
        self._waiters: set[asyncio.Future[None]] = set()

    def run(self) -> None:
        try:
            self._result = self.cancellation.run(self._work)
        except Cancelled:
            # A task that cancels its own job never reads the outcome, so only a `close` makes this error visible.
            self._error = ClientClosed("the client is closed")
        except BaseException as error:
            self._error = error

    def finish(self) -> None:
        """Wakes the waiting tasks."""
        with self._lock:
            self._is_done = True
            waiters = list(self._waiters)
        for waiter in waiters:
            # The loop may be closed.
            with suppress(RuntimeError):
                waiter.get_loop().call_soon_threadsafe(_wake, waiter)

    async def ended(self) -> None:
        waiter = asyncio.get_running_loop().create_future()
        with self._lock:
            if self._is_done:
                return
            self._waiters.add(waiter)
        try:
            await waiter
        finally:
            with self._lock:
                self._waiters.discard(waiter)

    def outcome(self) -> T:
        """Returns the call's result, or raises its exception. Call it only after `ended`."""
        if self._error is not None:
            raise self._error
        return self._result


def _wake(waiter: asyncio.Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)


class Workers:
    """Threads that are started on demand: up to `limit` for one lane, and twice as many for all.

    Further jobs queue, one per waiting task. Not bound to an event loop.
    """

    def __init__(self, limit: int) -> None:
        self._max_threads = 2 * limit
        self._is_closed = False
        self.after_fork()
        register(self)

    def after_fork(self) -> None:
        """Discards the parent's threads and jobs."""
        self._changed = threading.Condition()
        self._lanes = Lanes[Job[Any]](self._max_threads)
        # Queued or running.
        self._jobs: set[Job[Any]] = set()
        self._threads = 0

    async def run(self, work: Callable[[], T], find_lane: Callable[[], Lane] = lambda: CONTROL) -> T:
        """Runs `work` on a worker thread. Cancelling the task cancels `work`. Raises ClientClosed, and any error of `work`."""
        lane = find_lane()
        # Earlier calls are loading the map. Without it, this call could queue behind those to a dead shard.
        for pause_s in _MAP_PAUSES_S:
            if lane != UNROUTED or self._has_room(lane):
                break
            await asyncio.sleep(pause_s)
            lane = find_lane()
        job = self.start(work, lane)
        try:
            await job.ended()
        except BaseException:
            job.cancellation.cancel()
            raise
        return job.outcome()

    def _has_room(self, lane: Lane) -> bool:
        with self._changed:
            return self._lanes.has_room(lane)

    def start(self, work: Callable[[], T], lane: Lane = CONTROL) -> Job[T]:
        """Queues `work`. Raises ClientClosed."""
        notice_fork()
        job = Job(work)
        with self._changed:
            if self._is_closed:
                raise ClientClosed("the client is closed")
            if self._lanes.may_start(lane):
                self._ensure_free_thread()
            self._jobs.add(job)
            self._lanes.add(lane, job)
            self._changed.notify()
        return job

    def _ensure_free_thread(self) -> None:
        """One is enough, since a thread that takes a job does the same for the next."""
        if self._threads == self._lanes.running():
            threading.Thread(target=self._serve, name="ruvector-cluster-call", daemon=True).start()
            self._threads += 1

    def _serve(self) -> None:
        while self._serve_one():
            pass

    def _serve_one(self) -> bool:
        with self._changed:
            is_idle = False
            while (taken := self._lanes.take()) is None:
                if (is_idle or self._is_closed) and not self._lanes.has_waiting():
                    self._threads -= 1
                    return False
                is_idle = not self._changed.wait(_IDLE_S)
            if self._is_closed:
                # The other threads may have waited for this job to leave the queue.
                self._changed.notify_all()
            if self._lanes.has_ready():
                # Without a further thread, the job waits for a running one.
                with suppress(RuntimeError):
                    self._ensure_free_thread()
                self._changed.notify()
        lane, job = taken
        job.run()
        with self._changed:
            self._lanes.release(lane)
            self._jobs.discard(job)
        job.finish()
        return True

    def close(self) -> list[Job[Any]]:
        """Cancels all jobs, and returns those that have not finished yet."""
        notice_fork()
        with self._changed:
            self._is_closed = True
            jobs = list(self._jobs)
            for job in jobs:
                job.cancellation.cancel()
            self._changed.notify_all()
        return jobs


async def run_to_end(work: Callable[[], None]) -> None:
    """Runs cleanup on a dedicated thread. It continues even if the task is cancelled."""
    job = Job(work)

    def serve() -> None:
        job.run()
        job.finish()

    threading.Thread(target=serve, name="ruvector-cluster-close", daemon=True).start()
    await job.ended()
    job.outcome()
