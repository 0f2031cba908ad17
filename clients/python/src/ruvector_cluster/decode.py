"""Decodes JSON into frozen dataclasses, and validates it against their type annotations.

A missing or mistyped field is an error that names the field. An Optional field may be missing. Unknown fields go into the dataclass's
`extra`, for compatibility with newer control nodes. A field that is named after a Python keyword (`from_`) has no trailing underscore
on the wire.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Mapping as AbstractMapping
from collections.abc import Sequence as AbstractSequence
from datetime import datetime, timezone
from functools import lru_cache
from typing import Any, Callable, Hashable, Literal, Mapping, NewType, TypeVar, Union, cast, get_args, get_origin, get_type_hints

T = TypeVar("T")
Decoder = Callable[[Any], Any]

#: The type of the field that holds unknown fields.
Extra = Mapping[str, Any]

#: A hash of 64 bits, as 16 hexadecimal digits.
HexHash = NewType("HexHash", str)


def extra_field() -> Any:
    """Declares a dataclass's `extra` field, which is excluded from repr and comparison."""
    return dataclasses.field(default_factory=dict, repr=False, compare=False)


def local(default: Any) -> Any:
    """Declares a field that the client sets, and that is not part of the JSON."""
    return dataclasses.field(default=default, metadata={"local": True})


class BadShape(Exception):
    """A value does not match its type. `path` locates it, innermost field first."""

    def __init__(self, why: str) -> None:
        super().__init__(why)
        self.why = why
        self.path: list[str] = []

    def __str__(self) -> str:
        path = ".".join(reversed(self.path))
        return f"field `{path}`: {self.why}" if path else self.why

    def inside(self, step: str) -> BadShape:
        self.path.append(step)
        return self


def decode(kind: type[T], data: Any) -> T:
    """Decodes `data` as `kind`. Raises BadShape."""
    decoded: T = _decoder(cast(Hashable, kind))(data)
    return decoded


@lru_cache(maxsize=None)
def _decoder(kind: Any) -> Decoder:
    origin, args = get_origin(kind), get_args(kind)
    if kind is Any:
        return lambda value: value
    if dataclasses.is_dataclass(kind):
        return _of_dataclass(kind)
    if origin is Union:
        return _optional(_decoder(next(arg for arg in args if arg is not type(None))))
    if origin is Literal:
        # A newer control node may send values that this version does not list.
        return _text
    if origin in (tuple, AbstractSequence):
        return _items(_decoder(args[0]))
    if origin in (AbstractMapping, dict):
        return _values(_decoder(args[1]))
    return _PLAIN[kind]


def _of_dataclass(kind: Any) -> Decoder:
    hints = get_type_hints(kind)
    fields = [field for field in dataclasses.fields(kind) if field.name != "extra" and not field.metadata.get("local")]
    keeps_extra = any(field.name == "extra" for field in dataclasses.fields(kind))
    rows = [(field.name, field.name.rstrip("_"), _decoder(hints[field.name])) for field in fields]
    known = frozenset(name for _, name, _ in rows)
    missing = {field.name: _if_missing(field, hints[field.name]) for field in fields if field.default_factory is dataclasses.MISSING}

    def read(value: Any) -> Any:
        if not isinstance(value, dict):
            raise BadShape(f"an object was expected, not {_shown(value)}")
        given: dict[str, Any] = {}
        for attribute, name, decoder in rows:
            if name in value:
                try:
                    given[attribute] = decoder(value[name])
                except BadShape as error:
                    raise error.inside(name) from None
            elif attribute in missing:
                given[attribute] = missing[attribute]
                if given[attribute] is dataclasses.MISSING:
                    raise BadShape("is missing").inside(name)
        if keeps_extra and not known.issuperset(value):
            given["extra"] = {name: value[name] for name in value if name not in known}
        return kind(**given)

    return read


def _if_missing(field: dataclasses.Field[Any], hint: Any) -> Any:
    """Returns the value for an absent field, or MISSING if the field is required."""
    is_optional = get_origin(hint) is Union
    return None if field.default is dataclasses.MISSING and is_optional else field.default


def _optional(inner: Decoder) -> Decoder:
    return lambda value: None if value is None else inner(value)


def _items(inner: Decoder) -> Decoder:
    def read(value: Any) -> Any:
        if not isinstance(value, list):
            raise BadShape(f"a list was expected, not {_shown(value)}")
        # A vector has hundreds of components, and this check costs a fraction of a call for each.
        if inner is _number and set(map(type, value)) == {float}:
            return tuple(value)
        items = []
        try:
            for item in value:
                items.append(inner(item))
        except BadShape as error:
            raise error.inside(str(len(items))) from None
        return tuple(items)

    return read


def _values(inner: Decoder) -> Decoder:
    def read(value: Any) -> Any:
        if not isinstance(value, dict):
            raise BadShape(f"an object was expected, not {_shown(value)}")
        items = {}
        for name, item in value.items():
            try:
                items[name] = inner(item)
            except BadShape as error:
                raise error.inside(name) from None
        return items

    return read


def _text(value: Any) -> str:
    if not isinstance(value, str):
        raise BadShape(f"a string was expected, not {_shown(value)}")
    return value


def _hex_hash(value: Any) -> str:
    if not isinstance(value, str) or not re.fullmatch("[0-9a-f]{16}", value):
        raise BadShape(f"16 hexadecimal digits were expected, not {_shown(value)}")
    return value


def _integer(value: Any) -> int:
    # A bool is an int in Python, but not in JSON.
    if not isinstance(value, int) or isinstance(value, bool):
        raise BadShape(f"an integer was expected, not {_shown(value)}")
    return value


def _number(value: Any) -> float:
    if not isinstance(value, (int, float)) or isinstance(value, bool):
        raise BadShape(f"a number was expected, not {_shown(value)}")
    return float(value)


def _truth(value: Any) -> bool:
    if not isinstance(value, bool):
        raise BadShape(f"true or false was expected, not {_shown(value)}")
    return value


_TIME = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d+))?(?:Z|\+00:00)", re.ASCII)


def _time(value: Any) -> datetime:
    """Parses an RFC 3339 time in UTC, the format of all API times. Truncates it to microseconds."""
    match = _TIME.fullmatch(value) if isinstance(value, str) else None
    if match is None:
        raise BadShape(f"a time in UTC was expected, not {_shown(value)}")
    try:
        second = datetime.fromisoformat(match[1])
    except ValueError:
        raise BadShape(f"a time in UTC was expected, not {_shown(value)}") from None
    microsecond = int((match[2] or "0")[:6].ljust(6, "0"))
    return second.replace(microsecond=microsecond, tzinfo=timezone.utc)


_PLAIN: Mapping[Any, Decoder] = {str: _text, int: _integer, float: _number, bool: _truth, datetime: _time, HexHash: _hex_hash}


def _shown(value: Any) -> str:
    text = repr(value)
    return text if len(text) <= 60 else text[:57] + "..."
