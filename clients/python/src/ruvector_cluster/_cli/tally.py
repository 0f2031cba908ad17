"""Counts the points of an import, and those that repeat an id."""

from __future__ import annotations

import sqlite3
from typing import Collection

from ..errors import ConfigError
from ..model import Point
from .messages import counted


class Tally:
    """The ids are in a temporary database, to bound the memory."""

    def __init__(self) -> None:
        self.points = 0
        self._distinct = 0
        # An empty name means a file that SQLite deletes. It caches 2 MB of it.
        self._database = sqlite3.connect("")
        self._database.execute("CREATE TABLE ids (id BLOB PRIMARY KEY) WITHOUT ROWID")

    def add(self, points: Collection[Point]) -> None:
        """Counts valid points. Raises ConfigError."""
        try:
            self._database.executemany("INSERT OR IGNORE INTO ids VALUES (?)", ((point.id.encode(),) for point in points))
        except sqlite3.Error as error:
            raise ConfigError(f"cannot count the ids in a temporary file ({error}): check the directory in TMPDIR") from error
        self.points += len(points)
        self._distinct = self._database.total_changes

    def summary(self) -> str:
        text, repeated = counted(self.points, "point"), self.points - self._distinct
        if repeated:
            text += f"; {counted(repeated, 'row')} repeated an earlier id and replaced its point, which leaves {self._distinct}"
        return text

    def close(self) -> None:
        self._database.close()
