"""The property that one table gives the same points from CSV, TSV, JSON Lines, Parquet and a DataFrame.

pandas and polars write random tables, and each import must store the values that the generator expects. CSV can't tell null from an
absent field, so top-level nulls are not compared. `TEST_SEED` chooses the tables, and `FORMAT_TABLES` their number.
"""

from __future__ import annotations

import contextlib
import io
import json
import os
import subprocess
import tempfile
from datetime import date, datetime, timedelta, timezone
from pathlib import Path
from random import Random
from typing import Any, Callable, Iterator
from unittest import mock

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq

from ruvector_cluster._cli import main
from support.cluster import program
from support.shared import SharedCluster

#: Texts that look like another type, or like the syntax of a file.
TEXTS = ["007", "12", "1.10", "1e3", "true", "t", "NaN", "NA", "null", "[1]", "{a,b}", "2024-03-01 10:00:00", "1,5", " a ", "ü日😀"]
TEXTS += ['"', '"a" b', "it's", ",", ";", "|", "\t", "a\nb", "a\r\nb", "C:\\new"]


def text(rng: Random) -> str:
    return "".join(rng.choices(TEXTS, k=rng.choice([1, 1, 3])))


def instant(rng: Random) -> datetime:
    since = timedelta(days=rng.randrange(70_000), seconds=rng.randrange(1, 86_400), microseconds=rng.choice([0, 500_000, 123_456]))
    return datetime(1950, 1, 1, tzinfo=timezone.utc) + since


#: The type and the generator of each column.
COLUMNS: dict[str, tuple[Any, Callable[[Random], Any]]] = {
    "title": (pa.string(), text),
    "zip": (pa.string(), lambda rng: str(rng.randrange(10_000, 99_999))),
    "count": (pa.int64(), lambda rng: rng.choice([0, 1, -7, rng.randrange(10**9)])),
    "price": (pa.float64(), lambda rng: rng.randrange(-(10**6), 10**6) / 100),
    "user.score": (pa.float32(), lambda rng: rng.randrange(1_000) / 1_000),
    "is new": (pa.bool_(), lambda rng: rng.random() < 0.5),
    "day": (pa.date32(), lambda rng: instant(rng).date()),
    "naive": (pa.timestamp("us"), instant),
    "zoned": (pa.timestamp("us", "Etc/GMT-9"), instant),
    "tags": (pa.list_(pa.string()), lambda rng: [text(rng) for _ in range(rng.randrange(3))]),
    "groups": (pa.list_(pa.int64()), lambda rng: rng.sample(range(-5, 500), rng.randrange(4))),
    "author": (pa.struct([("name", pa.string()), ("known", pa.bool_())]), lambda rng: {"name": text(rng), "known": rng.random() < 0.5}),
    "metadata": (pa.string(), lambda rng: json.dumps({"source": text(rng), "page": rng.randrange(9)})),
}
#: A column of CSV is text only if one of its cells can be nothing else.
ONLY_TEXT = {"title": "plain words", "zip": "01067"}


def random_table(rng: Random) -> tuple[Any, dict[str, Any]]:
    """Returns a table, and the vector and the metadata of each id."""
    rows = rng.randrange(1, 30)
    ids = list(map(rng.choice([int, "{:03}".format, "doc {}, ü".format, lambda n: 2**60 + n]), range(rows)))
    vectors = [[rng.randrange(-999, 999) / 100 for _ in range(2)] for _ in ids]
    columns = {rng.choice(["id", "_id", "ID"]): pa.array(ids)}
    columns[rng.choice(["vector", "Embedding", "values"])] = pa.array(vectors, pa.list_(rng.choice([pa.float32(), pa.float64()])))
    metadata: list[dict[str, Any]] = [{} for _ in ids]
    for name in rng.sample(list(COLUMNS), rng.choice([2, 8, len(COLUMNS)])):
        (kind, generate), missing = COLUMNS[name], rng.choice([0, 0.3])
        cells = [None if rng.random() < missing else generate(rng) for _ in ids]
        cells[rng.randrange(rows)] = ONLY_TEXT.get(name) or generate(rng)
        columns[name] = pa.array(cells, kind)
        for fields, cell in zip(metadata, cells):
            if isinstance(cell, date):
                fields[name] = cell.strftime("%Y-%m-%dT%H:%M:%S.%fZ" if isinstance(cell, datetime) else "%Y-%m-%d")
            elif cell is not None:
                fields.update(json.loads(cell) if name == "metadata" else {name: cell})
    table = pa.table(columns).select(rng.sample(list(columns), len(columns)))
    return table, {str(id): comparable(vector, fields) for id, vector, fields in zip(ids, vectors, metadata)}


def comparable(vector: Any, fields: Any) -> Any:
    """Filters take 1.0 for 1, but unlike Python not for true."""
    kept = {name: (value, isinstance(value, bool)) for name, value in (fields or {}).items() if value is not None}
    return np.float32(vector).tolist(), kept


