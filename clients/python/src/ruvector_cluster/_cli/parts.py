"""Finds the Parquet files of a data set, and the columns that directories such as `lang=de` stand for."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Iterator, Mapping, NamedTuple, Optional
from urllib.parse import unquote

from ..errors import ConfigError
from .messages import Messages, counted

#: The name that Hive, Spark and pyarrow give to the partition of nulls.
_NULL = "__HIVE_DEFAULT_PARTITION__"

#: Only the logs of these formats say which files and rows are current.
_TABLE_FORMATS = {"_delta_log": "Delta Lake", ".hoodie": "Hudi", "metadata/*.metadata.json": "Iceberg"}

Partition = Mapping[str, Optional[str]]


class Part(NamedTuple):
    """One file, and the values that its directories give to all its rows."""

    path: str
    partition: Partition


def find_parts(path: str, messages: Messages) -> list[Part]:
    """Returns the file itself, or the Parquet files below a directory in the order of their paths. Raises ConfigError."""
    if not os.path.isdir(path):
        return [Part(path, {})]
    parts, others = list[Part](), list[Part]()
    try:
        for part in _walk(Path(path), {}, set()):
            (parts if _is_parquet(part.path) else others).append(part)
    except OSError as error:
        raise ConfigError(f"{path}: cannot read the directory: {error}") from error
    if not parts:
        raise ConfigError(f"{path}: the directory has no Parquet file")
    if others:
        messages.say(f"note: left out {counted(len(others), 'file')} of another format, first {others[0].path}")
    return parts


def _walk(directory: Path, partition: Partition, visited: set[Path]) -> Iterator[Part]:
    # Symbolic links may form a cycle.
    if directory.resolve() in visited:
        return
    visited.add(directory.resolve())
    for pattern, name in _TABLE_FORMATS.items():
        if any(directory.glob(pattern)):
            raise ConfigError(f"{directory}: it is a table of {name}, whose files also hold deleted rows: export it as plain Parquet")
    for entry in sorted(directory.iterdir()):
        key, is_partition, value = map(unquote, entry.name.partition("="))
        # Writers use such names for markers, checksums and unfinished files.
        if key.startswith(".") or (key.startswith("_") and not is_partition):
            continue
        if entry.is_dir():
            yield from _walk(entry, {**partition, key: None if value == _NULL else value} if is_partition else partition, visited)
        else:
            yield Part(str(entry), partition)


def _is_parquet(path: str) -> bool:
    """The name is enough, so that a damaged file causes an error. Hive's files have no extension."""
    if path.lower().endswith((".parquet", ".parq", ".pq")):
        return True
    if not os.path.isfile(path):
        return False
    with open(path, "rb") as file:
        return file.read(4) == b"PAR1"
