"""Validates and encodes changes of metadata for `vector-node`. It does no I/O."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Iterable, Literal, Mapping, Optional, Union

from .batch import Operation
from .caller import Success
from .data_caller import DataCall
from .errors import ConfigError
from .ids import id_text
from .model import UpdateResult
from .queries import members_of, object_json
from .rows import Row, checked_id, checked_json, id_row
from .scalars import plain_cell
from .writes import Marker

UPDATE_PATH = "/v1/update"

#: A node rewrites each point with its vector. So a request with this many ids costs as much as one of a bulk load.
_SLOW_ROWS = 128

Fields = Mapping[str, Any]
Replacement = Union[Fields, None, Literal[Marker.OMITTED]]


def change_members(set: Optional[Fields], unset: Optional[Iterable[str]], replace: Replacement, *, dry_run: bool) -> list[bytes]:
    """Encodes all members of a request but the one that selects the points. Raises ConfigError."""
    members = members_of({"dry_run": True}) if dry_run else []
    if replace is not Marker.OMITTED:
        if set is not None or unset is not None:
            raise ConfigError("`replace` gives the whole metadata: give it without `set` and `unset`")
        return [b'"replace":' + (b"null" if replace is None else _fields_json("replace", replace)), *members]
    if set is None and unset is None:
        raise ConfigError("the update changes nothing: give `set`, `unset` or `replace`")
    if set is not None:
        members.append(b'"set":' + _fields_json("set", set))
    if unset is not None:
        names = None if isinstance(unset, str) or not isinstance(unset, Iterable) else list(unset)
        if names is None or not all(isinstance(name, str) for name in names):
            raise ConfigError(f"unset is {unset!r:.60}: give a list of field names")
        members += members_of({"unset": names})
    return members


def _fields_json(name: str, fields: Fields) -> bytes:
    if not isinstance(fields, Mapping):
        raise ConfigError(f"{name} is a {type(fields).__name__}: give a dict")
    return checked_json(name, dict(fields), plain_cell)


@dataclass(frozen=True)
class Update(Operation):
    """The operation of one batch that updates points by id. It collects the ids that the nodes report as missing."""

    members: list[bytes]
    dry_run: bool
    missing: list[str]

    @classmethod
    def of(cls, members: list[bytes], *, dry_run: bool) -> Update:
        """`members` is the result of `change_members`."""
        return cls(UPDATE_PATH, "ids", "updated", id_row, checked_id, id_text, members, dry_run, [])

    @property
    def is_write(self) -> bool:
        return not self.dry_run

    def call(self, rows: list[Row]) -> DataCall:
        body = object_json([b'"ids":[%b]' % b",".join(row.json for row in rows), *self.members])
        is_slow = len(rows) >= _SLOW_ROWS
        return DataCall("POST", self.path, rows[0].id, body, is_write=self.is_write, is_slow=is_slow)

    def count(self, response: Success) -> int:
        updated = super().count(response)
        if "missing" in response.data:
            self.missing.extend(response.read_part("missing", tuple[str, ...]))
        return updated

    def result(self, updated: int) -> UpdateResult:
        return UpdateResult(updated, tuple(sorted(set(self.missing))))
