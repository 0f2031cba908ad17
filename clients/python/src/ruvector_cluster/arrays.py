"""Turns the arguments of `put_array` into a stream of points. It does no I/O."""

from __future__ import annotations

from itertools import repeat
from typing import Any, Iterable, Iterator, Mapping, Optional, Protocol, Sized, Union

from .errors import ConfigError
from .ids import PointId
from .model import Point
from .packing import blocks_of
from .records import Frame, PolarsFrame, is_frame, metadata_of
from .rows import PackedPoint

_END: Any = object()


class Matrix(Protocol):
    """A 2-D array of numbers, or a sequence of vectors."""

    def __len__(self) -> int: ...

    def __getitem__(self, rows: slice, /) -> Any: ...


#: The metadata of each row of a matrix.
RowMetadata = Union[Iterable[Optional[Mapping[str, Any]]], Frame, PolarsFrame, None]


def points_of(ids: Iterable[PointId], vectors: Matrix, metadata: RowMetadata) -> Iterator[Union[Point, PackedPoint]]:
    """Pairs each row with its id and metadata. Raises ConfigError: at once, or from the iterator if an input has no length."""
    shape = getattr(vectors, "shape", None)
    if shape is not None and len(shape) != 2:
        raise ConfigError(f"vectors has the shape {tuple(shape)}: give a 2-D array with one row for each id")
    if isinstance(vectors, (str, bytes, Mapping)) or not isinstance(vectors, Sized) or not hasattr(vectors, "__getitem__"):
        raise ConfigError(f"vectors is a {type(vectors).__name__}: give a 2-D array, or call `put_many`")
    if is_frame(ids):
        # Iterating over it would yield the names of its columns.
        raise ConfigError("ids is a DataFrame: give one of its columns, such as frame['id']")
    rows = len(vectors)
    return _paired(_column("ids", ids, rows), vectors, repeat(None, rows) if metadata is None else _column("metadata", metadata, rows))


def _column(name: str, items: object, rows: int) -> Iterator[Any]:
    if isinstance(items, (str, bytes, bytearray, Mapping, set, frozenset)) or not isinstance(items, Iterable):
        raise ConfigError(f"{name} is a {type(items).__name__}: give a list with one item for each row of vectors")
    if isinstance(items, Sized) and len(items) != rows:
        raise _mismatch(name, str(len(items)), rows)
    return metadata_of(items) if is_frame(items) else iter(items)


def _paired(ids: Iterator[Any], vectors: Matrix, metadata: Iterator[Any]) -> Iterator[Union[Point, PackedPoint]]:
    index = 0
    for block, is_packed in blocks_of(vectors):
        for vector in block:
            id, fields = next(ids, _END), next(metadata, _END)
            if id is _END or fields is _END:
                raise _mismatch("ids" if id is _END else "metadata", str(index), len(vectors))
            yield PackedPoint(id, vector, fields) if is_packed else Point(id, vector, fields)
            index += 1
    for name, rest in (("ids", ids), ("metadata", metadata)):
        if next(rest, _END) is not _END:
            raise _mismatch(name, f"over {len(vectors)}", len(vectors))


def _mismatch(name: str, length: str, rows: int) -> ConfigError:
    return ConfigError(f"the length of {name} is {length}, but that of vectors is {rows}: give one item for each row")
