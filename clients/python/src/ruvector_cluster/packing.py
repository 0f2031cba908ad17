"""Converts vectors to little-endian 32-bit floats, the form that `vector-node` accepts as base64. It does no I/O.

The module never imports numpy. If the caller has a numpy array, numpy is already loaded.

Invariant: packed vectors are finite. Anything doubtful is left unpacked, so that `rows` or the data node reports it.
"""

from __future__ import annotations

import struct
import sys
from array import array
from typing import Any, Iterable, Iterator, Optional

#: A shorter list is cheap as JSON, and does not justify asking a node whether it accepts base64.
_MIN_LIST_LENGTH = 16

#: Rows of an array to convert at once. At 384 dimensions, a block takes 192 KiB.
_BLOCK_ROWS = 128


def packed(vector: object) -> Optional[bytes]:
    """Packs an array, a buffer or a long list of numbers. Returns None for anything else, and for values that may not be finite."""
    if isinstance(vector, (list, tuple)):
        raw = _of_numbers(vector) if len(vector) >= _MIN_LIST_LENGTH else None
    elif isinstance(vector, (array, memoryview)):
        raw = _of_buffer(memoryview(vector))
    else:
        converted = _as_float32(vector, ndim=1)
        raw = None if converted is None else converted.tobytes()
    return raw if raw and _is_finite(raw) else None


def blocks_of(matrix: Any) -> Iterator[tuple[Iterable[Any], bool]]:
    """Yields the rows of a 2-D array or a sequence in small blocks, each with whether its rows are packed already."""
    numpy = sys.modules.get("numpy")
    for start in range(0, len(matrix), _BLOCK_ROWS):
        block = matrix[start : start + _BLOCK_ROWS]
        if numpy is not None and hasattr(block, "__array__") and not _is_masked(block):
            block = numpy.asarray(block)
        elif isinstance(block, memoryview):
            block = block.tolist()
        converted = _as_float32(block, ndim=2)
        if numpy is None or converted is None or not converted.size or not numpy.isfinite(converted).all():
            yield block, False
        else:
            raw, size = converted.data.cast("B"), 4 * converted.shape[1]
            yield [raw[at : at + size] for at in range(0, len(raw), size)], True


def _as_float32(given: Any, ndim: int) -> Any:
    """Converts a numpy array of numbers with `ndim` dimensions. Returns None for anything else."""
    numpy = sys.modules.get("numpy")
    if numpy is None or not isinstance(given, numpy.ndarray) or given.ndim != ndim:
        return None
    if type(given) is not numpy.ndarray and _is_masked(given):
        return None
    if given.dtype == "<f4" and given.flags.c_contiguous:
        return given
    if given.dtype.kind not in "fiu":
        return None
    with numpy.errstate(all="ignore"):
        return given.astype("<f4", order="C")


def _is_masked(given: object) -> bool:
    """Returns whether it is a masked array, whose memory holds arbitrary values for the missing components."""
    module = sys.modules.get("numpy.ma")
    return isinstance(given, getattr(module, "MaskedArray", ()))


def _of_buffer(view: memoryview) -> Optional[bytes]:
    if view.ndim != 1:
        return None
    if view.format == "f" and sys.byteorder == "little":
        return view.tobytes()
    return _of_numbers(view.tolist()) if view.format in ("f", "d") else None


def _of_numbers(numbers: Any) -> Optional[bytes]:
    try:
        return struct.pack(f"<{len(numbers)}f", *numbers)
    except (struct.error, OverflowError):
        return None


def _is_finite(raw: bytes) -> bool:
    """Tests the upper 7 bits of each exponent. They are all set in NaN, in the infinities, and in magnitudes from 2^127."""
    high_bytes = raw[3::4]
    return 0x7F not in high_bytes and 0xFF not in high_bytes
