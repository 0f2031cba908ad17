"""Wraps blocking methods for asyncio. Each wrapper keeps the signature and the docstring, also for type checkers."""

from __future__ import annotations

import functools
import inspect
from itertools import islice
from typing import TYPE_CHECKING, Any, AsyncIterator, Callable, Coroutine, Iterator, TypeVar

from ..scalars import plain
from .lanes import lane_of
from .workers import Workers

if TYPE_CHECKING:
    # Type checkers bundle this module. Python 3.9 lacks both names.
    from typing_extensions import Concatenate, ParamSpec

    P = ParamSpec("P")

T = TypeVar("T")

#: The names of a method's first parameter, if that says which shards the call needs.
_ITEM_PARAMETERS = ("id", "ids", "key", "keys", "points", "rows")


class Mirror:
    """Base class for the asyncio wrapper of a blocking object."""

    def __init__(self, blocking: object, calls: Workers, waits: Workers) -> None:
        self._blocking = blocking
        self._calls = calls
        # A separate pool for long polls and watches, so that they can't block other calls.
        self._waits = waits

    async def _run(self, work: Callable[[], T], items: object = None) -> T:
        """Runs a call in the lane of its `items`, which are an id, ids or points."""
        return await self._calls.run(work, lambda: lane_of(self._blocking, items))


def awaited(method: Callable[Concatenate[Any, P], T]) -> Callable[Concatenate[Mirror, P], Coroutine[Any, Any, T]]:
    """Wraps `method` as a coroutine function."""
    default_wait_ms = (getattr(method, "__kwdefaults__", None) or {}).get("wait_ms")
    first = next(islice(inspect.signature(method).parameters, 1, None), "")

    @functools.wraps(method)
    async def call(self: Mirror, /, *args: P.args, **kwargs: P.kwargs) -> T:
        def work() -> T:
            return method(self._blocking, *args, **kwargs)

        if kwargs.get("wait_ms", default_wait_ms):
            return await self._waits.run(work)
        if first not in _ITEM_PARAMETERS:
            return await self._run(work)
        return await self._run(work, args[0] if args else kwargs.get(first))

    return call


def paged(method: Callable[Concatenate[Any, P], Iterator[T]]) -> Callable[Concatenate[Mirror, P], AsyncIterator[T]]:
    """Wraps a paginated `method` for `async for`. `method` must do I/O only while it is iterated."""

    @functools.wraps(method)
    def call(self: Mirror, /, *args: P.args, **kwargs: P.kwargs) -> AsyncIterator[T]:
        size = plain(kwargs.get("page_size"))
        rows = method(self._blocking, *args, **kwargs)
        return _pages(self, rows, size if isinstance(size, int) and size > 0 else 1_000)

    return call


async def _pages(mirror: Mirror, rows: Iterator[T], page_size: int) -> AsyncIterator[T]:
    while True:
        page = await mirror._run(lambda: list(islice(rows, page_size)))
        for row in page:
            yield row
        if len(page) < page_size:
            return
