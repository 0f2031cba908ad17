"""Formats dates and times as ISO 8601 strings whose byte order is their order in time, so that range filters work on them.

Each kind has a fixed width. A date is a prefix of the instants of its day, so it sorts just before them.
"""

from __future__ import annotations

from datetime import MAXYEAR, MINYEAR, date, datetime, time, timezone
from typing import Any, Union

_OUT_OF_RANGE = f"is outside the years {MINYEAR} to {MAXYEAR}"

#: How the `dtype.str` of a `numpy.datetime64` ends if its unit is finer than that of `datetime`.
_FINE_UNITS = ("ns]", "ps]", "fs]", "as]")


def iso_text(value: Union[date, time]) -> str:
    """Formats a date, an instant or a time of day. An instant without a time zone counts as UTC. Raises ValueError."""
    if isinstance(value, time):
        if value.tzinfo is not None:
            raise ValueError("is a time of day with a time zone, which has no order: give a datetime")
        return value.isoformat("microseconds")
    if not isinstance(value, datetime):
        return value.isoformat()
    try:
        utc = value if value.utcoffset() is None else value.astimezone(timezone.utc)
    except OverflowError:
        raise ValueError(_OUT_OF_RANGE) from None
    # A `pandas.Timestamp` has a wider range than `datetime`.
    if not MINYEAR <= utc.year <= MAXYEAR:
        raise ValueError(_OUT_OF_RANGE)
    return f"{utc.year:04}-{utc.month:02}-{utc.day:02}T{utc.hour:02}:{utc.minute:02}:{utc.second:02}.{utc.microsecond:06}Z"


def from_datetime64(value: Any) -> Any:
    """Converts a `numpy.datetime64` to a date, a datetime or None, and an array or a series of them to a list. Raises ValueError."""
    if value.ndim:
        return list(value)
    item = (value.astype("datetime64[us]") if value.dtype.str.endswith(_FINE_UNITS) else value).item()
    if isinstance(item, int):
        raise ValueError(_OUT_OF_RANGE)
    return item
