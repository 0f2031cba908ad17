"""Converts the columns of Apache Arrow to ids, vectors and metadata. It needs neither numpy nor pandas."""

from __future__ import annotations

from dataclasses import dataclass
from importlib import import_module
from typing import Any, Optional

# pyarrow has no type annotations.
pa: Any = import_module("pyarrow")


@dataclass(frozen=True)
class Bad:
    """Stands for a cell or a row that can't be converted."""

    why: str
    column: Optional[str] = None


def is_id_type(kind: Any) -> bool:
    """Returns whether it is a string, an integer or a UUID."""
    if pa.types.is_dictionary(kind):
        return is_id_type(kind.value_type)
    return bool(_is_string(kind) or pa.types.is_integer(kind) or kind == pa.uuid() or (pa.types.is_decimal(kind) and kind.scale == 0))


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
    if types.is_map(kind) and (_is_string(kind.key_type) or types.is_integer(kind.key_type)):
        return pa.map_(kind.key_type, metadata_type(kind.item_type))
    # Python's times end at microseconds. Without its zone, a timestamp is in UTC.
    if types.is_timestamp(kind):
        return pa.timestamp("us" if kind.unit == "ns" else kind.unit)
    if types.is_time64(kind):
        return pa.time64("us")
    if types.is_float16(kind):
        return pa.float32()
    is_plain = (types.is_null, types.is_boolean, types.is_integer, types.is_floating, types.is_decimal, types.is_date, types.is_time)
    if any(test(kind) for test in is_plain) or _is_string(kind) or kind == pa.uuid():
        return kind
    if getattr(kind, "extension_name", None) in ("arrow.json", "arrow.fixed_shape_tensor"):
        return metadata_type(kind.storage_type)
    raise TypeError(str(kind))


def is_text(kind: Any) -> bool:
    """Returns whether `cells_of` gives strings for a type that `metadata_type` accepts."""
    return _is_string(metadata_type(kind))


def type_name(kind: Any) -> str:
    """Describes a type that `metadata_type` accepts, in the terms of the option for a column's type."""
    types, plain = pa.types, metadata_type(kind)
    if types.is_nested(plain) or getattr(kind, "extension_name", None) == "arrow.json":
        return "json"
    if types.is_integer(plain) or types.is_floating(plain) or types.is_decimal(plain):
        return "number"
    tests = {"boolean": types.is_boolean, "date": types.is_date, "timestamp": types.is_timestamp, "null": types.is_null}
    return next((name for name, test in tests.items() if test(plain)), "text")


def cells_of(column: Any) -> list[Any]:
    """Converts a column that `metadata_type` accepts. Some cells may be `Bad`."""
    try:
        column = column.cast(metadata_type(column.type), safe=False)
    except pa.ArrowException as error:
        if len(column) == 1:
            return [Bad(f"cannot convert the value: {error}")]
        return [cell for at in range(len(column)) for cell in cells_of(column.slice(at, 1))]
    cells = list[Any]()
    for cell in column:
        try:
            cells.append(cell.as_py(maps_as_pydicts="strict"))
        except (ValueError, OverflowError, KeyError) as error:
            cells.append(Bad(f"cannot convert the value: {error}"))
    return cells


def vectors_of(column: Any) -> list[Any]:
    """Converts a column of lists to views of 32-bit floats. Some may be `Bad`."""
    column = getattr(column, "storage", column)
    components = column.flatten().cast(pa.float32(), safe=False)
    floats = memoryview(components.buffers()[1] or b"").cast("B")[4 * components.offset :][: 4 * len(components)].cast("f")
    vectors, start, has_nulls = list[Any](), 0, components.null_count > 0
    for length in column.value_lengths().to_pylist():
        if length is None:
            vectors.append(Bad("the vector is null"))
            continue
        if has_nulls and (own := components.slice(start, length)).null_count:
            vectors.append(Bad(f"component {own.to_pylist().index(None)} of the vector is null or NaN"))
        else:
            vectors.append(floats[start : start + length])
        start += length
    return vectors


def _is_string(kind: Any) -> bool:
    return bool(pa.types.is_string(kind) or pa.types.is_large_string(kind) or pa.types.is_string_view(kind))


def _is_list(kind: Any) -> bool:
    return bool(pa.types.is_list(kind) or pa.types.is_large_list(kind) or pa.types.is_fixed_size_list(kind))
