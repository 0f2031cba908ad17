"""Encodes filters for `vector-node`, which validates their operators. It does no I/O."""

from __future__ import annotations

import json
from typing import Any, Mapping, Optional

from .errors import ConfigError
from .ids import id_text
from .model import Filter
from .rows import checked_json
from .scalars import plain_value

_RANGE_OPERATORS = ("$gt", "$gte", "$lt", "$lte")


def filter_members(filter: Optional[Filter]) -> list[bytes]:
    """Encodes a request's `filter` member, if there is a filter. Raises ConfigError."""
    if filter is None:
        return []
    if not isinstance(filter, Mapping):
        raise ConfigError(f"filter is a {type(filter).__name__}: give a dict, such as {{'year': {{'$gte': 2020}}}}")
    encoded = checked_json("filter", filter, plain_value)
    if b'"$id"' in encoded:
        # The decoded copy has only plain values.
        encoded = checked_json("filter", _with_text_ids(json.loads(encoded)))
    return [b'"filter":' + encoded]


def selector_members(filter: Filter, instead: str) -> list[bytes]:
    """Like `filter_members`, for a request that changes the matching points. `instead` is the method that changes all points."""
    members = filter_members(filter)
    if not filter:
        raise ConfigError(f"filter is {filter!r}, which matches every point: give a condition, or call `{instead}`")
    return members


def _with_text_ids(filter: Any) -> Any:
    """Converts the integers in conditions on `$id` to strings."""
    if isinstance(filter, list):
        return list(map(_with_text_ids, filter))
    if isinstance(filter, dict):
        for key, value in filter.items():
            if key == "$id":
                filter[key] = _id_condition(value)
            elif key in ("$and", "$or", "$not"):
                filter[key] = _with_text_ids(value)
    return filter


def _id_condition(condition: Any) -> Any:
    if isinstance(condition, list):
        return list(map(id_text, condition))
    if not isinstance(condition, dict):
        return id_text(condition)
    for operator in _RANGE_OPERATORS:
        # A delete of the ids below 20 would also remove 100.
        if type(condition.get(operator)) is int:
            raise ConfigError(
                f"the filter compares $id with the integer {condition[operator]} by {operator}, but ids sort as strings, '10' before "
                "'9': give a string, or store the number in the metadata"
            )
    return {operator: _id_condition(value) for operator, value in condition.items()}
