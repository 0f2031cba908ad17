"""Converts the columns of Apache Arrow to ids, vectors and metadata. It needs neither numpy nor pandas."""

from __future__ import annotations

from importlib import import_module
from typing import Any, Iterator

# pyarrow has no type annotations.
pa: Any = import_module("pyarrow")


class BadCell(Exception):
    """The value at `index` of a column can't be converted."""

    def __init__(self, index: int, why: str) -> None:
        super().__init__(why)
        self.index = index


def is_id_type(kind: Any) -> bool:
    """Returns whether it is a string, an integer or a UUID."""
    if pa.types.is_dictionary(kind):
        return is_id_type(kind.value_type)
    return bool(_is_text(kind) or pa.types.is_integer(kind) or kind == pa.uuid() or (pa.types.is_decimal(kind) and kind.scale == 0))


def is_vector_type(kind: Any, *, allows_integers: bool) -> bool:
    """Returns whether it is a list of floats."""
    kind = getattr(kind, "storage_type", kind)
    return _is_list(kind) and (pa.types.is_floating(kind.value_type) or (allows_integers and pa.types.is_integer(kind.value_type)))


def metadata_type(kind: Any) -> Any:
    """Returns the type to cast to, so that the values have a JSON form. Raises TypeError with the part of `kind` that has none."""
    types = pa.types
    if types.is_dictionary(kind):
        return metadata_type(kind.value_type)
    if _is_list(kind):
        return pa.large_list(metadata_type(kind.value_type))
    if types.is_struct(kind):
        return pa.struct([(field.name, metadata_type(field.type)) for field in kind])
    if types.is_map(kind) and (_is_text(kind.key_type) or types.is_integer(kind.key_type)):
        return pa.map_(kind.key_type, metadata_type(kind.item_type))
    # Python's times end at microseconds. Without its zone, a timestamp is in UTC.
    if types.is_timestamp(kind):
        return pa.timestamp("us" if kind.unit == "ns" else kind.unit)
    if types.is_time64(kind):
        return pa.time64("us")
    if types.is_float16(kind):
        return pa.float32()
    is_plain = (types.is_null, types.is_boolean, types.is_integer, types.is_floating, types.is_decimal, types.is_date, types.is_time)
    if any(test(kind) for test in is_plain) or _is_text(kind) or kind == pa.uuid():
        return kind
    if getattr(kind, "extension_name", None) in ("arrow.json", "arrow.fixed_shape_tensor"):
        return metadata_type(kind.storage_type)
    raise TypeError(str(kind))


def cells_of(column: Any) -> list[Any]:
    """Converts a column that `metadata_type` accepts. Raises BadCell."""
    column = column.cast(metadata_type(column.type), safe=False)
    cells = list[Any]()
    try:
        for cell in column:
            cells.append(cell.as_py(maps_as_pydicts="strict"))
    except (ValueError, OverflowError, KeyError) as error:
        raise BadCell(len(cells), f"cannot convert the value: {error}") from error
    return cells


def vectors_of(column: Any) -> Iterator[memoryview[float]]:
    """Converts a column of lists to views of 32-bit floats. Raises BadCell."""
    column = getattr(column, "storage", column)
    components = column.flatten().cast(pa.float32(), safe=False)
    if column.null_count or components.null_count:
        index, vector = next((index, vector) for index, vector in enumerate(column.to_pylist()) if vector is None or None in vector)
        raise BadCell(index, "the vector is null" if vector is None else f"component {vector.index(None)} of the vector is null or NaN")
    start = components.offset
    floats = memoryview(components.buffers()[1] or b"").cast("B")[: 4 * (start + len(components))].cast("f")
    for length in column.value_lengths().to_pylist():
        yield floats[start : start + length]
        start += length


def _is_text(kind: Any) -> bool:
    return bool(pa.types.is_string(kind) or pa.types.is_large_string(kind) or pa.types.is_string_view(kind))


def _is_list(kind: Any) -> bool:
    return bool(pa.types.is_list(kind) or pa.types.is_large_list(kind) or pa.types.is_fixed_size_list(kind))
