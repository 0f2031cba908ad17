"""Turns dicts and the rows of pandas DataFrames into points. It does no I/O, and never imports pandas."""

from __future__ import annotations

import sys
from dataclasses import dataclass
from itertools import repeat
from typing import Any, Iterable, Iterator, Mapping, Optional, Protocol, Union

from .errors import ConfigError
from .model import Point
from .scalars import is_missing

#: Rows of a DataFrame to convert at once.
_BLOCK_ROWS = 1_000

_METADATA, _EXTRA = "metadata", "extra"

#: An item of `put_many`.
Record = Union[Point, Mapping[str, Any]]


class Frame(Protocol):
    """A pandas DataFrame."""

    @property
    def iloc(self) -> Any: ...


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
        if _METADATA in fields and isinstance(fields.get(_EXTRA), Mapping) and not fields[_EXTRA]:
            del fields[_EXTRA]
        nested = fields.get(_METADATA)
        if isinstance(nested, Mapping):
            del fields[_METADATA]
            for key in fields:
                if key in nested:
                    raise ConfigError(f"{key!r} is both in and beside 'metadata': remove or rename one of them")
            return Point(record[self.id], record[self.vector], {**nested, **fields})
        if is_missing(nested):
            fields.pop(_METADATA, None)
        return Point(record[self.id], record[self.vector], fields or None)

    def id_of(self, record: Any) -> Any:
        """Returns the id of any item, valid or not, or None."""
        return record.get(self.id) if isinstance(record, Mapping) else getattr(record, "id", None)

    def records_of(self, frame: Any) -> Iterator[dict[Any, Any]]:
        """Iterates over the rows of a DataFrame. The named levels of its index count as columns. Raises ConfigError at once."""
        levels = [name for name in frame.index.names if name is not None and name not in frame.columns]
        names = _distinct([*levels, *frame.columns])
        # A DataFrame of no records has no columns either.
        if len(frame):
            self._require(names, "the DataFrame has no column")
        return _rows(frame, levels, names)

    def _require(self, names: Iterable[Any], lacks: str) -> None:
        for option, name in (("id_column", self.id), ("vector_column", self.vector)):
            if name not in names:
                raise ConfigError(f"{lacks} {name!r}: add it, or give one of {list(names)!r:.200} as `{option}`")


def is_frame(points: object) -> bool:
    """If the caller has a DataFrame, pandas is already loaded."""
    return isinstance(points, getattr(sys.modules.get("pandas"), "DataFrame", ()))


def metadata_of(frame: Any) -> Iterator[Optional[dict[Any, Any]]]:
    """Iterates over the rows of a DataFrame as metadata, without its index. Raises ConfigError at once."""
    names = _distinct(list(frame.columns))
    return _rows(frame, [], names) if names else repeat(None, len(frame))


def _distinct(names: list[Any]) -> list[Any]:
    if len(set(names)) < len(names):
        repeated = next(name for name in names if names.count(name) > 1)
        raise ConfigError(f"the DataFrame has several columns {repeated!r}: rename them")
    return names


def _rows(frame: Any, levels: list[Any], names: list[Any]) -> Iterator[dict[Any, Any]]:
    for start in range(0, len(frame), _BLOCK_ROWS):
        block = frame.iloc[start : start + _BLOCK_ROWS]
        # Each column is converted by itself. A row as a series would turn integer ids into floats.
        columns = [*map(block.index.get_level_values, levels), *(column for _, column in block.items())]
        for cells in zip(*(column.tolist() for column in columns)):
            yield dict(zip(names, cells))
