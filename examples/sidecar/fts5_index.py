"""Full-text search with SQLite's FTS5, on disk. Value: {"text": "..."}. Query: {"match": "red AND fox", "k": 10}."""
import sqlite3
from pathlib import Path
from typing import Any
from ruvector_cluster.sidecar import Index, Row, serve

class FullText(Index):
    def __init__(self, directory: Path, config: Any) -> None:
        self.db = sqlite3.connect(directory / "index.db")
        self.db.executescript("""PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;
            CREATE TABLE IF NOT EXISTS keys (id INTEGER PRIMARY KEY, key TEXT UNIQUE, stamp TEXT);
            CREATE VIRTUAL TABLE IF NOT EXISTS texts USING fts5(text);""")

    @classmethod
    def validate(cls, value: Any, config: Any) -> None:
        if not (isinstance(value, dict) and isinstance(value.get("text"), str)):
            raise ValueError('expected {"text": "..."}')

    def stamps(self) -> sqlite3.Cursor:
        return self.db.execute("SELECT key, stamp FROM keys")

    def apply(self, put: list[Row], remove: list[str]) -> None:
        with self.db:  # One transaction, so that a crash can't separate a text from its stamp.
            for key in remove + [row.key for row in put]:
                self.db.execute("DELETE FROM texts WHERE rowid = (SELECT id FROM keys WHERE key = ?)", [key])
                self.db.execute("DELETE FROM keys WHERE key = ?", [key])
            for row in put:
                id = self.db.execute("INSERT INTO keys (key, stamp) VALUES (?, ?)", [row.key, row.stamp]).lastrowid
                self.db.execute("INSERT INTO texts (rowid, text) VALUES (?, ?)", [id, row.value["text"]])

    def query(self, query: Any, prefix: str = "") -> Any:
        sql = "SELECT key, rank FROM texts JOIN keys ON id = texts.rowid WHERE texts MATCH ? AND instr(key, ?) = 1 ORDER BY rank LIMIT ?"
        hits = self.db.execute(sql, [query["match"], prefix, query.get("k", 10)])
        return [{"key": key, "score": rank} for key, rank in hits]  # The rank is BM25, negated: lower is better.

    def close(self) -> None:
        self.db.close()

if __name__ == "__main__":
    serve(FullText, partitions=True)
