"""Encodes filters for `vector-node`, which validates their operators. It does no I/O."""

from __future__ import annotations

import json
import math
from typing import Any, Mapping, Optional

from .errors import ConfigError
from .floats import float_width
from .ids import id_text
from .model import Filter
from .rows import checked_json
from .scalars import plain, plain_value

_RANGE_OPERATORS = ("$gt", "$gte", "$lt", "$lte")
_LIST_OPERATORS = {"$eq": "$in", "$ne": "$nin"}


def filter_members(filter: Optional[Filter]) -> list[bytes]:
    """Encodes a request's `filter` member, if there is a filter. Raises ConfigError."""
    if filter is None:
        return []
    if not isinstance(filter, Mapping):
        raise ConfigError(f"filter is a {type(filter).__name__}: give a dict, such as {{'year': {{'$gte': 2020}}}}")
    encoded = checked_json("filter", filter, _plain_part)
    if b'"$id"' in encoded:
        # The decoded copy has only plain values.
        encoded = checked_json("filter", _with_text_ids(json.loads(encoded), ""))
    return [b'"filter":' + encoded]


def selector_members(filter: Filter, instead: str) -> list[bytes]:
    """Like `filter_members`, for a request that changes the matching points. `instead` is the method that changes all points."""
    members = filter_members(filter)
    if not filter:
        raise ConfigError(f"filter is {filter!r}, which matches every point: give a condition, or call `{instead}`")
    return members


def with_id_prefix(filter: Filter, prefix: str) -> Filter:
    """Returns a copy in which `prefix` precedes each id in a condition on `$id`. Raises ConfigError."""
    prefixed: Filter = _with_text_ids(json.loads(checked_json("filter", filter, _plain_part)), prefix)
    return prefixed


def _plain_part(given: Any) -> Any:
    """Like `plain_value`, but makes a float of 16 or 32 bits equal to both of its stored forms.

    Metadata have `float32(0.7)` as 0.7, but as 0.699999988079071 if an older client or the application has widened it.
    """
    if not isinstance(given, Mapping):
        return plain_value(given)
    part = dict(given)
    for key, operand in given.items():
        if key in _LIST_OPERATORS.values() and (isinstance(operand, (list, tuple)) or getattr(operand, "ndim", 0) == 1):
            part[key] = [*plain_value(operand), *_widened(operand)] if _widened(operand) else operand
        elif getattr(operand, "ndim", None) == 0 and _widened([operand]):
            forms = sorted([plain_value(operand), plain(operand)])
            if key in _RANGE_OPERATORS:
                part[key] = forms[0] if key in ("$gte", "$lt") else forms[1]
            elif key in _LIST_OPERATORS and _LIST_OPERATORS[key] not in given:
                del part[key]
                part[_LIST_OPERATORS[key]] = forms
            elif not str(key).startswith("$"):
                part[key] = {"$in": forms}
    return part


def _widened(items: Any) -> list[float]:
    """Returns the exact values of those items that print as another number."""
    if float_width(items):
        pairs = list(zip(plain(items), plain_value(items)))
    else:
        pairs = [(plain(item), plain_value(item)) for item in items if float_width(item)]
    return [exact for exact, short in pairs if isinstance(exact, float) and math.isfinite(exact) and exact != short]


def _with_text_ids(filter: Any, prefix: str) -> Any:
    """Converts the integers in conditions on `$id` to strings, and puts `prefix` before each id."""
    if isinstance(filter, list):
        return [_with_text_ids(part, prefix) for part in filter]
    if isinstance(filter, dict):
        for key, value in filter.items():
            if key == "$id":
                filter[key] = _id_condition(value, prefix)
            elif key in ("$and", "$or", "$not"):
                filter[key] = _with_text_ids(value, prefix)
    return filter


def _id_condition(condition: Any, prefix: str) -> Any:
    if isinstance(condition, list):
        return [_id_condition(id, prefix) for id in condition]
    if not isinstance(condition, dict):
        id = id_text(condition)
        return prefix + id if isinstance(id, str) else id
    for operator in _RANGE_OPERATORS:
        # A delete of the ids below 20 would also remove 100.
        if type(condition.get(operator)) is int:
            raise ConfigError(
                f"the filter compares $id with the integer {condition[operator]} by {operator}, but ids sort as strings, '10' before "
                "'9': give a string, or store the number in the metadata"
            )
    return {operator: _id_condition(value, prefix) for operator, value in condition.items()}
