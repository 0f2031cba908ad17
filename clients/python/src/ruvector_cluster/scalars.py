"""Converts values to those that JSON has. It handles the types of numpy and pandas without importing either."""

from __future__ import annotations

import json
import math
import numbers
from datetime import date, time
from decimal import Decimal
from typing import Any, Callable, Mapping, MappingView
from uuid import UUID

from .dates import from_datetime64, iso_text
from .floats import float_width, shortened

#: `dtype.kind` of booleans, integers, floats, text and objects. Not of dates and durations, which `tolist` may turn into integers.
_PLAIN_KINDS = frozenset("biufUTO")

_ENCODER = json.JSONEncoder(separators=(",", ":"), allow_nan=False)


def plain(value: Any) -> Any:
    """Converts a scalar to bool, int, float or str, an array or series to a list, and a missing value to None.

    Other values are returned unchanged.
    """
    kind = getattr(getattr(value, "dtype", None), "kind", None)
    if kind is not None:
        if kind not in _PLAIN_KINDS or not hasattr(value, "tolist"):
            return value
        value = value.tolist()
    if type(value).__name__ in ("NAType", "NaTType") and type(value).__module__.startswith("pandas"):
        return None
    if isinstance(value, numbers.Real) and not isinstance(value, (int, float)):
        return int(value) if isinstance(value, numbers.Integral) else float(value)
    return value


def as_printed(value: Any) -> Any:
    """Converts a low-precision float by its printed form, for settings: `float32(1.1)` becomes 1.1, not 1.100000023."""
    is_scalar_float = getattr(getattr(value, "dtype", None), "kind", None) == "f" and isinstance(value, numbers.Real)
    return float(str(value)) if is_scalar_float else value


def plain_value(given: Any) -> Any:
    """Like `plain`, for filters: also converts dates, times and UUIDs to strings, and decimals to numbers. Raises ValueError.

    A float of 16 or 32 bits becomes the number that it prints as.
    """
    is_datetime64 = getattr(getattr(given, "dtype", None), "kind", None) == "M"
    value = from_datetime64(given) if is_datetime64 else shortened(plain(given), float_width(given))
    if isinstance(value, (date, time)):
        return iso_text(value)
    if isinstance(value, Decimal):
        # Data nodes compare integers exactly, and refuse those beyond the range of a float.
        is_exact = value.is_finite() and value == value.to_integral_value() and math.isfinite(value)
        return int(value) if is_exact else float(value)
    return str(value) if isinstance(value, UUID) else value


def plain_cell(given: Any) -> Any:
    """Like `plain_value`, for metadata: also converts NaN to None, since pandas marks missing cells with it."""
    value = plain_value(given)
    return None if isinstance(value, float) and math.isnan(value) else value


def is_missing(cell: Any) -> bool:
    """Returns whether it is None, NaN, or a missing value of pandas."""
    value = plain(cell)
    return value is None or (isinstance(value, float) and math.isnan(value))


def to_json(name: str, value: object, convert: Callable[[Any], Any] = plain) -> bytes:
    """Encodes compact JSON, using `convert` for the values that need it.

    Raises ValueError, which names the part of `name` that can't be encoded.
    """
    try:
        try:
            return _dumps(value)
        except (TypeError, ValueError):
            return _dumps(_plain_tree(name, value, convert))
    except RecursionError:
        raise ValueError(f"{name} is nested too deeply, or contains itself") from None


def _dumps(value: object) -> bytes:
    return _ENCODER.encode(value).encode()


def _plain_tree(path: str, given: object, convert: Callable[[Any], Any]) -> object:
    try:
        value = convert(given)
    except ValueError as error:
        raise ValueError(f"{path} {error}") from None
    if isinstance(value, Mapping):
        return {
            _plain_key(path, key): _plain_tree(f"{path}[{key!r:.60}]", item, convert)
            for key, item in value.items()
        }
    if isinstance(value, (list, tuple)):
        return [_plain_tree(f"{path}[{index}]", item, convert) for index, item in enumerate(value)]
    if isinstance(value, float) and not math.isfinite(value):
        raise ValueError(f"{path} is {value}, which has no JSON form: give a finite number or None")
    if value is not None and not isinstance(value, (str, int, float)):
        instead = "a list" if isinstance(value, (set, frozenset, range, MappingView)) else "a string or a number"
        raise ValueError(f"{path} is of type {type(value).__name__}, which has no JSON form: convert it to {instead}")
    return value


def _plain_key(path: str, given: object) -> object:
    key = plain(given)
    if key is not None and not isinstance(key, (str, int, float)):
        raise ValueError(f"{path} has a key of type {type(given).__name__}, which has no JSON form: give a string")
    return key
