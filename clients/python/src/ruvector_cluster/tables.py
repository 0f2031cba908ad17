"""The rules that DataFrames and Parquet files share with `vector-node import`, so that one table gives the same points.

It does no I/O, and imports no library: a caller that has a library's type has loaded it.
"""

from __future__ import annotations

import json
import sys
from contextlib import suppress
from functools import partial
from typing import Any, Callable, Iterable, Mapping, Optional, Sequence

from .floats import shortened
from .literals import parse_literal

#: The names that are tried in turn, unless the user gives one.
ID_NAMES = ("id", "_id", "ids")
VECTOR_NAMES = ("vector", "embedding", "vectors", "embeddings", "values")

#: The column that is not nested in the metadata, but holds them.
METADATA = "metadata"

#: Restores what a library's conversion of a cell to Python has lost. None stands for no change.
Converter = Optional[Callable[[Any], Any]]


def find_name(names: Iterable[Any], wanted: Sequence[str]) -> Optional[str]:
    """Returns the first of `wanted` that `names` has, in any case. An exact match comes first."""
    texts = [name for name in names if isinstance(name, str)]
    exact = [name for name in wanted if name in texts]
    return next(iter(exact or [name for one in wanted for name in texts if name.lower() == one.lower()]), None)


def parse_json(text: str) -> Any:
    """Parses JSON, or the same values as Python and NumPy print them. NaN and infinities become None. Raises ValueError."""
    with suppress(ValueError, RecursionError):
        return json.loads(text, parse_constant=lambda _: None)
    with suppress(ValueError, TypeError, SyntaxError, MemoryError, RecursionError, OverflowError):
        return json.loads(json.dumps(parse_literal(text), allow_nan=False))
    raise ValueError(f"{text!r:.60} is not JSON")


def parse_fields(text: str, beside: Iterable[Any]) -> Optional[dict[str, Any]]:
    """Parses a cell of the column `metadata`. `beside` names the other columns of metadata. Raises ValueError."""
    fields = parse_json(text) if text else None
    if fields is None:
        return None
    if not isinstance(fields, dict):
        raise ValueError(f"{text!r:.60} is not a JSON object")
    for name in beside:
        if name in fields:
            raise ValueError(f"{name!r} is both in and beside {METADATA!r}")
    return fields


def holds_objects(sample: Iterable[Any]) -> bool:
    """Returns whether most texts in a sample of the column `metadata` look like JSON objects."""
    looks = [cell.lstrip().startswith("{") for cell in sample if isinstance(cell, str) and cell not in ("", "null")]
    return 2 * sum(looks) > len(looks)


def arrow_converter(kind: Any) -> Converter:
    """Returns the converter for a type of Apache Arrow. That raises ValueError for invalid JSON."""
    types = sys.modules["pyarrow"].types
    if getattr(kind, "extension_name", None) == "arrow.json":
        return lambda cell: parse_json(cell) if isinstance(cell, str) else cell
    kind = getattr(kind, "storage_type", kind)
    if types.is_float16(kind) or types.is_float32(kind):
        return partial(shortened, width=kind.byte_width)
    if types.is_struct(kind):
        return _of_struct({field.name: arrow_converter(field.type) for field in kind})
    if types.is_map(kind):
        return _of_items(arrow_converter(kind.item_type))
    if types.is_dictionary(kind):
        return arrow_converter(kind.value_type)
    return _of_items(arrow_converter(kind.value_type)) if hasattr(kind, "value_type") else None


def polars_converter(dtype: Any) -> Converter:
    """Returns the converter for a type of polars."""
    if hasattr(dtype, "fields"):
        return _of_struct({field.name: polars_converter(field.dtype) for field in dtype.fields})
    if hasattr(dtype, "inner"):
        return _of_items(polars_converter(dtype.inner))
    width = {"Float16": 2, "Float32": 4}.get(str(dtype))
    return None if width is None else partial(shortened, width=width)


def _of_items(convert: Converter) -> Converter:
    if convert is None:
        return None

    def convert_items(cell: Any) -> Any:
        if isinstance(cell, dict):
            return {key: convert(item) for key, item in cell.items()}
        return list(map(convert, cell)) if isinstance(cell, list) else cell

    return convert_items


def _of_struct(fields: Mapping[str, Converter]) -> Converter:
    needed = {name: convert for name, convert in fields.items() if convert is not None}

    def convert_fields(cell: Any) -> Any:
        return {**cell, **{name: convert(cell[name]) for name, convert in needed.items()}} if isinstance(cell, dict) else cell

    return convert_fields if needed else None
