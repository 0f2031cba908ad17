"""Validates points and ids, and encodes them for `vector-node`. It does no I/O."""

from __future__ import annotations

import math
from typing import Any, Iterable, Iterator, Mapping, NamedTuple, Optional, SupportsFloat

from .errors import ConfigError
from .model import Point
from .paths import encoded
from .scalars import plain, to_json

_MAX_ID_BYTES = 512


class Row(NamedTuple):
    """One item of a batch."""

    id: str
    json: bytes
    #: The vector's length, or None if the item is only an id.
    components: Optional[int] = None


def point_row(point: Point) -> Row:
    """Validates and encodes a point. Raises ConfigError."""
    id, metadata = _id_and_metadata(point)
    vector = floats(point.vector)
    return Row(id, b'{"id":%b,"vector":%b%b}' % (_json("id", id), _json("vector", vector), metadata), len(vector))


def check_point(point: Point) -> None:
    """Validates a point like `point_row`, but skips the costly encoding."""
    _id_and_metadata(point)
    vector: Iterable[float] = point.vector
    # An iterator can be read only once.
    if not isinstance(vector, Iterator):
        floats(vector)


def id_row(id: str) -> Row:
    """Validates and encodes an id. Raises ConfigError."""
    id = checked_id(id)
    return Row(id, _json("id", id))


def checked_id(given: str) -> str:
    """Validates a vector id. Raises ConfigError."""
    id = given if type(given) is str else plain(given)
    if not isinstance(id, str) or not encoded("id", id) or len(id.encode()) > _MAX_ID_BYTES:
        hint = ", such as str(id)" if isinstance(id, int) else ""
        raise ConfigError(f"id is {given!r:.60}: give a string of 1 to {_MAX_ID_BYTES} bytes{hint}")
    return id


def floats(vector: Iterable[SupportsFloat]) -> list[float]:
    """Converts a vector to a list of finite floats. Raises ConfigError."""
    try:
        if isinstance(vector, (str, bytes, bytearray, dict, set)):
            raise TypeError(f"it is a {type(vector).__name__}")
        components = list(map(float, vector))
    except (TypeError, ValueError, OverflowError) as error:
        raise ConfigError(f"the vector is not a sequence of numbers: {error}") from error
    if not math.isfinite(sum(components)):
        for index, component in enumerate(components):
            if not math.isfinite(component):
                raise ConfigError(f"vector[{index}] is {component}: give finite numbers")
    return components


def _id_and_metadata(point: Point) -> tuple[str, bytes]:
    """The id, and the JSON member for the metadata with its leading comma."""
    if not isinstance(point, Point):
        raise ConfigError(f"it is a {type(point).__name__}: give Point(id, vector, metadata)")
    id = checked_id(point.id)
    if point.metadata is None:
        return id, b""
    if not isinstance(point.metadata, Mapping):
        raise ConfigError(f"the metadata is a {type(point.metadata).__name__}: give a dict")
    return id, b',"metadata":' + _json("metadata", dict(point.metadata))


def _json(name: str, value: Any) -> bytes:
    try:
        return to_json(name, value)
    except ValueError as error:
        raise ConfigError(str(error)) from error