def writers(table: Any) -> Iterator[tuple[str, Callable[[Path], object]]]:
    """Yields the names of files, each with the function that saves the table there."""
    pandas, polars = table.to_pandas(), pl.from_arrow(table)
    # polars writes no nested values to CSV.
    nested = [field.name for field in table.schema if pa.types.is_nested(field.type)]
    flat = polars.with_columns(
        pl.Series(name, [None if cell is None else json.dumps(cell) for cell in table[name].to_pylist()]) for name in nested
    )
    # `to_json` would write a date as an instant, and more digits than a 32-bit float has.
    for_json = polars.with_columns(pl.col(pl.Date).cast(pl.String)).to_pandas()
    options = {"orient": "records", "lines": True, "date_format": "iso", "date_unit": "us", "double_precision": 5}
    yield "pandas.csv", lambda path: pandas.to_csv(path, index=False)
    yield "pandas.tsv", lambda path: pandas.to_csv(path, sep="\t", index=False)
    yield "pandas.jsonl", lambda path: for_json.to_json(path, **options)
    yield "pandas.parquet", pandas.to_parquet
    yield "polars.csv", flat.write_csv
    yield "polars.tsv", lambda path: flat.write_csv(path, separator="\t")
    yield "polars.jsonl", polars.write_ndjson
    yield "polars.parquet", polars.write_parquet
    partitions = [name for name in ("zip", "is new", "zoned") if name in table.column_names]
    yield "parts.parquet", lambda path: pq.write_to_dataset(table, path, partitions)


class Formats(SharedCluster):
    maxDiff = None

    def setUp(self) -> None:
        super().setUp()
        self.name = self.new_collection()
        self.vectors = self.client.vectors_in(self.name)

    def load(self, path: Path, *options: str) -> None:
        self.vectors.delete_all()
        args = ["import", str(path), "--url", self.seed, "--collection", self.name, *options]
        if path.suffix == ".parquet":
            output = io.StringIO()
            with mock.patch("sys.argv", ["", *args]), contextlib.redirect_stdout(output), contextlib.redirect_stderr(output):
                self.assertEqual(main(), 0, output.getvalue())
        else:
            done = subprocess.run([program("vector-node"), *args], capture_output=True, text=True, timeout=120)
            self.assertEqual(done.returncode, 0, done.stderr)

    def assert_stored(self, expected: dict[str, Any]) -> None:
        stored = {point.id: comparable(point.vector, point.metadata) for point in self.vectors.scroll()}
        self.assertEqual(set(stored), set(expected))
        for id, (vector, fields) in expected.items():
            self.assertEqual(stored[id][0], vector, id)
            self.assertEqual(stored[id][1], fields, id)

    def test_one_table_gives_the_same_points_from_every_format(self) -> None:
        first = int(os.environ.get("TEST_SEED", "0"))
        for seed in range(first, first + int(os.environ.get("FORMAT_TABLES", "5"))):
            table, expected = random_table(Random(seed))
            for name, write in writers(table):
                with self.subTest(name, seed=seed), tempfile.TemporaryDirectory() as folder:
                    path = Path(folder, name)
                    write(path)
                    # In TSV, `C:\new` could also be PostgreSQL's escape of a line end.
                    is_ambiguous = path.suffix == ".tsv" and b"\\" in path.read_bytes()
                    self.load(path, *(["--quoting", "csv"] if is_ambiguous else []))
                    self.assert_stored(expected)
            frames = {"pandas": table.to_pandas(), "arrow": table.to_pandas(types_mapper=pd.ArrowDtype), "polars": pl.from_arrow(table)}
            for name, frame in frames.items():
                with self.subTest(name, seed=seed):
                    self.vectors.delete_all()
                    self.vectors.put_many(frame)
                    self.assert_stored(expected)

    def test_a_declared_type_means_the_same_in_every_format(self) -> None:
        at = "2024-03-01T09:30:00.000000Z"
        cases = [("text", 12, "12"), ("number", "007", 7), ("number", "+1.5", 1.5), ("boolean", "Yes", True), ("boolean", 0, False)]
        cases += [("timestamp", "2024-03-01 15:00:00+05:30", at), ("timestamp", 1_709_285_400_000, at)]
        cases += [("timestamp", "2024-03-01", "2024-03-01T00:00:00.000000Z"), ("json", "{'a': [None]}", {"a": [None]})]
        cases += [("date", "2024-03-01T00:00:00.000", "2024-03-01"), ("bool", "n", False), ("number", "NaN", None)]
        table = pa.table({"id": ["a"], "vector": [[1.0, 2.0]], **{f"c{n}": [case[1]] for n, case in enumerate(cases)}})
        for name, write in writers(table):
            with self.subTest(name), tempfile.TemporaryDirectory() as folder:
                write(Path(folder, name))
                self.load(Path(folder, name), *(f"--column-type=c{n}={case[0]}" for n, case in enumerate(cases)))
                self.assert_stored({"a": comparable([1, 2], {f"c{n}": case[2] for n, case in enumerate(cases)})})
