"""Streams any number of points or ids to the data nodes, and tracks which of them are done.

Items are read into a bounded buffer, which is split by primary and sent completely before more are read. So writes to one id stay in
order when its shard moves, and after an error only the items of one buffer have an unknown outcome.
"""

from __future__ import annotations

import re
from collections import deque
from dataclasses import dataclass
from typing import Any, Callable, Iterable, Iterator, MappingView, Optional

from . import cancellation
from .data_caller import DataCall, DataCaller
from .errors import BatchProgress, ClusterError, ConfigError, DataOutcomeUnknown, Refused, Unavailable
from .model import NodeAddr
from .router import Router
from .rows import Row, check_point, checked_id, id_row, point_row

#: Limits for one request. They are far below a node's limits (10,000 rows and 64 MiB), so that a request fits into one attempt's timeout.
MAX_BATCH_ROWS, MAX_BATCH_BYTES = 1_000, 4 << 20

#: The buffer holds this fraction of a request per data node, so that an uneven split rarely needs a second request.
_FILL = 0.9
#: Maximum size of the buffer in requests, regardless of the number of data nodes.
_MAX_BUFFERED_REQUESTS = 16


@dataclass(frozen=True)
class Operation:
    """What a batch does."""

    path: str
    #: The request's field that lists the items.
    field: str
    #: The response field that counts the items. Error summaries also use it as their verb.
    verb: str
    encode: Callable[[Any], Row]
    #: Validates an item without encoding it. Raises the same errors as `encode`.
    check: Callable[[Any], object]

    def call(self, rows: list[Row]) -> DataCall:
        body = b'{"%b":[%b]}' % (self.field.encode(), b",".join(row.json for row in rows))
        return DataCall("POST", self.path, rows[0].id, body, is_write=True)


PUT = Operation("/v1/vectors", "points", "written", point_row, check_point)
DELETE = Operation("/v1/delete", "ids", "deleted", id_row, checked_id)


