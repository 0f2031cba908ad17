"""Validates points and ids, and encodes them for `vector-node`. It does no I/O."""

from __future__ import annotations

import math
import struct
from binascii import b2a_base64
from json.encoder import encode_basestring_ascii
from typing import Any, Callable, Iterable, Iterator, Mapping, NamedTuple, Optional, SupportsFloat, Union

from .errors import ConfigError
from .ids import PointId, id_text
from .model import Point
from .packing import packed
from .paths import encoded
from .scalars import is_missing, plain, plain_cell, to_json

_MAX_ID_BYTES = 512
_VALUE_FORMAT = 1
_METADATA_MEMBER = b',"metadata":'


class Row(NamedTuple):
    """One item of a batch."""

    id: str
    json: bytes
    #: Whether the vector is base64.
    is_packed: bool = False


class PackedPoint(NamedTuple):
    """A point whose vector is known to consist of finite, little-endian 32-bit floats."""

    id: PointId
    vector: memoryview
    metadata: Optional[Mapping[str, Any]]


def point_row(point: Union[Point, PackedPoint]) -> Row:
    """Validates and encodes a point. Raises ConfigError."""
    id, metadata = _id_and_metadata(point)
    if isinstance(point, PackedPoint):
        vector, is_packed = _base64_json(point.vector)
    else:
        vector, is_packed = vector_json(point.vector)
    return Row(id, b'{"id":%b,"vector":%b%b}' % (encode_basestring_ascii(id).encode(), vector, metadata), is_packed)


def stored_value(point: Point) -> bytes:
    """Validates a point, and returns the bytes that a node stores for it. Raises ConfigError."""
    _, metadata = _id_and_metadata(point)
    raw = packed(point.vector)
    if raw is None:
        components = floats(point.vector)
        try:
            raw = struct.pack(f"<{len(components)}f", *components)
        except OverflowError as error:
            raise ConfigError("a component of the vector is too large for a 32-bit float") from error
    return struct.pack("<BI", _VALUE_FORMAT, len(raw) // 4) + raw + metadata.removeprefix(_METADATA_MEMBER)


def vector_json(vector: Iterable[SupportsFloat]) -> tuple[bytes, bool]:
    """Validates and encodes a vector. Returns its JSON, and whether it is base64. Raises ConfigError."""
    raw = packed(vector)
    if raw is None:
        components = floats(vector)
        raw = packed(components)
        if raw is None:
            return checked_json("vector", components), False
    return _base64_json(raw)


def _base64_json(raw: Union[bytes, memoryview]) -> tuple[bytes, bool]:
    return b'"%b"' % b2a_base64(raw, newline=False), True


def check_point(point: Point) -> None:
    """Validates a point like `point_row`, but skips the costly encoding."""
    _id_and_metadata(point)
    vector: Iterable[float] = point.vector
    # An iterator can be read only once.
    if packed(vector) is None and not isinstance(vector, Iterator):
        floats(vector)


def id_row(id: PointId) -> Row:
    """Validates and encodes an id. Raises ConfigError."""
    id = checked_id(id)
    return Row(id, checked_json("id", id))


def checked_id(given: PointId) -> str:
    """Validates a point's id, and returns its string form. Raises ConfigError."""
    if type(given) is str and given.isascii() and 0 < len(given) <= _MAX_ID_BYTES:
        return given
    id = id_text(given)
    if not isinstance(id, str) or not encoded("id", id) or len(id.encode()) > _MAX_ID_BYTES:
        raise ConfigError(f"id is {given!r:.60}: give a string of 1 to {_MAX_ID_BYTES} bytes, an integer or a UUID")
    return id


def floats(vector: Iterable[SupportsFloat]) -> list[float]:
    """Converts a vector to a list of finite floats. Raises ConfigError."""
    try:
        if isinstance(vector, (str, bytes, bytearray, dict, set)):
            raise TypeError(f"it is a {type(vector).__name__}")
        if not isinstance(vector, Iterable) and is_missing(vector):
            raise TypeError("it is missing")
        if getattr(getattr(vector, "dtype", None), "kind", None) == "c":
            raise TypeError("its components are complex")
        components = list(map(float, vector))
    except (TypeError, ValueError, OverflowError) as error:
        cause = f"it has the shape {shape}, so give one row" if len(shape := getattr(vector, "shape", ())) > 1 else error
        raise ConfigError(f"the vector is not a sequence of numbers: {cause}") from error
    if not math.isfinite(sum(components)):
        for index, component in enumerate(components):
            if not math.isfinite(component):
                raise ConfigError(f"vector[{index}] is {component}: give finite numbers")
    return components


def _id_and_metadata(point: Union[Point, PackedPoint]) -> tuple[str, bytes]:
    """The id, and the JSON member for the metadata with its leading comma."""
    if not isinstance(point, (Point, PackedPoint)):
        raise ConfigError(f"it is a {type(point).__name__}: give Point(id, vector, metadata), or a dict with these keys")
    id = checked_id(point.id)
    if point.metadata is None:
        return id, b""
    if type(point.metadata) is not dict and not isinstance(point.metadata, Mapping):
        # A missing cell in a column of dicts.
        if is_missing(point.metadata):
            return id, b""
        raise ConfigError(f"the metadata is a {type(point.metadata).__name__}: give a dict")
    return id, _METADATA_MEMBER + checked_json("metadata", dict(point.metadata), plain_cell)


def checked_json(name: str, value: Any, convert: Callable[[Any], Any] = plain) -> bytes:
    """Encodes compact JSON. Raises ConfigError, which names the part of `name` that can't be encoded."""
    try:
        return to_json(name, value, convert)
    except ValueError as error:
        raise ConfigError(str(error)) from error
