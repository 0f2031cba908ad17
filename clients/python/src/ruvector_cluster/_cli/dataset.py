"""Reads the Parquet files of an import as one table of points.

Invariants:
- The columns of all files are checked before the first row is returned.
- Each row yields one item, a point or a `Bad`. So an item's position identifies its file and its row.
- What is inferred about a column holds for all files.
"""

from __future__ import annotations

from bisect import bisect_right
from itertools import accumulate, islice
from typing import Any, Iterator, Optional, Union

from ..errors import ConfigError
from ..model import Point
from ..records import Columns
from ..tables import METADATA, Converter, arrow_converter, find_name, holds_objects, parse_fields
from .arrow import Bad, cells_of, is_text, type_name, vectors_of
from .column_types import ANY, convert, inferred
from .layout import Layout, describe
from .messages import Messages
from .options import COLUMN_TYPE, ID_COLUMN, SKIP_COLUMN, Options
from .parquet import ParquetFile
from .partitioning import with_partitions
from .parts import find_parts

#: How many texts of the column `metadata` decide whether it holds JSON.
_SAMPLE_CELLS = 1_000

#: The key of a record's id. No column can have this name.
_ID: Any = object()


class Dataset:
    """All methods raise ConfigError, which names the file."""

    def __init__(self, options: Options, messages: Messages) -> None:
        self._options, self._messages = options, messages
        files = [ParquetFile(part) for path in options.files for part in find_parts(path, messages)]
        self.paths = [file.path for file in files]
        # The columns of an empty file may have no types.
        self._files = [file for file in files if file.rows] or files[:1]
        self._check_names()
        self._layouts = [Layout(file.path, file.types, options) for file in self._files]
        self._starts = list(accumulate((file.rows for file in self._files), initial=0))
        self.rows = self._starts[-1]
        self.has_ids = self._layouts[0].id is not None
        self._partition_types = {
            name: inferred(filter(None, (file.partition.get(name) for file in self._files)))
            for name in {name for file in self._files for name in file.partition}
        }
        self._has_json_metadata = holds_objects(islice(self._metadata_texts(), _SAMPLE_CELLS))
        self._report_columns()

    def blocks(self, separator: Optional[str] = None) -> Iterator[list[Union[Point, Bad]]]:
        """Yields all rows, in order. With the `separator` of a partitioned collection, each point's id has a partition."""
        for file, layout, start in zip(self._files, self._layouts, self._starts):
            names = dict.fromkeys((layout.id, layout.vector, layout.partition, *layout.fields))
            for columns in file.blocks([name for name in names if name is not None]):
                block = list(self._points(file, layout, columns, start))
                if separator is not None:
                    cells = None if layout.partition is None else cells_of(columns[layout.partition])
                    block = with_partitions(block, cells, self._options, separator)
                start += len(block)
                yield block

    def locate(self, position: int) -> tuple[str, int]:
        """Returns the file of an item, and its row there."""
        at = bisect_right(self._starts, position) - 1
        return self._files[at].path, position - self._starts[at]

    def name_row(self, position: int) -> str:
        return "{}: row {}".format(*self.locate(position))

    def _check_names(self) -> None:
        """A column that an option names may be missing from some files, but not from all."""
        types = {name: kind for file in self._files for name, kind in file.types.items()}
        typed = [name for name, _ in self._options.column_type if name != "*"]
        for option, names in ((SKIP_COLUMN, self._options.skip_column), (COLUMN_TYPE, typed)):
            for name in names:
                if find_name(types, [name]) is None:
                    raise ConfigError(f"{self._options.files[0]}: it has no column {name!r} for {option}; {describe(types)}")

    def _metadata_texts(self) -> Iterator[str]:
        for file, layout in zip(self._files, self._layouts):
            if layout.fields.get(METADATA, ANY) is None and is_text(file.types[METADATA]):
                for columns in file.blocks([METADATA]):
                    yield from filter(None, cells_of(columns[METADATA]))

    def _report_columns(self) -> None:
        kinds: dict[str, dict[str, str]] = {}
        for file, layout in zip(self._files, self._layouts):
            if (layout.id is not None) != self.has_ids:
                raise ConfigError(f"only one of {self._files[0].path} and {file.path} has ids: import them separately, or pass {ID_COLUMN}")
            for note in layout.notes:
                self._messages.say(f"note: {note}")
            roles = {layout.id: "id", layout.vector: "vector"}
            for name, kind in file.types.items():
                if name in roles or name in layout.fields:
                    shown = roles.get(name) or self._type_of(file, layout, name) or type_name(kind)
                    kinds.setdefault(name, {}).setdefault(shown, file.path)
        listed = []
        for name, paths in kinds.items():
            found = [kind for kind in paths if kind != "null"] or ["null"]
            listed.append(f"{name!r} {' or '.join(found)}")
            if len(found) > 1:
                where = ", but ".join(f"{kind} in {paths[kind]}" for kind in found)
                self._messages.say(f"warning: column {name!r} is {where}: {COLUMN_TYPE} gives it one type")
        self._messages.say(f"columns: {', '.join(listed)}")

    def _type_of(self, file: ParquetFile, layout: Layout, name: str) -> Optional[str]:
        """Returns the declared or inferred type of a column, or None if it has that of the file."""
        if name in file.partition:
            return layout.fields[name] or self._partition_types[name]
        is_json = name == METADATA and self._has_json_metadata and is_text(file.types[name])
        return layout.fields[name] or ("json" if is_json else None)

    def _converter(self, file: ParquetFile, layout: Layout, name: str) -> Converter:
        kind = self._type_of(file, layout, name)
        if kind is None:
            return arrow_converter(file.types[name])
        if kind == ANY:
            return None
        if not is_text(file.types[name]):
            restore = arrow_converter(file.types[name])
            return lambda cell: convert(kind, cell if restore is None else restore(cell))
        if (name, kind) == (METADATA, "json"):
            beside = [other for other in layout.fields if other != METADATA]
            return lambda cell: parse_fields(cell, beside)
        return lambda cell: convert(kind, cell)

    def _cells(self, file: ParquetFile, layout: Layout, name: str, column: Any, start: int) -> list[Any]:
        cells, converter = cells_of(column), self._converter(file, layout, name)
        if converter is None:
            return cells
        for index, cell in enumerate(cells):
            try:
                if cell is not None and not isinstance(cell, Bad):
                    cells[index] = converter(cell)
            except ValueError as error:
                if layout.fields[name] is not None:
                    cells[index] = Bad(str(error))
                else:
                    warning = f"warning: {self.name_row(start + index)}, column {name!r}: {error}, so such cells stay text"
                    self._messages.say(warning, topic=f"cells of {name}")
        return cells

    def _points(self, file: ParquetFile, layout: Layout, columns: dict[str, Any], start: int) -> Iterator[Union[Point, Bad]]:
        cells = {layout.vector: vectors_of(columns[layout.vector])}
        cells.update((name, self._cells(file, layout, name, columns[name], start)) for name in layout.fields)
        first, prefix = start + (self._options.first_id or 0), self._options.id_prefix or ""
        ids = range(first, first + len(cells[layout.vector])) if layout.id is None else cells_of(columns[layout.id])
        keys = Columns(_ID, layout.vector)
        for id, *row in zip(ids, *cells.values()):
            if id is None or isinstance(id, Bad):
                yield Bad("the id is null" if id is None else id.why, layout.id)
            elif Bad in map(type, row):
                yield next(Bad(cell.why, name) for name, cell in zip(cells, row) if isinstance(cell, Bad))
            else:
                try:
                    yield keys.point_of({_ID: f"{prefix}{id}", **dict(zip(cells, row))})
                except ConfigError as error:
                    yield Bad(str(error))
