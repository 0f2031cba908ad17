"""Reads the rows of a Parquet file as points, in blocks, so that memory use depends on neither the file nor its row groups."""

from __future__ import annotations

import os
import re
from contextlib import contextmanager
from importlib import import_module
from typing import Any, Iterator, Optional

from ..errors import ConfigError
from ..model import Point
from ..records import Columns
from .arrow import BadCell, cells_of, is_id_type, is_vector_type, metadata_type, pa, vectors_of
from .options import ID_COLUMN, VECTOR_COLUMN, Options

pq: Any = import_module("pyarrow.parquet")

_BLOCK_ROWS = 1_000
#: The read buffer of each column. Without one, pyarrow reads a whole row group at once.
_BUFFER_BYTES = 256 << 10

#: The key of a record's row number. No column can have this name.
_ROW_NUMBER: Any = object()


class ParquetPoints:
    """An open file whose columns have been checked. All methods raise ConfigError, which names the file, and the column or the row."""

    def __init__(self, options: Options) -> None:
        self._path, self._id_prefix = options.file, options.id_prefix
        #: Decisions about the columns that the user may not expect.
        self.notes: list[str] = []
        with self._reading("cannot read it as Parquet"):
            # pyarrow would take a name such as `s3://...` as a URL.
            self._source = pa.OSFile(os.fspath(self._path))
        try:
            self._open(options)
        except BaseException:
            self.close()
            raise

    def _open(self, options: Options) -> None:
        with self._reading("cannot read it as Parquet"):
            self._file = pq.ParquetFile(self._source, buffer_size=_BUFFER_BYTES, pre_buffer=False, page_checksum_verification=True)
            schema = self._file.schema_arrow
            self.rows: int = self._file.metadata.num_rows
            self._ranges = _range_indexes(schema, self.rows)
        self._types = {**{name: pa.int64() for name in self._ranges}, **{field.name: field.type for field in schema}}
        for name in schema.names:
            if schema.names.count(name) > 1:
                raise self._error(f"it has several columns {name!r}: rename them")
        self._vector = self._vector_column(options.vector_column)
        self._id = self._id_column(options.id_column)
        self._stored = [name for name in schema.names if name in (self._id, self._vector) or self._is_metadata(name)]

    def blocks(self) -> Iterator[list[Point]]:
        """Yields all rows, in order."""
        start = 0
        for group in range(self._file.num_row_groups):
            with self._reading(f"cannot read row group {group}, which begins at row {start}"):
                for batch in self._file.iter_batches(_BLOCK_ROWS, [group], use_threads=False):
                    yield self._points(batch, start)
                    start += len(batch)

    def close(self) -> None:
        self._source.close()

    def _points(self, batch: Any, start: int) -> list[Point]:
        end = start + len(batch)
        columns: dict[Any, Any] = {name: values[start:end] for name, values in self._ranges.items()}
        for name in self._stored:
            try:
                columns[name] = list((vectors_of if name == self._vector else cells_of)(batch.column(name)))
            except BadCell as error:
                raise self._error(f"row {start + error.index}, column {name!r}: {error}") from error
        id_key = _ROW_NUMBER if self._id is None else self._id
        ids = columns.get(id_key, range(start, end))
        if self._id is not None and None in ids:
            raise self._error(f"row {start + ids.index(None)}, column {self._id!r}: the id is null")
        columns[id_key] = [f"{self._id_prefix}{id}" for id in ids]
        layout, points = Columns(id_key, self._vector), list[Point]()
        try:
            for cells in zip(*columns.values()):
                points.append(layout.point_of(dict(zip(columns, cells))))
        except ConfigError as error:
            raise self._error(f"row {start + len(points)}: {error}") from error
        return points

    def _vector_column(self, given: Optional[str]) -> str:
        name = "vector" if given is None else given
        if given is None and name not in self._types:
            found = [name for name, kind in self._types.items() if is_vector_type(kind, allows_integers=False)]
            if len(found) != 1:
                raise self._error(f"name the column with the vectors by {VECTOR_COLUMN}; {self._columns()}")
            name = found[0]
            self.notes.append(f"the vectors are those of column {name!r}")
        if not is_vector_type(self._type_of(name), allows_integers=True):
            raise self._error(f"column {name!r} has the type {self._types[name]}, but a vector is a list of numbers: see {VECTOR_COLUMN}")
        return name

    def _id_column(self, given: Optional[str]) -> Optional[str]:
        name = "id" if given is None else given
        if given is None and name not in self._types:
            self.notes.append(f"there is no column 'id', so the ids are row numbers; {ID_COLUMN} names another column")
            return None
        if not is_id_type(self._type_of(name)):
            allowed = "an id is a string, an integer or a UUID"
            raise self._error(f"column {name!r} has the type {self._types[name]}, but {allowed}: convert it, or see {ID_COLUMN}")
        return name

    def _is_metadata(self, name: str) -> bool:
        if re.fullmatch(r"__index_level_\d+__", name):
            self.notes.append(f"the unnamed index of pandas is left out; if it holds the ids, give {ID_COLUMN} {name}")
            return False
        try:
            metadata_type(self._types[name])
        except TypeError as error:
            raise self._error(f"column {name!r} has values of type {error}, which have no JSON form: convert or drop it") from None
        return True

    def _type_of(self, name: str) -> Any:
        if name not in self._types:
            raise self._error(f"it has no column {name!r}; {self._columns()}")
        return self._types[name]

    def _columns(self) -> str:
        return f"its columns are {', '.join(f'{name!r} ({kind})' for name, kind in self._types.items()):.1000}"

    def _error(self, why: str) -> ConfigError:
        return ConfigError(f"{self._path}: {why}")

    @contextmanager
    def _reading(self, what: str) -> Iterator[None]:
        try:
            yield
        except ConfigError:
            raise
        except (pa.ArrowException, OSError, ValueError) as error:
            raise self._error(f"{what}: {' '.join(str(error).split())}") from error


def _range_indexes(schema: Any, rows: int) -> dict[str, range]:
    """Returns the named indexes of evenly spaced integers, which pandas describes in the schema instead of storing them."""
    indexes = (schema.pandas_metadata or {}).get("index_columns", [])
    named = [index for index in indexes if isinstance(index, dict) and index.get("kind") == "range" and index.get("name") is not None]
    ranges = {str(index["name"]): range(index["start"], index["stop"], index["step"]) for index in named}
    # The description is outdated if another tool has since added or removed rows.
    return {name: values for name, values in ranges.items() if len(values) == rows and name not in schema.names}
