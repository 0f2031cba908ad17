"""Writes the points of a file to a collection, and reports the result in terms of the file's rows."""

from __future__ import annotations

import re
import sqlite3
import sys
from contextlib import closing
from typing import Iterable, Iterator

from ..client import Client
from ..errors import ClusterError, ConfigError
from ..model import Point
from ..model.collections import DEFAULT_COLLECTION
from .options import Options


def run_import(options: Options) -> str:
    """Imports the file, and returns the summary. Raises ClusterError."""
    try:
        from .parquet import ParquetPoints
    except ModuleNotFoundError as error:
        raise ConfigError(f"reading Parquet needs pyarrow ({error}): install the extra `parquet`, or run `pip install pyarrow`") from error
    with closing(ParquetPoints(options)) as file, Client(options.url, access=options.access) as client, closing(_Tally(file.rows)) as tally:
        for note in file.notes:
            print(f"note: {note}", file=sys.stderr)
        vectors = client.vectors_in(options.collection)
        if options.collection != DEFAULT_COLLECTION:
            # The import stays in one collection, even if an alias is switched meanwhile.
            vectors = client.vectors_in(vectors.resolve().reference)
        try:
            count = vectors.put_many(tally.counting(file.blocks()))
        except ClusterError as error:
            raise ClusterError(_in_rows(error, options.file)) from error
    summary = f"imported {_counted(count, 'point')}"
    if tally.repeated:
        distinct = count - tally.repeated
        summary += f"; {_counted(tally.repeated, 'row')} repeated an earlier id and replaced its point, which leaves {distinct}"
    return summary


class _Tally:
    """Counts rows and repeated ids, and shows the progress on a terminal. The ids are in a temporary database, to bound the memory."""

    def __init__(self, rows: int) -> None:
        self.repeated = 0
        self._rows = rows
        self._shows_progress = sys.stderr.isatty()
        # An empty name means a file that SQLite deletes. It caches 2 MB of it.
        self._database = sqlite3.connect("")
        self._database.execute("CREATE TABLE ids (id BLOB PRIMARY KEY) WITHOUT ROWID")

    def counting(self, blocks: Iterable[list[Point]]) -> Iterator[Point]:
        read = 0
        for block in blocks:
            # The consumer validates the ids first.
            yield from block
            try:
                added = self._database.executemany("INSERT OR IGNORE INTO ids VALUES (?)", ((point.id.encode(),) for point in block))
            except sqlite3.Error as error:
                raise ConfigError(f"cannot count the ids in a temporary file ({error}): check the directory in TMPDIR") from error
            self.repeated += len(block) - added.rowcount
            read += len(block)
            if self._shows_progress:
                print(f"\rread {read} of {self._rows} rows", end="", file=sys.stderr, flush=True)

    def close(self) -> None:
        self._database.close()
        if self._shows_progress:
            print("\r\x1b[K", end="", file=sys.stderr, flush=True)


def _in_rows(error: ClusterError, file: str) -> str:
    """Rewords an error of `put_many` for the command line."""
    if error.batch is None:
        return str(error)
    cause = str(error).removesuffix(f"; {error.batch.summary}")
    cause = re.sub(r"\bpoints\[(\d+)\]", lambda found: f"{file}: row {found[1]}", cause, count=1)
    cause = re.sub(r"\bmetadata\[('[^']*')\]", r"column \1", cause, count=1)
    if not error.batch.done and not error.batch.unknown:
        return f"{cause}; nothing was imported"
    more = f", and possibly up to {len(error.batch.unknown)} more" if error.batch.unknown else ""
    return f"{cause}; imported {_counted(error.batch.done, 'point')}{more}; it is safe to repeat the import"


def _counted(count: int, noun: str) -> str:
    return f"{count} {noun}" + ("" if count == 1 else "s")
