"""Turns dicts and the rows of DataFrames into points. It does no I/O, and never imports pandas or polars."""

from __future__ import annotations

import sys
import warnings
from dataclasses import dataclass
from itertools import islice, repeat
from typing import Any, Iterable, Iterator, Mapping, Optional, Protocol, Union

from .errors import ConfigError
from .floats import float_width, shortened
from .model import Point
from .scalars import is_missing
from .tables import ID_NAMES, METADATA, VECTOR_NAMES, arrow_converter, find_name, holds_objects, parse_fields, polars_converter

#: Rows of a DataFrame to convert at once.
_BLOCK_ROWS = 1_000

_EXTRA = "extra"

#: An item of `put_many`.
Record = Union[Point, Mapping[str, Any]]


class Frame(Protocol):
    """A pandas DataFrame."""

    @property
    def iloc(self) -> Any: ...


class PolarsFrame(Protocol):
    """A polars DataFrame."""

    def get_columns(self) -> Any: ...


@dataclass(frozen=True)
class Columns:
    """The keys of a record that hold its id and its vector. All other keys become metadata."""

    id: str
    vector: str

    def point_of(self, record: Any) -> Any:
        """Converts a mapping to a point, and returns anything else unchanged. Raises ConfigError."""
        if isinstance(record, Point) or not isinstance(record, Mapping):
            return record
        self._require(record, "it has no key")
        fields = {key: value for key, value in record.items() if key != self.id and key != self.vector}
        # `dataclasses.asdict` and pandas turn a point's own `extra` into a key, which is not part of its metadata.
        if METADATA in fields and isinstance(fields.get(_EXTRA), Mapping) and not fields[_EXTRA]:
            del fields[_EXTRA]
        nested = fields.get(METADATA)
        if isinstance(nested, Mapping):
            del fields[METADATA]
            for key in fields:
                if key in nested:
                    raise ConfigError(f"{key!r} is both in and beside 'metadata': remove or rename one of them")
            return Point(record[self.id], record[self.vector], {**nested, **fields})
        if is_missing(nested):
            fields.pop(METADATA, None)
        return Point(record[self.id], record[self.vector], fields or None)

    def id_of(self, record: Any) -> Any:
        """Returns the id of any item, valid or not, or None."""
        return record.get(self.id) if isinstance(record, Mapping) else getattr(record, "id", None)

    def found_in(self, frame: Any) -> Columns:
        """Replaces a default name that the DataFrame lacks by another usual one, as imports do."""
        names = [*_levels(frame), *frame.columns]

        def found(name: str, usual: tuple[str, ...]) -> str:
            return (find_name(names, usual) or name) if name == usual[0] else name

        return Columns(found(self.id, ID_NAMES), found(self.vector, VECTOR_NAMES))

    def records_of(self, frame: Any) -> Iterator[dict[Any, Any]]:
        """Iterates over the rows of a DataFrame. The named levels of its index count as columns. Raises ConfigError at once."""
        levels = _levels(frame)
        names = _distinct([*levels, *frame.columns])
        # A DataFrame of no records has no columns either.
        if len(frame):
            self._require(names, "the DataFrame has no column")
        rows = _rows(frame, levels, names, self.vector)
        fields = [name for name in names if name not in (self.id, self.vector)]
        if METADATA in fields and METADATA not in levels:
            texts = (cell for cell in frame[METADATA] if isinstance(cell, str) and cell)
            if holds_objects(islice(texts, _BLOCK_ROWS)):
                return _with_parsed_metadata(rows, [name for name in fields if name != METADATA])
        return rows

    def _require(self, names: Iterable[Any], lacks: str) -> None:
        for option, name in (("id_column", self.id), ("vector_column", self.vector)):
            if name not in names:
                raise ConfigError(f"{lacks} {name!r}: add it, or give one of {list(names)!r:.200} as `{option}`")


def is_frame(points: object) -> bool:
    """Raises ConfigError for a frame whose rows have yet to be computed."""
    if _is_instance(points, "polars", "LazyFrame"):
        raise ConfigError("a LazyFrame has no rows yet: give the result of its `collect()`")
    return _is_instance(points, "pandas", "DataFrame") or _is_instance(points, "polars", "DataFrame")


def metadata_of(frame: Any) -> Iterator[Optional[dict[Any, Any]]]:
    """Iterates over the rows of a DataFrame as metadata, without its index. Raises ConfigError at once."""
    names = _distinct(list(frame.columns))
    return _rows(frame, [], names) if names else repeat(None, len(frame))


def _distinct(names: list[Any]) -> list[Any]:
    if len(set(names)) < len(names):
        repeated = next(name for name in names if names.count(name) > 1)
        raise ConfigError(f"the DataFrame has several columns {repeated!r}: rename them")
    return names


def _is_instance(value: object, library: str, name: str) -> bool:
    """If the caller has a value of a library's type, the library is already loaded."""
    return isinstance(value, getattr(sys.modules.get(library), name, ()))


def _levels(frame: Any) -> list[Any]:
    names = frame.index.names if _is_instance(frame, "pandas", "DataFrame") else []
    return [name for name in names if name is not None and name not in frame.columns]


def _rows(frame: Any, levels: list[Any], names: list[Any], vector: Optional[str] = None) -> Iterator[dict[Any, Any]]:
    for start in range(0, len(frame), _BLOCK_ROWS):
        # Each column is converted by itself. A row as a series would turn integer ids into floats.
        if _is_instance(frame, "polars", "DataFrame"):
            columns = frame.slice(start, _BLOCK_ROWS).get_columns()
        else:
            block = frame.iloc[start : start + _BLOCK_ROWS]
            columns = [*map(block.index.get_level_values, levels), *(column for _, column in block.items())]
        for cells in zip(*(column.to_list() if name == vector else _cells(column) for name, column in zip(names, columns))):
            yield dict(zip(names, cells))


def _cells(column: Any) -> Any:
    if _is_instance(column, "polars", "Series"):
        convert = polars_converter(column.dtype)
    elif hasattr(column.dtype, "pyarrow_dtype"):
        convert = arrow_converter(column.dtype.pyarrow_dtype)
    else:
        return shortened(column.to_list(), float_width(getattr(column.dtype, "categories", column)))
    try:
        return column.to_list() if convert is None else list(map(convert, column.to_list()))
    except ValueError as error:
        raise ConfigError(f"column {column.name!r}: {error}") from error


def _with_parsed_metadata(rows: Iterator[dict[Any, Any]], beside: list[Any]) -> Iterator[dict[Any, Any]]:
    has_warned = False
    for index, row in enumerate(rows):
        try:
            if isinstance(row[METADATA], str):
                row[METADATA] = parse_fields(row[METADATA], beside)
        except ValueError as error:
            if not has_warned:
                warnings.warn(f"row {index}, column {METADATA!r}: {error}, so such cells stay text", stacklevel=2)
            has_warned = True
        yield row
