"""Gives imported points their ids in a partitioned collection, by the rules of `vector-node import`. It does no I/O."""

from __future__ import annotations

from dataclasses import replace
from decimal import Decimal
from typing import Any, Optional, Union

from ..errors import ConfigError
from ..model import Point
from ..partitions import check_has_partition, partition_name, prefix_of
from ..tables import find_name
from .arrow import Bad
from .options import PARTITION, PARTITION_COLUMN, Options

#: From here on, a 64-bit float may stand for several integers, which would merge their partitions.
_INEXACT_FLOAT = 2**53


def with_partitions(rows: list[Union[Point, Bad]], cells: Optional[list[Any]], options: Options, separator: str) -> list[Union[Point, Bad]]:
    """Completes or checks each id. `cells` is the column with the partitions, if the file has one."""
    if not options.adds_partitions:
        return [_checked(row, separator) if isinstance(row, Point) else row for row in rows]
    column = options.partition_column
    if column is None:
        cells = [options.partition] * len(rows)
    elif cells is None:
        metadata = [(row.metadata or {}) if isinstance(row, Point) else {} for row in rows]
        cells = [fields.get(find_name(fields, [column]) or column) for fields in metadata]
    return [_prefixed(row, cell, column, separator) if isinstance(row, Point) else row for row, cell in zip(rows, cells)]


def _checked(point: Point, separator: str) -> Union[Point, Bad]:
    try:
        check_has_partition(point.id, separator)
    except ConfigError as error:
        return Bad(f"{error}; {PARTITION} or {PARTITION_COLUMN} adds one")
    return point


def _prefixed(point: Point, cell: Any, column: Optional[str], separator: str) -> Union[Point, Bad]:
    if cell is None or isinstance(cell, Bad):
        return Bad("the partition is missing" if cell is None else cell.why, column)
    if not point.id:
        return Bad("the id is empty")
    is_whole_float = isinstance(cell, float) and cell.is_integer() and abs(cell) < _INEXACT_FLOAT
    if is_whole_float or (isinstance(cell, Decimal) and cell == cell.to_integral_value()):
        cell = int(cell)
    try:
        prefix = prefix_of(partition_name(cell), separator)
    except ConfigError as error:
        return Bad(str(error), column)
    # The ids of an export are whole already.
    return point if point.id.startswith(prefix) else replace(point, id=prefix + point.id)
