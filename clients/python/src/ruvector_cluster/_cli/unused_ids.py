"""Writes points only if their ids are unused. The primaries decide that, so two simultaneous imports can't both write an id.

crates/server/RAW-ROWS.md has the request.
"""

from __future__ import annotations

import struct
from typing import Iterable, Iterator

from ..batch import MAX_BATCH_BYTES
from ..data_caller import DataCall
from ..errors import ConfigError, Refused
from ..model import Point
from ..rows import stored_value
from ..vectors import Vectors

#: The statuses with which a node refuses an invalid point.
_INVALID = (400, 413, 422)


def write_unused(vectors: Vectors, collection_id: int, points: Iterable[Point]) -> int:
    """Returns how many of the points it has written. It stops at an invalid one, which an ordinary write then names."""
    written = 0
    try:
        for rows in _requests(points):
            body = struct.pack("<4sII", b"RVW1", collection_id, len(rows)) + b"".join(rows)
            call = DataCall("POST", "/v1/raw/write-missing", None, body, is_write=True, is_slow=True)
            written += vectors._binding().call(call).read_part("written", int)
    except Refused as refusal:
        if refusal.status not in _INVALID:
            raise
    except ConfigError:
        pass
    return written


def _requests(points: Iterable[Point]) -> Iterator[list[bytes]]:
    """Yields the encoded rows of each request."""
    rows: list[bytes] = []
    size = 0
    for point in points:
        value = stored_value(point)
        # The last byte says that the row has no stamp.
        rows.append(_with_length(point.id.encode()) + _with_length(value) + b"\0")
        size += len(rows[-1])
        if size >= MAX_BATCH_BYTES:
            yield rows
            rows = []
            size = 0
    if rows:
        yield rows


def _with_length(content: bytes) -> bytes:
    return struct.pack("<I", len(content)) + content
