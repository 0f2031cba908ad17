"""Writes the points of a data set to a collection, and reports the result in terms of the files' rows."""

from __future__ import annotations

import re
from array import array
from contextlib import closing
from functools import partial
from itertools import islice
from typing import Collection, Iterable, Iterator, Optional

from ..client import Client
from ..errors import ClusterError, ConfigError
from ..floats import shortened
from ..model import Point
from ..model.collections import DEFAULT_COLLECTION
from ..partitions import not_partitioned, partition_name, prefix_of
from ..rows import check_point, checked_json
from ..scalars import plain_cell
from ..vectors import Vectors
from .arrow import Bad
from .bad_rows import REMEDY, BadRows
from .dataset import Dataset
from .messages import Messages, counted, show_progress
from .options import FIRST_ID, ID_COLUMN, ID_PREFIX, PARTITION, PARTITION_COLUMN, Options
from .tally import Tally
from .unused_ids import write_unused

#: What a dry run prints.
_SHOWN_POINTS, _SHOWN_COMPONENTS = 3, 4
#: A dry run has no cluster to ask for the separator.
_ASSUMED_SEPARATOR = "/"


def run_import(options: Options) -> str:
    """Imports the files, and returns the summary. Raises ClusterError."""
    messages = Messages()
    dataset = Dataset(options, messages)
    with closing(BadRows(options.bad_rows, dataset)) as bad_rows, closing(Tally()) as tally:
        run = _Import(options, dataset, bad_rows, tally)
        try:
            if options.dry_run:
                run.preview(messages)
            else:
                run.write()
        finally:
            show_progress("")
    if bad_rows.count and not tally.points:
        raise ConfigError(f"all rows are bad: see {options.bad_rows}")
    if bad_rows.count:
        messages.say(f"warning: left out {counted(bad_rows.count, 'bad row')}: see {options.bad_rows}")
    return f"{'would import' if options.dry_run else 'imported'} {tally.summary()}"


