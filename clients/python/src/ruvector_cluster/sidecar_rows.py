"""The methods for `ruvector-sidecar`'s HTTP API. The module `sidecar` is for the program on its other side."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any, Iterable, Iterator, Mapping, Optional, Union

from .batch import Operation, is_container
from .data_caller import DataCall
from .errors import ConfigError
from .handle import Handle
from .ids import PointId, id_text, is_one_id
from .lookups import read_call, require_complete
from .model import QueryResult
from .paths import Consistency, encoded, number
from .queries import members_of, object_json
from .rows import Row, checked_id, checked_json, id_row
from .scalars import plain_cell


class Rows(Handle):
    """The rows of one collection, for clusters whose data nodes run `ruvector-sidecar`: `Client.rows_in`.

    A row is a key with any JSON value. Keys, retries, aliases and errors are as for the ids and calls of `Vectors`. A request during
    which the sidecar's program fails is not retried, since it may be the cause: it raises Refused with the code `program_failed`.
    """

    def partition(self, name: PointId) -> Rows:
        """Returns the same calls for only one partition, as `Vectors.partition` does."""
        return self._narrowed(name)

    def put(self, key: PointId, value: Any) -> None:
        """Writes or replaces a row. Returns once every in-sync copy has it on disk."""
        self._binding().call(_PUT.call([_encoded_row((key, value))])).read_part(_PUT.verb, int)

    def put_many(self, rows: Union[Mapping[Any, Any], Iterable[tuple[PointId, Any]]]) -> int:
        """Writes a dict, or any number of (key, value), and returns how many were given. Streams and fails as `Vectors.put_many`."""
        pairs = rows.items() if isinstance(rows, Mapping) else rows
        return self._run_batch(_PUT, lambda: pairs, is_repeatable=is_container(pairs))

    def get(self, key: PointId, default: Any = None, *, consistency: Consistency = "linearizable") -> Any:
        """Returns a row's value, or `default` if the row does not exist. `consistency` is as for `Vectors.get`."""
        key = checked_id(key)
        call = read_call("GET", f"/v1/rows/{encoded('key', key)}", key, None, consistency)
        response = self._binding().call(replace(call, needs_sidecar=True))
        return default if response.status == 404 else response.read(_Stored).value

    def delete(self, key: PointId) -> None:
        """Deletes a row. A missing row is not an error."""
        self._binding().call(_DELETE.call([id_row(key)])).read_part(_DELETE.verb, int)

    def delete_many(self, keys: Iterable[PointId]) -> int:
        """Deletes any number of rows, and returns how many keys were given. Streams and fails as `put_many`."""
        if is_one_id(keys):
            raise ConfigError(f"keys is {keys!r}: give a list of keys, or call `delete`")
        return self._run_batch(_DELETE, lambda: keys, is_repeatable=is_container(keys))

    def delete_all(self, *, deadline: float = 3_600.0) -> int:
        """Deletes every row of the partition, and returns their number. Runs and fails as `Vectors.delete_where`."""
        if self._partition is None:
            raise ConfigError("a sidecar can't delete all rows of a collection: call `partition` first, or drop the collection")
        return self._change_matching(DataCall("POST", _DELETE.path, None, b"{}", is_write=True, needs_sidecar=True), "deleted", deadline)

    def query(
        self, query: Any, *, top: Optional[int] = None, partial: bool = False, consistency: Consistency = "linearizable"
    ) -> QueryResult:
        """Passes `query` to the program of each shard.

        `top` merges their lists of `{"key": ..., "score": ...}` into that many hits with the lowest scores. `partial` leaves out the
        shards that can't answer, and the rows that no copy has intact. Otherwise such rows cause DataLost.
        """
        fields = {"query": query, "partial": bool(partial)}
        if top is not None:
            fields["top"] = number("top", top)
        result = self._binding().call(_slow_read("/v1/query", fields, consistency)).read(QueryResult)
        require_complete(result.lost, is_partial=bool(partial))
        return result

    def scroll(
        self, *, page_size: int = 1_000, partial: bool = False, consistency: Consistency = "linearizable"
    ) -> Iterator[tuple[str, Any]]:
        """Iterates over all (key, value) in ascending order of key, as `Vectors.scroll` does."""
        binding, fields = self._binding(), dict[str, Any](limit=number("page_size", page_size))
        while True:
            page = binding.call(_slow_read("/v1/scroll", fields, consistency)).read(_Page)
            require_complete(page.lost, is_partial=bool(partial))
            yield from ((row.key, row.value) for row in page.rows)
            if page.next_cursor is None:
                return
            fields["cursor"] = page.next_cursor


@dataclass(frozen=True)
class _Stored:
    key: str
    value: Any


@dataclass(frozen=True)
class _Page:
    rows: tuple[_Stored, ...]
    next_cursor: Optional[str]
    lost: tuple[str, ...] = ()


class _RowOperation(Operation):
    def call(self, rows: list[Row]) -> DataCall:
        return replace(super().call(rows), needs_sidecar=True)


def _slow_read(path: str, fields: Mapping[str, Any], consistency: str) -> DataCall:
    """A sidecar gives its program more time than the client's default timeout."""
    return replace(read_call("POST", path, None, object_json(members_of(fields)), consistency), needs_sidecar=True, is_slow=True)


def _is_pair(item: object) -> bool:
    return isinstance(item, (tuple, list)) and len(item) == 2


def _encoded_row(pair: Any) -> Row:
    if not _is_pair(pair):
        raise ConfigError(f"it is {pair!r:.60}: give (key, value)")
    key = id_row(pair[0])
    return Row(key.id, b'{"key":%b,"value":%b}' % (key.json, checked_json("value", pair[1], plain_cell)))


_PUT = _RowOperation("/v1/rows", "rows", "written", _encoded_row, _encoded_row, lambda pair: pair[0] if _is_pair(pair) else None)
_DELETE = _RowOperation("/v1/delete", "keys", "deleted", id_row, checked_id, id_text)
