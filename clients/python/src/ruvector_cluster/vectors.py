"""The methods for `vector-node`'s HTTP API. `rows` encodes the arguments, `batch` streams batches, and `data_caller` sends requests."""

from __future__ import annotations

from typing import Any, Iterable, Mapping, Optional, SupportsFloat

from .batch import DELETE, PUT, Batch, Operation
from .batch import MAX_BATCH_BYTES as MAX_BATCH_BYTES
from .batch import MAX_BATCH_ROWS as MAX_BATCH_ROWS
from .data_caller import DataCall, DataCaller
from .errors import ConfigError
from .model import Hit, Point
from .paths import Consistency, consistency_of, encoded, number
from .router import Router
from .rows import checked_id, floats, point_row
from .scalars import to_json


class Vectors:
    """`Client.vectors`, for clusters whose data nodes run `vector-node`. Calls are retried across migrations and failovers.

    All methods may raise Refused, Unavailable, BadAnswer, UnknownHash, ConfigError and ClientClosed. Writes may also raise
    DataOutcomeUnknown.
    """

    def __init__(self, caller: DataCaller, router: Router) -> None:
        self._caller = caller
        self._router = router

    def put(self, id: str, vector: Iterable[SupportsFloat], metadata: Optional[Mapping[str, Any]] = None) -> None:
        """Writes or replaces a vector. Returns once every in-sync copy has it on disk."""
        id = checked_id(id)
        try:
            row = point_row(Point(id, floats(vector), metadata))
        except ConfigError as error:
            raise ConfigError(f"point {id!r}: {error}") from error
        self._caller.call(PUT.call([row])).read_part(PUT.verb, int)

    def put_many(self, points: Iterable[Point]) -> int:
        """Writes any number of points, and returns how many were given. If several have the same id, the last one wins.

        Points are sent while `points` is consumed, so memory use is bounded. The call is not atomic. An error names the point, its
        `batch` says what was written, and retrying the call is safe. `deadline` applies to each request.
        """
        return self._batch(PUT).run(points)

    def get(self, id: str, *, consistency: Consistency = "linearizable") -> Optional[Point]:
        """Reads a vector from its shard's primary. Returns None if it does not exist.

        With `consistency="stale"`, any in-sync copy serves the read. The result may then lack the latest writes, or show one that is
        not acknowledged yet. The client's own `consistency` option applies only to reads from the control nodes.
        """
        id = checked_id(id)
        response = self._caller.call(_read("GET", _path(id), id, None, consistency))
        return None if response.status == 404 else response.read(Point)

    def delete(self, id: str) -> None:
        """Deletes a vector. A missing vector is not an error."""
        id = checked_id(id)
        self._caller.call(DataCall("DELETE", _path(id), id, is_write=True))

    def delete_many(self, ids: Iterable[str]) -> int:
        """Deletes any number of vectors, and returns how many ids were given. Streams and fails as `put_many`."""
        if isinstance(ids, str):
            raise ConfigError(f"ids is {ids!r}: give a list of ids, or call `delete`")
        return self._batch(DELETE).run(ids)

    def search(self, vector: Iterable[SupportsFloat], k: int, *, consistency: Consistency = "linearizable") -> tuple[Hit, ...]:
        """Returns the `k` nearest vectors across all shards, nearest first. `k` is at most 10,000. `consistency` is as for `get`."""
        body = to_json("search", {"vector": floats(vector), "k": number("k", k)})
        response = self._caller.call(_read("POST", "/v1/search", None, body, consistency))
        hits: tuple[Hit, ...] = response.read_part("results", tuple[Hit, ...])
        return hits

    def _batch(self, operation: Operation) -> Batch:
        return Batch(operation, self._caller, self._router)


def _read(method: str, path: str, key: Optional[str], body: Optional[bytes], consistency: str) -> DataCall:
    is_stale = consistency_of(consistency) == "stale"
    return DataCall(method, f"{path}?consistency=stale" if is_stale else path, key, body, is_stale=is_stale)


def _path(id: str) -> str:
    return f"/v1/vectors/{encoded('id', id)}"
