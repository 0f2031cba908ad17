"""Sends the read requests of `vector-node` that span shards, and decodes their responses."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any, Iterator, Mapping, Optional, Sequence

from .binding import Binding
from .caller import Success
from .data_caller import DataCall
from .decode import Extra, extra_field
from .errors import BadAnswer, DataLost, Refused, TooLarge
from .model import Hit, Page, Point, SearchResult
from .paths import consistency_of
from .queries import Query, members_of, object_json, requests_of

#: Ids for one request of `get_many`. At 1,536 dimensions, their points are still within a node's limit of 64 MiB.
_IDS_PER_REQUEST = 1_000


@dataclass(frozen=True)
class _Stored:
    """A point in a response, which may lack the vector."""

    id: str
    vector: Sequence[float] = ()
    metadata: Optional[Mapping[str, Any]] = None
    extra: Extra = extra_field()


@dataclass(frozen=True)
class _Searched:
    """The response to one search."""

    results: tuple[Hit, ...]
    shards_searched: int
    shards_missing: tuple[int, ...] = ()
    lost: tuple[str, ...] = ()
    extra: Extra = extra_field()


def read_call(method: str, path: str, key: Optional[str], body: Optional[bytes], consistency: str) -> DataCall:
    """Builds a read request. Raises ConfigError."""
    is_stale = consistency_of(consistency) == "stale"
    return DataCall(method, f"{path}?consistency=stale" if is_stale else path, key, body, is_stale=is_stale)


def lost_in(response: Success) -> tuple[str, ...]:
    """Returns the ids that a data node has skipped, because no copy has them intact."""
    has_lost = isinstance(response.data, dict) and "lost" in response.data
    lost: tuple[str, ...] = response.read_part("lost", tuple[str, ...]) if has_lost else ()
    return lost


def require_complete(lost: Sequence[str], *, is_partial: bool) -> None:
    """Raises DataLost if a read has skipped ids, and its caller has not asked for a partial result."""
    if lost and not is_partial:
        raise DataLost(lost, "to read without them, pass partial=True, or call `search_partial`")


class Lookups:
    """The reads of one call of `Vectors`. Its methods raise as `Binding.call` does, and BadAnswer."""

    def __init__(self, caller: Binding, consistency: str) -> None:
        self._caller = caller
        self._consistency = consistency_of(consistency)

    def search(self, query: Query) -> tuple[Hit, ...]:
        response = self._caller.call(read_call("POST", "/v1/search", None, query.json, self._consistency))
        require_complete(lost_in(response), is_partial=False)
        hits: tuple[Hit, ...] = response.read_part("results", tuple[Hit, ...])
        return hits

    def search_partial(self, query: Query) -> SearchResult:
        try:
            return self._search_batch([query], is_partial=True)[0]
        except Refused as error:
            if error._refusal.index_in("searches", 1) is not None:
                error.reword(error._refusal.cause)
            raise

    def search_many(self, queries: list[Query], *, is_partial: bool) -> tuple[SearchResult, ...]:
        results = list[SearchResult]()
        for request in requests_of(queries):
            try:
                results += self._search_batch(request, is_partial=is_partial)
            except Refused as error:
                position = error._refusal.index_in("searches", len(request))
                if position is not None:
                    error.reword(f"searches[{len(results) + position}]: {error._refusal.cause}")
                raise
        return tuple(results)

    def _search_batch(self, queries: list[Query], *, is_partial: bool) -> list[SearchResult]:
        members = [b'"searches":[%b]' % b",".join(query.json for query in queries), *members_of({"partial": is_partial})]
        call = self._call("/v1/search/batch", members, is_slow=is_partial or len(queries) > 1)
        response = self._caller.call(replace(call, is_urgent=is_partial))
        searched: tuple[_Searched, ...] = response.read_part("searches", tuple[_Searched, ...])
        if len(searched) != len(queries):
            raise BadAnswer(response.url, f"field `searches`: its length is {len(searched)}, not {len(queries)}")
        for one in searched:
            require_complete(one.lost, is_partial=is_partial)
        return [SearchResult(one.results, one.shards_searched, one.shards_missing, one.extra, one.lost) for one in searched]

    def get_many(self, ids: list[str], fields: list[str]) -> Iterator[Point]:
        for id in ids:
            self._caller.check_id(id)
        start, size = 0, _IDS_PER_REQUEST
        while request := ids[start : start + size]:
            try:
                response = self._caller.call(self._call("/v1/get", members_of({"ids": request, "with": fields}), is_slow=False))
            except TooLarge:
                if len(request) == 1:
                    raise
                size = len(request) // 2
                continue
            yield from _points(response)
            start += len(request)

    def count(self, members: list[bytes], *, is_partial: bool) -> int:
        response = self._caller.call(self._call("/v1/count", members, is_slow=bool(members)))
        require_complete(lost_in(response), is_partial=is_partial)
        count: int = response.read_part("count", int)
        return count

    def page(self, members: list[bytes], cursor: Optional[str]) -> Page:
        position = [] if cursor is None else members_of({"cursor": cursor})
        response = self._caller.call(self._call("/v1/scroll", [*members, *position], is_slow=True))
        return Page(_points(response), response.read_part("next_cursor", Optional[str]), lost_in(response))

    def scroll(self, members: list[bytes], cursor: Optional[str], *, is_partial: bool) -> Iterator[Point]:
        while True:
            page = self.page(members, cursor)
            require_complete(page.lost, is_partial=is_partial)
            yield from page.points
            if page.next_cursor is None:
                return
            cursor = page.next_cursor

    def _call(self, path: str, members: list[bytes], *, is_slow: bool) -> DataCall:
        return replace(read_call("POST", path, None, object_json(members), self._consistency), is_slow=is_slow)


def _points(response: Success) -> tuple[Point, ...]:
    return tuple(Point(one.id, one.vector, one.metadata, one.extra) for one in response.read_part("points", tuple[_Stored, ...]))
