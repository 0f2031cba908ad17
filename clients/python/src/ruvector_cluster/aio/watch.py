"""A watch for `async for`."""

from __future__ import annotations

import weakref
from functools import partial
from types import TracebackType
from typing import AsyncIterator, Optional

from ..changes import WatchEvent
from ..errors import ClientClosed
from ..watch import Watch
from .workers import Job, Workers


class AsyncWatch(AsyncIterator[WatchEvent]):
    """The asyncio form of `Watch`, created by `AsyncClient.watch`. Only one task may iterate. Any task may call `close`.

    A cancelled wait loses no event: the next wait returns it. The watch closes itself when it is garbage collected. It does not
    survive a fork.
    """

    def __init__(self, watch: Watch, workers: Workers) -> None:
        #: The revision of the last returned event, or `from_revision` before the first.
        self.revision: Optional[int] = watch.revision
        self._watch = watch
        self._workers = workers
        self._reading: Optional[Job[Optional[WatchEvent]]] = None
        self._is_awaited = False
        self._close = weakref.finalize(self, watch.close)

    async def __anext__(self) -> WatchEvent:
        if self._is_awaited:
            raise RuntimeError("another task is waiting for this watch: give each task its own watch")
        self._is_awaited = True
        try:
            event = await self._next() if self._close.alive else None
        except ClientClosed:
            event = None
        finally:
            self._is_awaited = False
        if event is None:
            raise StopAsyncIteration
        self.revision = event.revision
        return event

    async def _next(self) -> Optional[WatchEvent]:
        # The job must not refer to `self`, or a dropped watch would stay open.
        job = self._reading = self._reading or self._workers.start(partial(_read, self._watch))
        await job.ended()
        self._reading = None
        return job.outcome()

    async def close(self) -> None:
        """Ends the watch and closes its connection. Idempotent."""
        self._close()
        if self._reading is not None:
            self._reading.cancellation.cancel()
            await self._reading.ended()

    async def __aenter__(self) -> AsyncWatch:
        return self

    async def __aexit__(
        self, kind: Optional[type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        await self.close()


def _read(watch: Watch) -> Optional[WatchEvent]:
    return next(watch, None)
