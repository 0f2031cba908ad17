"""Converts the values of numpy and pandas to plain Python, without importing either."""

from __future__ import annotations

import json
import math
import numbers
from typing import Any, Callable, Mapping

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


def plain_cell(value: Any) -> Any:
    """Like `plain`, but also converts a `float` NaN to None, since pandas marks missing cells with it."""
    return None if isinstance(value, float) and math.isnan(value) else plain(value)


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
    value = convert(given)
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
        instead = "a list" if isinstance(value, (set, frozenset)) else "a string or a number"
        raise ValueError(f"{path} is of type {type(value).__name__}, which has no JSON form: convert it to {instead}")
    return value


def _plain_key(path: str, given: object) -> object:
    key = plain(given)
    if key is not None and not isinstance(key, (str, int, float)):
        raise ValueError(f"{path} has a key of type {type(given).__name__}, which has no JSON form: give a string")
    return key
