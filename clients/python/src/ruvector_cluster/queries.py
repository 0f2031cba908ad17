"""Validates and encodes searches for `vector-node`. It does no I/O."""

from __future__ import annotations

import math
from typing import Any, Iterable, Iterator, Mapping, NamedTuple

from .batch import MAX_BATCH_BYTES
from .errors import ConfigError
from .filters import filter_members
from .model import Search
from .paths import number
from .rows import checked_json, vector_json
from .scalars import as_printed, plain

#: A node's limits for one request: the number of searches, and the sum of their `k`.
_MAX_SEARCHES, _MAX_HITS = 100, 10_000


class Query(NamedTuple):
    """An encoded search."""

    json: bytes
    k: int


def query_of(search: Search) -> Query:
    """Validates and encodes a search. Raises ConfigError."""
    if not isinstance(search, Search):
        raise ConfigError(f"it is a {type(search).__name__}: give Search(vector, k)")
    vector, _ = vector_json(search.vector)
    k = number("k", search.k)
    options: dict[str, Any] = {"k": k}
    fields = fields_of(with_metadata=search.with_metadata, with_vector=search.with_vector)
    if fields:
        options["with"] = fields
    if search.exact:
        options["exact"] = True
    if search.ef is not None:
        options["ef"] = number("ef", search.ef)
    if search.max_score is not None:
        options["max_score"] = _checked_score(search.max_score)
    json = object_json([b'"vector":' + vector, *members_of(options), *filter_members(search.filter)])
    return Query(json, k)


def _checked_score(given: float) -> float:
    score = plain(as_printed(given))
    if not isinstance(score, (int, float)) or isinstance(score, bool) or not math.isfinite(score):
        raise ConfigError(f"max_score is {given!r:.60}: give a finite number")
    return score


def queries_of(searches: Iterable[Search]) -> list[Query]:
    """Like `query_of` for each search. An error names its position."""
    if not isinstance(searches, Iterable):
        raise ConfigError(f"searches is a {type(searches).__name__}: give a list of Search(vector, k)")
    queries = list[Query]()
    for search in searches:
        try:
            queries.append(query_of(search))
        except ConfigError as error:
            raise ConfigError(f"searches[{len(queries)}]: {error}") from error
    return queries


def requests_of(queries: list[Query]) -> Iterator[list[Query]]:
    """Splits `queries` into requests within a node's limits, in order."""
    request, hits, size = list[Query](), 0, 0
    for query in queries:
        if request and (len(request) == _MAX_SEARCHES or hits + query.k > _MAX_HITS or size + len(query.json) > MAX_BATCH_BYTES):
            yield request
            request, hits, size = [], 0, 0
        request.append(query)
        hits += query.k
        size += len(query.json)
    if request:
        yield request


def fields_of(*, with_metadata: bool, with_vector: bool) -> list[str]:
    """The value of a request's `with`."""
    return [name for name, is_wanted in (("metadata", with_metadata), ("vector", with_vector)) if is_wanted]


def members_of(values: Mapping[str, Any]) -> list[bytes]:
    """Encodes the members of a JSON object. Raises ConfigError."""
    return [b'"%b":%b' % (name.encode(), checked_json(name, value)) for name, value in values.items()]


def object_json(members: list[bytes]) -> bytes:
    return b"{%b}" % b",".join(members)
