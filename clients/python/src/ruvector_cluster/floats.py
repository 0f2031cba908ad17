"""Converts floats of 16 and 32 bits to the numbers that they print as: `float32(0.7)` is 0.7, not 0.699999988079071.

A CSV file of the same table has these numbers, and users write them in filters.
"""

from __future__ import annotations

import struct
from typing import Any

#: By width in bytes: the layout, the significant digits that it always preserves, and those that identify any of its values.
_FORMATS = {2: (struct.Struct("<e"), 3, 5), 4: (struct.Struct("<f"), 6, 9)}


def shortened(value: Any, width: int) -> Any:
    """Converts a float that was widened from `width` bytes, or nested lists of them. Other values are returned unchanged."""
    if width not in _FORMATS:
        return value
    if isinstance(value, list):
        return [shortened(item, width) for item in value]
    if not isinstance(value, float):
        return value
    layout, least, most = _FORMATS[width]
    for digits in range(least, most + 1):
        short = float(f"{value:.{digits}g}")
        if layout.unpack(layout.pack(short))[0] == value:
            return short
    return value


def float_width(given: Any) -> int:
    """Returns the bytes of each float in a scalar, an array or a series of numpy or pandas, and otherwise 0."""
    dtype = getattr(given, "dtype", None)
    return getattr(dtype, "itemsize", 0) if getattr(dtype, "kind", None) == "f" else 0