class Batch:
    """One call of `put_many` or `delete_many`. Not thread-safe."""

    def __init__(self, operation: Operation, caller: DataCaller, router: Router) -> None:
        self._operation = operation
        self._caller = caller
        self._router = router
        #: The error of a failed request. Nothing is sent after it.
        self.failure: Optional[ClusterError] = None
        self._read = 0
        self._done = 0
        # The unacknowledged rows by input position, and the positions of those that may have taken effect.
        self._buffer: dict[int, Row] = {}
        self._unknown: list[int] = []
        self._buffered_bytes = 0
        self._requests = self._requests_to_buffer()
        self._bad_item: Optional[tuple[ConfigError, Optional[str]]] = None

    def run(self, items: Iterable[Any]) -> int:
        """Sends all items, and returns their number."""
        # Only built-in containers: a progress bar that wraps a generator is a Collection too, but can be read only once.
        if isinstance(items, (list, tuple, set, frozenset, dict, deque, MappingView)):
            self._check_all(items)
        try:
            for item in items:
                cancellation.check()
                if self.add(item):
                    self.flush()
        except Exception as error:
            if self.failure is None:
                self.interrupt(error)
            raise
        return self.flush()

    def add(self, item: Any) -> bool:
        """Buffers an item without I/O, and returns whether the buffer is full. Raises ConfigError."""
        try:
            row = self._operation.encode(item)
        except ConfigError as error:
            self._bad_item = error, self._name_item(error, self._read, item)
            raise
        self._buffer[self._read] = row
        self._read += 1
        self._buffered_bytes += len(row.json)
        return len(self._buffer) >= MAX_BATCH_ROWS * self._requests or self._buffered_bytes >= MAX_BATCH_BYTES * self._requests

    def flush(self) -> int:
        """Sends the buffer, and returns how many items are done. Raises ClusterError, with its `batch`."""
        request: list[int] = []
        try:
            for request in self._split():
                self._send(request)
        except ClusterError as error:
            index = self._name_refused(error, request) if isinstance(error, Refused) else None
            self.failure = error
            if isinstance(error, Unavailable) and self._done:
                # Unavailable would claim that nothing was written.
                self.failure = DataOutcomeUnknown(error.waited_s, error.attempts)
            self._attach(self.failure, index, None if index is None else self._buffer[index].id)
            if self.failure is error:
                raise
            raise self.failure from error
        self._buffered_bytes, self._requests = 0, self._requests_to_buffer()
        return self._done

    def interrupt(self, error: Exception) -> None:
        """Handles an invalid item or an exception from the input: attaches the progress to `error`. Raises as `flush` does."""
        # A load that has started writes every item that it has read. Otherwise a failed input must have no effect, especially no delete.
        if self._operation is PUT and self._done:
            self.flush()
        if self._bad_item is not None:
            self._attach(self._bad_item[0], self._read, self._bad_item[1])
        elif hasattr(error, "add_note"):
            error.add_note(self._summary())

    def _check_all(self, items: Iterable[Any]) -> None:
        for index, item in enumerate(items):
            cancellation.check()
            try:
                self._operation.check(item)
            except ConfigError as error:
                self._attach(error, index, self._name_item(error, index, item))
                raise

    def _requests_to_buffer(self) -> float:
        return max(1.0, _FILL * min(len(self._router.held.alive_nodes()), _MAX_BUFFERED_REQUESTS))

    def _split(self) -> Iterator[list[int]]:
        """Yields the input positions for each request. If a shard moves meanwhile, the node forwards its rows."""
        if not self._buffer:
            return
        self._router.wait_for_reload()
        groups: dict[Optional[NodeAddr], list[int]] = {}
        for index, route in zip(self._buffer, self._router.cached_routes([row.id for row in self._buffer.values()])):
            groups.setdefault(route.primary, []).append(index)
        for group in groups.values():
            request, size = list[int](), 0
            for index in group:
                row_bytes = len(self._buffer[index].json)
                if request and (len(request) == MAX_BATCH_ROWS or size + row_bytes > MAX_BATCH_BYTES):
                    yield request
                    request, size = [], 0
                request.append(index)
                size += row_bytes
            yield request

    def _send(self, request: list[int]) -> None:
        def mark_unknown() -> None:
            self._unknown = request

        response = self._caller.call(self._operation.call([self._buffer[index] for index in request]), mark_unknown)
        mark_unknown()
        self._done += response.read_part(self._operation.verb, int)
        self._unknown = []
        for index in request:
            del self._buffer[index]

    def _name_item(self, error: ConfigError, index: int, item: Any) -> Optional[str]:
        """Prefixes the error message with the item's position and id, and returns the id."""
        id = getattr(item, "id", item)
        id = id if isinstance(id, str) else None
        error.args = (f"{self._name(index, id)}: {error}",)
        return id

    def _name_refused(self, error: Refused, request: list[int]) -> Optional[int]:
        """Translates the position in a rejection from the request to the whole input. Returns the rejected item's position."""
        detail, index = re.sub(r"; nothing was \w+$", "", error.detail), None
        named = re.search(rf"\b{self._operation.field}\[(\d+)\]", detail)
        # Nodes of version 0.1.0 don't identify the point.
        length = re.fullmatch(r"a vector has (\d+) components, not (\d+)", detail)
        if named and int(named[1]) < len(request):
            index = request[int(named[1])]
            detail = f"{detail[: named.start(1)]}{index}{detail[named.end(1) :]}"
        elif length:
            index = next((index for index in request if self._buffer[index].components == int(length[2])), None)
            if index is not None:
                name = self._name(index, self._buffer[index].id)
                detail = f"{name}: the vector must have {length[1]} components, but has {length[2]}"
        error.detail, error.args = detail, (f"{error.status} {error.code}: {detail}",)
        return index

    def _name(self, index: int, id: Optional[str]) -> str:
        return f"{self._operation.field}[{index}]" + ("" if id is None else f" (id {id!r:.70})")

    def _attach(self, error: ClusterError, index: Optional[int], id: Optional[str]) -> None:
        unknown = set(self._unknown)
        error.batch = BatchProgress(
            done=self._done,
            resume_at=next(iter(self._buffer), self._read),
            not_done=tuple(row.id for at, row in self._buffer.items() if at not in unknown),
            unknown=tuple(self._buffer[at].id for at in self._unknown),
            bad_index=index,
            bad_id=id,
            summary=self._summary(),
        )

    def _summary(self) -> str:
        verb, first = self._operation.verb, next(iter(self._buffer), self._read)
        if not self._done and not self._unknown:
            return f"nothing was {verb}"
        parts = [f"{verb}: {self._done}"]
        if self._unknown:
            parts.append(f"unknown: {len(self._unknown)}, first {self._name(self._unknown[0], self._buffer[self._unknown[0]].id)}")
        return "; ".join([*parts, f"resume at {self._name(first, self._buffer[first].id if self._buffer else None)}"])