class _Import:
    def __init__(self, options: Options, dataset: Dataset, bad_rows: BadRows, tally: Tally) -> None:
        self._options, self._dataset, self._bad_rows, self._tally = options, dataset, bad_rows, tally
        # What the vectors must be like. Without a collection, the first one decides.
        self._dimensions: Optional[int] = None
        self._metric: Optional[str] = None
        self._separator: Optional[str] = None
        self._collection_id = 0

    def preview(self, messages: Messages) -> None:
        if self._options.adds_partitions:
            messages.say(f"note: a dry run assumes that the collection's separator is {_ASSUMED_SEPARATOR!r}")
            self._use_separator(_ASSUMED_SEPARATOR)
        for block in self._valid_blocks():
            for point in islice(block.values(), max(0, _SHOWN_POINTS - self._tally.points)):
                show_progress("")
                print(_shown(point))
            self._tally.add(block.values())

    def write(self) -> None:
        options = self._options
        with Client(options.url, access=options.access) as client:
            vectors, separator = client.vectors_in(options.collection), None
            if options.collection != DEFAULT_COLLECTION:
                # The import stays in one collection, even if an alias is switched meanwhile.
                record = vectors.resolve()
                vectors, separator = client.vectors_in(record.reference), record.partition_separator
                self._collection_id = record.id
            self._use_separator(separator)
            if self._has_made_up_ids() and separator is not None and not options.adds_partitions:
                raise ConfigError(f"the ids are row numbers, but the collection is partitioned: pass {PARTITION} or {PARTITION_COLUMN}")
            try:
                if options.bad_rows is not None:
                    self._write_good_rows(vectors)
                elif self._has_made_up_ids():
                    self._write_numbered_rows(vectors)
                else:
                    vectors.put_many(self._all_points())
            except ClusterError as error:
                raise ClusterError(self._in_rows(error)) from error

    def _use_separator(self, separator: Optional[str]) -> None:
        if separator is None and self._options.adds_partitions:
            raise not_partitioned(self._options.collection)
        if separator is not None and self._options.partition is not None:
            prefix_of(partition_name(self._options.partition), separator)
        self._separator = separator

    def _has_made_up_ids(self) -> bool:
        return not self._dataset.has_ids and not self._options.numbers_rows

    def _write_if_unused(self, vectors: Vectors, points: Collection[Point]) -> bool:
        """Keeps a file without ids from replacing the points of another. Returns False if an ordinary write has to follow."""
        if not self._has_made_up_ids():
            return False
        self._refuse_taken_numbers(vectors, points)
        if write_unused(vectors, self._collection_id, points) == len(points):
            return True
        # A simultaneous import may have taken an id since the first check.
        self._refuse_taken_numbers(vectors, points)
        return False

    def _refuse_taken_numbers(self, vectors: Vectors, points: Iterable[Point]) -> None:
        """Raises ConfigError if one of the ids has another vector. So the same file may be imported again."""
        by_id = {point.id: point for point in points}
        if self._options.partition is not None:
            vectors = vectors.partition(self._options.partition)
        # Unlike a get, a scroll passes over a lost point, which the import may restore. Usually no id exists, and a scroll of one
        # point doesn't make the indexer yield to queries.
        scroll = partial(vectors.scroll, {"$id": {"$in": list(by_id)}}, with_metadata=False, partial=True)
        if not any(scroll(page_size=1)):
            return
        for stored in scroll():
            if array("f", stored.vector) != array("f", by_id[stored.id].vector):
                raise ConfigError(
                    f"the ids are row numbers, but the collection has another point {stored.id!r} already: pass {ID_COLUMN}, "
                    f"a new {ID_PREFIX}, or {FIRST_ID} 0 to replace such points"
                )

    def _write_numbered_rows(self, vectors: Vectors) -> None:
        for block in self._blocks():
            if not self._write_if_unused(vectors, block.values()):
                vectors.put_many(iter(block.values()))
            self._tally.add(block.values())

    def _all_points(self) -> Iterator[Point]:
        for block in self._blocks():
            # The consumer validates the ids first.
            yield from block.values()
            self._tally.add(block.values())

    def _write_good_rows(self, vectors: Vectors) -> None:
        info = vectors.info()
        self._dimensions, self._metric = info.dimensions, info.metric
        for block in self._valid_blocks():
            is_written = self._write_if_unused(vectors, block.values())
            # A node names only the first point that it refuses. That is rare after `_check`.
            while block and not is_written:
                try:
                    vectors.put_many(iter(block.values()))
                    break
                except ClusterError as error:
                    if error.batch is None or error.batch.bad_index is None:
                        raise
                    position = list(block)[error.batch.bad_index]
                    self._bad_rows.add(position, Bad(re.sub(r"\bpoints\[\d+\]", "the point", _cause(error), count=1)))
                    del block[position]
            self._tally.add(block.values())

    def _blocks(self) -> Iterator[dict[int, Point]]:
        """Yields the rows that could be converted, by position."""
        start = 0
        for rows in self._dataset.blocks(self._separator):
            block = {}
            for position, row in enumerate(rows, start):
                if isinstance(row, Bad):
                    self._bad_rows.add(position, row)
                else:
                    block[position] = row
            yield block
            start += len(rows)
            show_progress(f"read {start} of {self._dataset.rows} rows")

    def _valid_blocks(self) -> Iterator[dict[int, Point]]:
        for block in self._blocks():
            for position, point in list(block.items()):
                try:
                    self._check(point)
                except ConfigError as error:
                    self._bad_rows.add(position, Bad(_cause(error)))
                    del block[position]
            yield block

    def _check(self, point: Point) -> None:
        check_point(point)
        if not point.vector:
            raise ConfigError("the vector is empty")
        self._dimensions = self._dimensions or len(point.vector)
        if len(point.vector) != self._dimensions:
            raise ConfigError(f"the vector must have {counted(self._dimensions, 'component')}, but has {len(point.vector)}")
        if self._metric == "cosine" and not any(point.vector):
            raise ConfigError("the vector is zero, so it has no cosine")

    def _in_rows(self, error: ClusterError) -> str:
        """Rewords an error of `put_many` for the command line."""
        cause = _cause(error)
        # With a file for bad rows, or with made-up ids, each block is a batch of its own.
        is_one_batch = self._options.bad_rows is None and not self._has_made_up_ids()
        before = 0 if is_one_batch else self._tally.points
        done = before
        unknown = 0
        if error.batch is not None:
            done += error.batch.done
            unknown = len(error.batch.unknown)
            if (index := error.batch.bad_index) is not None:
                cause = f"{cause.replace(f'points[{index}]', self._dataset.name_row(before + index), 1)}; {REMEDY}"
        if not done and not unknown:
            return cause if error.batch is None else f"{cause}; nothing was imported"
        more = f", and possibly up to {unknown} more" if unknown else ""
        return f"{cause}; imported {counted(done, 'point')}{more}; it is safe to repeat the import"


def _cause(error: ClusterError) -> str:
    cause = str(error) if error.batch is None else str(error).removesuffix(f"; {error.batch.summary}")
    return re.sub(r"\bmetadata\[('[^']*')\]", r"column \1", cause, count=1)


def _shown(point: Point) -> str:
    components = list(map(str, shortened(list(point.vector[:_SHOWN_COMPONENTS]), 4)))
    if len(point.vector) > _SHOWN_COMPONENTS:
        components.append(f"and {len(point.vector) - _SHOWN_COMPONENTS} more")
    metadata = checked_json("metadata", point.metadata, plain_cell).decode()
    return f"id {point.id!r}, vector [{', '.join(components)}], metadata {metadata}"
