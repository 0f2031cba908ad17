"""Converts cells to the type that the user has declared for their column, by the rules of `vector-node import`.

Both importers run the cases in crates/vector-node/tests/data/declared_types.jsonl.
"""

from __future__ import annotations

import json
import math
import re
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any, Callable, Iterable, Mapping

from ..dates import iso_text
from ..scalars import plain_cell, to_json
from ..tables import parse_json

#: The type that turns the conversions of a column off.
ANY = "any"

_INTEGER = re.compile(r"[+-]?[0-9]+")
_NUMBER = re.compile(r"[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]+)?")
_INSTANT = re.compile(
    r"(\d{4})-(\d\d)-(\d\d)(?:[T ] *(\d\d?):(\d\d?)(?::(\d\d?)(?:\.(\d+))?)?"
    r" *(?:Z|UTC|([+-])([01]\d|2[0-3])(?::?([0-5]\d)(?::?([0-5]\d))?)?)?)?",
    re.ASCII,
)
_PERIOD = re.compile(r"\S+ +(\d\d?:\d\d) *-(\d\d:\d\d)")
_BOOLEANS = {
    **dict.fromkeys(("true", "t", "yes", "y", "1", "1.0"), True),
    **dict.fromkeys(("false", "f", "no", "n", "0", "0.0"), False),
}
#: As milliseconds, a smaller number is before March 1973. It more likely counts seconds.
_MIN_EPOCH_MS = 10**11


def convert(kind: str, cell: Any) -> Any:
    """Converts a cell to one of `TYPES`. Raises ValueError if it doesn't fit."""
    value = plain_cell(cell)
    if isinstance(value, str) and kind not in ("text", ANY):
        value = None if value.strip() in ("", "NaN", "nan") else value.strip()
        # PostgreSQL has these, and they already sort after and before all dates.
        if kind in ("date", "timestamp") and value in ("infinity", "-infinity"):
            return value
    return None if value is None else TYPES[kind](value)


def inferred(texts: Iterable[str]) -> str:
    """Returns the type that all texts have. `007` and `1.10` are text, since a number would lose a digit."""
    kinds = set(map(_type_of, texts))
    return kinds.pop() if len(kinds) == 1 else "text"


def _type_of(text: str) -> str:
    with suppress(ValueError):
        return "number" if str(_number(text)) == text else "text"
    with suppress(ValueError):
        _timestamp(text)
        return "timestamp" if ":" in text else "date"
    return "boolean" if text.lower() in ("true", "false") else "text"


def _text(value: Any) -> str:
    if isinstance(value, str):
        return value
    return json.dumps(json.loads(to_json("the value", value, plain_cell)), separators=(",", ":"), ensure_ascii=False)


def _number(value: Any) -> float:
    text = _text(value)
    if _INTEGER.fullmatch(text):
        return int(text)
    if not _NUMBER.fullmatch(text) or not math.isfinite(float(text)):
        raise ValueError(f"{value!r:.60} is not a number")
    integer, _, fraction = text.partition(".")
    # A float would round a long integer with a fraction such as `.00`.
    if _INTEGER.fullmatch(integer) and not fraction.strip("0") and int(integer) != float(text):
        return int(integer)
    return float(text)


def _boolean(value: Any) -> bool:
    # pandas turns a column of 0 and 1 into floats if a cell is missing.
    found = bool(value) if value in (0, 1) else _BOOLEANS.get(_text(value).lower())
    if found is None:
        raise ValueError(f"{value!r:.60} is not a boolean")
    return found


def _timestamp(value: Any) -> str:
    found, period = _INSTANT.fullmatch(_text(value)), _PERIOD.fullmatch(_text(value))
    # `09:00-10:00` is more likely a period than a time with a zone. But an earlier end, as in `03:00-05:00`, is a zone.
    if period and period[1].zfill(5) < period[2] and period[2] >= "09:00":
        found = None
    with suppress(ValueError, OverflowError):
        if found:
            year, month, day, hour, minute, second = (int(part or 0) for part in found.groups()[:6])
            offset = timedelta(hours=int(found[9] or 0), minutes=int(found[10] or 0), seconds=int(found[11] or 0))
            # `datetime` has no leap second.
            is_leap = second == 60 and not offset
            local = datetime(year, month, day, hour, minute, second - is_leap, int((found[7] or "")[:6].ljust(6, "0")))
            text = iso_text(local + offset if found[8] == "-" else local - offset)
            return text.replace("59.", "60.") if is_leap else text
        if abs(_number(value)) >= _MIN_EPOCH_MS:
            return iso_text(datetime(1970, 1, 1) + timedelta(milliseconds=_number(value)))
    raise ValueError(f"{value!r:.60} is neither a timestamp such as 2024-03-01 09:30:00, nor milliseconds such as 1709285400000")


def _date(value: Any) -> str:
    with suppress(ValueError):
        day, time = _timestamp(value).split("T")
        if time == "00:00:00.000000Z":
            return day
    raise ValueError(f"{value!r:.60} is not a date such as 2024-03-01")


TYPES: Mapping[str, Callable[[Any], Any]] = {
    "text": _text,
    "number": _number,
    "boolean": _boolean,
    "date": _date,
    "timestamp": _timestamp,
    "json": lambda value: parse_json(value) if isinstance(value, str) else value,
    ANY: lambda value: value,
}
