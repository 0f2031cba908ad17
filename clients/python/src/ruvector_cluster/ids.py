"""Converts integers and UUIDs to the strings that identify points. It does no I/O, and validates nothing."""

from __future__ import annotations

from typing import Any, SupportsIndex, Union
from uuid import UUID

from .scalars import plain

#: An id as an argument. `SupportsIndex` covers `int` and the integers of numpy. Responses always have strings.
PointId = Union[str, SupportsIndex, UUID]


def id_text(given: Any) -> Any:
    """Returns the string form of a string, an integer or a UUID. Other values are returned unchanged, also booleans and floats."""
    if type(given) is str:
        return given
    if isinstance(given, UUID):
        return str(given)
    value = plain(given)
    if isinstance(value, int) and not isinstance(value, bool):
        # The `str` of a subclass, such as an enumeration, may be a name.
        return str(int(value))
    return value if isinstance(value, str) else given


def is_one_id(ids: object) -> bool:
    """Returns whether to treat it as one id, valid or not. Iterating over bytes or a DataFrame would yield ids that nobody meant."""
    return isinstance(ids, (str, bytes, bytearray, int, float, UUID, type(None))) or getattr(ids, "ndim", 1) != 1
