"""Streams any number of points or ids to the data nodes, and tracks which of them are done.

Items are read into a bounded buffer, which is split by primary. Up to 4 requests are in flight. The last requests of a large buffer
stay in flight while the next buffer is read, so that the client and the nodes work at the same time.

Invariants:
- Requests start in order, and none starts while another with one of its ids is in flight. So writes to one id stay in order, also when
  its shard moves or splits.
- After a failure no request starts, and reading stops with the current item. The requests in flight finish before the error is raised,
  so its progress is final.
- A batch succeeds only if one collection has acknowledged all its requests.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Callable, Iterable, Iterator, MappingView, NoReturn, Optional

from . import cancellation
from .binding import Binding
from .caller import Success
from .data_caller import DataCall
from .errors import BatchProgress, ClusterError, CollectionChanged, ConfigError, DataOutcomeUnknown, Refused, Unavailable
from .ids import id_text
from .model import NodeAddr
from .records import Columns
from .router import Router
from .rows import Row, check_point, checked_id, id_row, point_row
from .sending import Sending

#: Limits for one request. They are far below a node's limits (10,000 rows and 64 MiB), so that a request fits into one attempt's timeout.
MAX_BATCH_ROWS, MAX_BATCH_BYTES = 1_000, 4 << 20

#: The buffer holds this fraction of a request per data node, so that an uneven split rarely needs a second request.
_FILL = 0.9
#: Maximum size of the buffer in requests, regardless of the number of data nodes.
_MAX_BUFFERED_REQUESTS = 16

#: Enough to keep the nodes busy while one request waits for a disk.
_MAX_IN_FLIGHT = 4
#: A request or buffer of this size is part of a bulk load. That is about 128 vectors of 384 dimensions.
_LARGE_BYTES = 256 << 10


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
    #: Finds the id of an item that may be invalid, for an error message.
    id_of: Callable[[Any], object]

    @property
    def is_load(self) -> bool:
        return self.field in ("points", "rows")

    @property
    def is_write(self) -> bool:
        return True

    def count(self, response: Success) -> int:
        """Returns how many items a request has changed. Called from several threads. Raises BadAnswer."""
        done: int = response.read_part(self.verb, int)
        return done

    def call(self, rows: list[Row]) -> DataCall:
        body = b'{"%b":[%b]}' % (self.field.encode(), b",".join(row.json for row in rows))
        # A node delays a bulk load for up to 5 s while its index catches up.
        is_slow = len(body) >= _LARGE_BYTES and any(row.is_packed for row in rows)
        return DataCall("POST", self.path, rows[0].id, body, is_write=True, is_slow=is_slow, is_divisible=True)


def put_of(columns: Columns) -> Operation:
    """Returns the operation that writes points, and records with these columns."""

    def encode(item: Any) -> Row:
        return point_row(columns.point_of(item))

    return Operation("/v1/vectors", "points", "written", encode, lambda item: check_point(columns.point_of(item)), columns.id_of)


PUT = Operation("/v1/vectors", "points", "written", point_row, check_point, lambda point: point.id)
DELETE = Operation("/v1/delete", "ids", "deleted", id_row, checked_id, id_text)


def is_container(items: object) -> bool:
    """Only built-in containers: a progress bar that wraps a generator is a Collection too, but can be read only once."""
    return isinstance(items, (list, tuple, range, set, frozenset, dict, deque, MappingView))


class Batch:
    """One call of `put_many`, `put_array`, `delete_many` or `update`. Only `abandon` is thread-safe."""

    def __init__(self, operation: Operation, caller: Binding, router: Router) -> None:
        self._operation = operation
        self._caller = caller
        self._router = router
        #: The error that ended the batch. Nothing is sent after it.
        self.failure: Optional[BaseException] = None
        self._read = 0
        self._done = 0
        # The unacknowledged rows by input position, and the positions of those that may have taken effect.
        self._buffer: dict[int, Row] = {}
        self._unknown: list[int] = []
        # The rows from this position on have not been sent, and have this size.
        self._unsent_from = 0
        self._unsent_bytes = 0
        self._in_flight: deque[Sending] = deque()
        self._failed: list[Sending] = []
        self._requests = self._requests_to_buffer()
        self._bad_item: Optional[tuple[ConfigError, Optional[str]]] = None

    def run(self, items: Iterable[Any]) -> int:
        """Sends all items, and returns their number."""
        if is_container(items):
            self._check_all(items)
        try:
            for item in items:
                cancellation.check()
                if self.add(item):
                    self.send()
            return self.flush()
        except Exception as error:
            if self.failure is None:
                self.interrupt(error)
            raise
        finally:
            self.abandon()

    def add(self, item: Any) -> bool:
        """Buffers an item without I/O, and returns whether to call `send`: the buffer is full, or a request has failed.

        Raises ConfigError.
        """
        try:
            row = self._operation.encode(item)
            self._caller.check_id(row.id)
        except ConfigError as error:
            self._bad_item = error, self._name_item(error, self._read, item)
            raise
        self._buffer[self._read] = row
        self._read += 1
        self._unsent_bytes += len(row.json)
        if self._has_failed():
            return True
        return self._read - self._unsent_from >= MAX_BATCH_ROWS * self._requests or self._unsent_bytes >= MAX_BATCH_BYTES * self._requests

    def send(self) -> None:
        """Sends a full buffer. Requests may still be in flight afterwards. Raises as `flush` does."""
        self._send(reads_ahead=self._operation.is_load and self._unsent_bytes >= _LARGE_BYTES)

    def flush(self) -> int:
        """Sends the buffer, waits for all requests, and returns how many items are done. Raises ClusterError, with its `batch`."""
        self._send(reads_ahead=False)
        return self._done

    def abandon(self) -> None:
        """Cancels the requests in flight, without blocking."""
        for sending in self._in_flight.copy():
            sending.cancel()

    def interrupt(self, error: Exception) -> None:
        """Handles an invalid item or an exception from the input: attaches the progress to `error`. Raises as `flush` does."""
        # A load that has started writes every item that it has read. Otherwise a failed input must have no effect, especially no delete.
        if self._operation.is_load and self._unsent_from:
            self.flush()
        if self._bad_item is not None:
            self._attach(self._bad_item[0], self._read, self._bad_item[1])
        elif isinstance(error, ConfigError) and error.batch is None:
            self._attach(error, None, None)
        elif hasattr(error, "add_note"):
            error.add_note(self._summary())

    def _send(self, *, reads_ahead: bool) -> None:
        try:
            try:
                if not self._has_failed():
                    self._start_requests(reads_ahead=reads_ahead)
            except ClusterError as error:
                self._wait_for_all()
                self._raise(error, [])
            if not reads_ahead or self._has_failed():
                self._wait_for_all()
            # A change of the collection comes first, since it voids the progress that any other error would report.
            for failed in sorted(self._failed, key=lambda failed: not isinstance(failed.error, CollectionChanged)):
                assert failed.error is not None
                self._raise(failed.error, failed.positions)
        except BaseException as error:
            self.failure = error
            self.abandon()
            raise

    def _start_requests(self, *, reads_ahead: bool) -> None:
        requests = list(self._split())
        self._unsent_from, self._unsent_bytes, self._requests = self._read, 0, self._requests_to_buffer()
        for positions in requests:
            rows = [self._buffer[index] for index in positions]
            sending = Sending(positions, frozenset(row.id for row in rows), partial(self._request, rows))
            while len(self._in_flight) == _MAX_IN_FLIGHT or any(not sending.ids.isdisjoint(other.ids) for other in self._in_flight):
                self._wait_for_oldest()
            if self._has_failed():
                return
            self._in_flight.append(sending)
            # Another thread cancels the call and then abandons the batch. Either it finds this request, or this check raises.
            cancellation.check()
            if len(requests) == 1 and not reads_ahead:
                sending.run()
            else:
                sending.start()

    def _request(self, rows: list[Row], note_unknown: Callable[[], None]) -> int:
        response = self._caller.call(self._operation.call(rows), note_unknown)
        # The response may be invalid.
        note_unknown()
        return self._operation.count(response)

    def _has_failed(self) -> bool:
        return bool(self._failed) or any(sending.error is not None for sending in self._in_flight)

    def _wait_for_all(self) -> None:
        while self._in_flight:
            self._wait_for_oldest()

    def _wait_for_oldest(self) -> None:
        self._in_flight[0].wait()
        sending = self._in_flight.popleft()
        if sending.error is None:
            self._done += sending.done
            for index in sending.positions:
                del self._buffer[index]
        else:
            self._failed.append(sending)
            if sending.may_be_done:
                self._unknown = sorted(self._unknown + sending.positions)

    def _raise(self, error: BaseException, request: list[int]) -> NoReturn:
        """Raises the error of a request, with the progress of the whole batch."""
        if not isinstance(error, ClusterError):
            raise error
        if isinstance(error, CollectionChanged):
            self._attach(error, None, None)
            assert error.batch is not None
            summary = f"some items were {self._operation.verb} in each collection; resume at {self._name(0, None)}"
            error.batch = replace(error.batch, resume_at=0, summary=summary)
            raise error
        if isinstance(error, Unavailable) and self._operation.is_write and (self._done or self._unknown):
            # Unavailable would claim that nothing was written.
            unknown = DataOutcomeUnknown(error.waited_s, error.attempts)
            self._attach(unknown, None, None)
            raise unknown from error
        index = self._name_refused(error, request) if isinstance(error, Refused) else None
        self._attach(error, index, None if index is None else self._buffer[index].id)
        raise error

    def _check_all(self, items: Iterable[Any]) -> None:
        for index, item in enumerate(items):
            cancellation.check()
            try:
                self._operation.check(item)
                if self._caller.partition is not None:
                    self._caller.check_id(id_text(self._operation.id_of(item)))
            except ConfigError as error:
                self._attach(error, index, self._name_item(error, index, item))
                raise

    def _requests_to_buffer(self) -> float:
        return max(1.0, _FILL * min(len(self._router.held.alive_nodes()), _MAX_BUFFERED_REQUESTS))

    def _split(self) -> Iterator[list[int]]:
        """Yields the input positions for each request. If a shard moves or splits meanwhile, the node forwards its rows."""
        for group in self._unsent_by_primary():
            request, size = list[int](), 0
            for index in group:
                row_bytes = len(self._buffer[index].json)
                if request and (len(request) == MAX_BATCH_ROWS or size + row_bytes > MAX_BATCH_BYTES):
                    yield request
                    request, size = [], 0
                request.append(index)
                size += row_bytes
            yield request

    def _unsent_by_primary(self) -> Iterable[list[int]]:
        unsent = range(self._unsent_from, self._read)
        if not unsent:
            return []
        self._router.wait_for_reload()
        collection = self._caller.collection
        self._router.cached_routes([], collection)
        key_space = self._router.held.key_space(collection)
        if key_space is None:
            # The collection may be newer than the map. Any data node can tell.
            return [list(unsent)]
        ids = [self._buffer[index].id for index in unsent]
        shards = key_space.shards_of(ids)
        # A route costs more than a hash, so only one id of each shard is routed.
        samples = dict(zip(shards, ids))
        groups: dict[Optional[NodeAddr], list[int]] = {}
        primaries = [route.primary for route in self._router.cached_routes(list(samples.values()), collection)] or [None] * len(samples)
        group_of = {shard: groups.setdefault(primary, []) for shard, primary in zip(samples, primaries)}
        for index, shard in zip(unsent, shards):
            group_of[shard].append(index)
        return groups.values()

    def _name_item(self, error: ConfigError, index: int, item: Any) -> Optional[str]:
        """Prefixes the error message with the item's position and id, and returns the id."""
        id = id_text(self._operation.id_of(item))
        id = id if isinstance(id, str) else None
        error.args = (f"{self._name(index, id)}: {error}",)
        return id

    def _name_refused(self, error: Refused, request: list[int]) -> Optional[int]:
        """Translates the position in a rejection from the request to the whole input. Returns the rejected item's position."""
        refusal = error._refusal
        position = refusal.index_in(self._operation.field, len(request))
        if position is None:
            # The batch's summary says what was done.
            error.reword(refusal.cause)
            return None
        index = request[position]
        error.reword(f"{self._name(index, self._buffer[index].id)}: {refusal.cause}")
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
