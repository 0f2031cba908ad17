"""Decides from a file's schema and the options what each column becomes. It reads no rows."""

from __future__ import annotations

import re
import shlex
from typing import Any, Mapping, Optional

from ..errors import ConfigError
from ..tables import ID_NAMES, METADATA, VECTOR_NAMES, find_name
from .arrow import is_id_type, is_vector_type, metadata_type, pa
from .options import COLUMN_TYPE, FIRST_ID, ID_COLUMN, ID_PREFIX, PARTITION_COLUMN, SKIP_COLUMN, VECTOR_COLUMN, Options


class Layout:
    """The roles of the columns of one file. The constructor raises ConfigError."""

    def __init__(self, path: str, types: Mapping[str, Any], options: Options) -> None:
        self._path = path
        skipped = {find_name(types, [name]) for name in options.skip_column}
        self._types = {name: kind for name, kind in types.items() if name not in skipped}
        #: Decisions that the user may not expect.
        self.notes: list[str] = []
        self.vector = self._vector_column(options.vector_column)
        #: None if the rows are numbered.
        self.id = self._id_column(options)
        #: The column with each row's partition, which may be skipped as metadata. None if that is a key of `metadata`.
        self.partition = None if options.partition_column is None else self._partition_column(options.partition_column, types)
        declared = {name if name == "*" else find_name(types, [name]): kind for name, kind in options.column_type}
        if self.vector in declared or (self.id is not None and declared.get(self.id, "text") != "text"):
            raise self._error(f"{COLUMN_TYPE} is for metadata, not for the ids or the vectors")
        #: The columns of metadata, each with its declared type.
        self.fields: dict[str, Optional[str]] = {
            name: declared.get(name, None if name == METADATA else declared.get("*"))
            for name in self._types
            if name not in (self.id, self.vector) and self._is_metadata(name)
        }

    def _vector_column(self, given: Optional[str]) -> str:
        if given is None and "vector" not in self._types:
            floats = [name for name, kind in self._types.items() if is_vector_type(kind, allows_integers=False)]
            lists = [name for name, kind in self._types.items() if is_vector_type(kind, allows_integers=True)]
            given = floats[0] if len(floats) == 1 else find_name(lists, VECTOR_NAMES)
            if given is None:
                raise self._error(f"name the column with the vectors by {VECTOR_COLUMN}; {describe(self._types)}")
        name = self._find("vector" if given is None else given)
        if not is_vector_type(self._types[name], allows_integers=True):
            raise self._error(f"column {name!r} has the type {self._types[name]}, but a vector is a list of numbers: see {VECTOR_COLUMN}")
        return name

    def _id_column(self, options: Options) -> Optional[str]:
        if options.id_column is None and "id" not in self._types:
            found = find_name((name for name, kind in self._types.items() if is_id_type(kind)), ID_NAMES)
            if found is None and not options.numbers_rows:
                self.notes.append(f"there is no column 'id', so the ids are row numbers: pass {ID_COLUMN} or {ID_PREFIX} to choose others")
            elif found is not None and options.numbers_rows:
                self.notes.append(f"the ids are row numbers; if column {found!r} has the ids, pass {ID_COLUMN} {found}")
            return None if options.numbers_rows else found
        name = self._find("id" if options.id_column is None else options.id_column)
        if options.first_id is not None:
            raise self._error(f"{FIRST_ID} is for files without ids, but this one has {name!r}")
        if not is_id_type(self._types[name]):
            allowed = "an id is a string, an integer or a UUID"
            raise self._error(f"column {name!r} has the type {self._types[name]}, but {allowed}: convert it, or see {ID_COLUMN}")
        return name

    def _partition_column(self, given: str, types: Mapping[str, Any]) -> Optional[str]:
        name = find_name(types, [given])
        if name is None and METADATA not in self._types:
            raise self._error(f"it has no column {given!r} for {PARTITION_COLUMN}; {describe(types)}")
        # pandas stores integers as floats if one is missing.
        if name is not None and not is_id_type(types[name]) and not pa.types.is_float64(types[name]):
            raise self._error(f"column {name!r} has the type {types[name]}, but a partition is a string, an integer or a UUID")
        return name

    def _is_metadata(self, name: str) -> bool:
        if re.fullmatch(r"__index_level_\d+__", name):
            self.notes.append(f"the unnamed index of pandas is left out; if it holds the ids, give {ID_COLUMN} {name}")
            return False
        try:
            metadata_type(self._types[name])
        except TypeError as error:
            remedy = f"pass {SKIP_COLUMN} {shlex.quote(name)}"
            raise self._error(f"column {name!r} has values of type {error}, which have no JSON form: {remedy}") from None
        return True

    def _find(self, wanted: str) -> str:
        name = find_name(self._types, [wanted])
        if name is None:
            raise self._error(f"it has no column {wanted!r}; {describe(self._types)}")
        return name

    def _error(self, why: str) -> ConfigError:
        return ConfigError(f"{self._path}: {why}")


def describe(types: Mapping[str, Any]) -> str:
    """Lists columns for an error message."""
    return f"its columns are {', '.join(f'{name!r} ({kind})' for name, kind in types.items()):.1000}"
