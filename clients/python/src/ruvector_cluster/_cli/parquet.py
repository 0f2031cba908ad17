"""Reads the columns of one Parquet file in blocks, so that memory use depends on neither the file nor its row groups."""

from __future__ import annotations

from collections import Counter
from contextlib import contextmanager
from importlib import import_module
from typing import Any, Iterator

from ..errors import ConfigError
from .arrow import pa
from .parts import Part

pq: Any = import_module("pyarrow.parquet")

_BLOCK_ROWS = 1_000
#: The read buffer of each column. Without one, pyarrow reads a whole row group at once.
_BUFFER_BYTES = 256 << 10


class ParquetFile:
    """It is open only while it is read, since a data set may have thousands. All methods raise ConfigError, which names the file."""

    def __init__(self, part: Part) -> None:
        self.path = part.path
        with self._open() as file:
            schema = file.schema_arrow
            self.rows: int = file.metadata.num_rows
            self._ranges = _range_indexes(schema, self.rows)
        for name, count in Counter(schema.names).items():
            if count > 1:
                raise self._error(f"it has several columns {name!r}: rename them")
        #: The type of each column in Arrow.
        self.types: dict[str, Any] = {**dict.fromkeys(self._ranges, pa.int64()), **{field.name: field.type for field in schema}}
        #: The columns that only its directories have. polars also stores them in the file.
        self.partition = {name: text for name, text in part.partition.items() if name not in self.types}
        self.types.update(dict.fromkeys(self.partition, pa.string()))

    def blocks(self, names: list[str]) -> Iterator[dict[str, Any]]:
        """Yields the arrays of these columns, in the order of the rows."""
        stored, start = [name for name in names if name not in self._ranges and name not in self.partition], 0
        with self._open() as file:
            for group in range(file.num_row_groups):
                with self._reading(f"cannot read row group {group}, which begins at row {start}"):
                    for batch in file.iter_batches(_BLOCK_ROWS, [group], stored, use_threads=False):
                        yield {name: self._column(name, batch, start) for name in names}
                        start += len(batch)

    def _column(self, name: str, batch: Any, start: int) -> Any:
        if name in self._ranges:
            return pa.array(self._ranges[name][start : start + len(batch)], pa.int64())
        return pa.array([self.partition[name]] * len(batch), pa.string()) if name in self.partition else batch.column(name)

    @contextmanager
    def _open(self) -> Iterator[Any]:
        # pyarrow would take a name such as `s3://...` as a URL.
        with self._reading("cannot read it as Parquet"), pa.OSFile(self.path) as source:
            # Spark's timestamps are INT96. As nanoseconds, they would wrap around after the year 2262.
            yield pq.ParquetFile(
                source, buffer_size=_BUFFER_BYTES, pre_buffer=False, page_checksum_verification=True, coerce_int96_timestamp_unit="us"
            )

    def _error(self, why: str) -> ConfigError:
        return ConfigError(f"{self.path}: {why}")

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
