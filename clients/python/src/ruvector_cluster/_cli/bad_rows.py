"""Stops an import at a bad row, or lists the row in a file."""

from __future__ import annotations

import json
import os
from contextlib import contextmanager
from typing import Iterator, Optional, TextIO

from ..errors import ConfigError
from .arrow import Bad
from .dataset import Dataset
from .options import BAD_ROWS

#: Ends the error about a row.
REMEDY = f"{BAD_ROWS} FILE leaves out such rows"


class BadRows:
    """All methods raise ConfigError."""

    def __init__(self, path: Optional[str], dataset: Dataset) -> None:
        self.count = 0
        self._path, self._dataset = path, dataset
        self._file: Optional[TextIO] = None
        if path is not None:
            with self._writing():
                # Without its argument, the option takes the first of the files to import.
                if path.lower().endswith(".parquet") or (os.path.exists(path) and any(os.path.samefile(path, one) for one in dataset.paths)):
                    raise ConfigError(f"{BAD_ROWS} would overwrite {path} with JSON Lines: give another name, such as bad.jsonl")
                # The errors quote values, so only its owner can read a new file.
                self._file = open(path, "w", encoding="utf-8", opener=lambda name, flags: os.open(name, flags, 0o600))

    def add(self, position: int, bad: Bad) -> None:
        why = bad.why if bad.column is None else f"column {bad.column!r}: {bad.why}"
        if self._file is None:
            raise ConfigError(f"{self._dataset.name_row(position)}{':' if bad.column is None else ','} {why}; {REMEDY}")
        self.count += 1
        path, row = self._dataset.locate(position)
        with self._writing():
            print(json.dumps({"file": path, "row": row, "error": why}), file=self._file)

    def close(self) -> None:
        if self._file is not None:
            with self._writing():
                self._file.close()

    @contextmanager
    def _writing(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise ConfigError(f"cannot write the bad rows to {self._path}: {error}") from error
