"""`python -m ruvector_cluster import`, with files as pandas and pyarrow save them, on a real cluster."""

from __future__ import annotations

import contextlib
import io
import subprocess
import sys
import tempfile
from datetime import date, time
from decimal import Decimal
from pathlib import Path
from typing import Any
from unittest import mock
from uuid import UUID

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq

from ruvector_cluster import Point
from ruvector_cluster._cli import main
from ruvector_cluster._cli.options import Options
from ruvector_cluster._cli.parquet import ParquetPoints
from support.shared import SharedCluster


class Import(SharedCluster):
    def setUp(self) -> None:
        super().setUp()
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.path = Path(folder.name) / "docs.parquet"
        self.name = self.new_collection()
        self.vectors = self.client.vectors_in(self.name)

    def args(self, *more: str) -> list[str]:
        return ["import", str(self.path), "--url", self.seed, "--collection", self.name, *more]

    def command(self, *more: str) -> tuple[int, str]:
        """Runs the command in this process, and returns its exit status and its output."""
        output = io.StringIO()
        with mock.patch("sys.argv", ["", *self.args(*more)]), contextlib.redirect_stdout(output), contextlib.redirect_stderr(output):
            return main(), output.getvalue()

    def program(self, without: list[str], *more: str) -> subprocess.CompletedProcess[str]:
        """Runs the command as a program that can't import the packages `without`."""
        code = f"import runpy, sys; sys.modules.update(dict.fromkeys({without})); runpy.run_module('ruvector_cluster', run_name='__main__')"
        return subprocess.run([sys.executable, "-c", code, *self.args(*more)], capture_output=True, text=True, timeout=120)

    def imported(self, *more: str) -> list[Point]:
        self.vectors.delete_all()
        status, self.output = self.command(*more)
        self.assertEqual(status, 0, self.output)
        return list(self.vectors.scroll())

    def save(self, **columns: Any) -> None:
        pq.write_table(pa.table(columns), self.path, row_group_size=700)

    def test_a_frame_of_pandas_with_missing_cells(self) -> None:
        columns = {"id": [7, 8], "embedding": list(np.eye(2, dtype=np.float32)), "price": [1.5, np.nan]}
        columns["kind"] = pd.Categorical(["a", None])
        columns["at"] = pd.to_datetime(["2024-03-01T09:00:00.000001999+09:00", None])
        columns["author"] = [{"name": "Kim", "tags": ["x"]}, None]
        pd.DataFrame(columns).to_parquet(self.path)
        fields = {"price": 1.5, "kind": "a", "at": "2024-03-01T00:00:00.000001Z", "author": {"name": "Kim", "tags": ["x"]}}
        self.assertEqual(self.imported(), [Point("7", (1, 0), fields), Point("8", (0, 1), dict.fromkeys(fields))])
        self.assertEqual(self.output, "note: the vectors are those of column 'embedding'\nimported 2 points\n")

    def test_each_kind_of_pandas_index(self) -> None:
        for index, args, ids, metadata in [
            (pd.Index(["a", "b"], name="id"), [], ["a", "b"], None),
            (pd.RangeIndex(10, 14, 2, name="id"), [], ["10", "12"], None),
            (pd.RangeIndex(10, 12, name="n"), [], ["0", "1"], {"n": 10}),
            (pd.Index(["a", "b"]), ["--id-column", "__index_level_0__"], ["a", "b"], None),
            (pd.Index(["a", "b"]), ["--id-prefix", "doc-"], ["doc-0", "doc-1"], None),
        ]:
            pd.DataFrame({"vector": [[1, 0], [0, 1]]}, index=index).to_parquet(self.path)
            points = self.imported(*args)
            self.assertEqual(([point.id for point in points], points[0].metadata), (ids, metadata))
        self.assertRegex(self.output, "ids are row numbers.*\n.*unnamed index of pandas is left out")

    def test_each_kind_of_vector_column(self) -> None:
        rows = np.arange(10.0).reshape(5, 2)
        columns = [pa.FixedSizeListArray.from_arrays(rows.ravel().astype(kind), 2) for kind in ("f2", "f4", "f8", "i2")]
        columns += [pa.array(rows.tolist(), kind(pa.float64())) for kind in (pa.list_, pa.large_list)]
        for column in [*columns, pa.FixedShapeTensorArray.from_numpy_ndarray(rows)]:
            self.save(v=column)
            with mock.patch("ruvector_cluster._cli.parquet._BLOCK_ROWS", 2):
                self.assertEqual([list(point.vector) for point in self.imported("--vector-column", "v")], rows.tolist())

    def test_types_of_arrow_need_neither_pandas_nor_numpy(self) -> None:
        self.save(
            id=pa.array([UUID(int=1).bytes], pa.uuid()),
            vector=[[1.0, 2.0]],
            metadata=[{"day": date(2024, 3, 1), "price": Decimal("19.99")}],
            visits=pa.array([[{"at": 1_999}]], pa.list_(pa.struct([("at", pa.timestamp("ns", "Asia/Tokyo"))]))),
            counts=pa.array([[("a", 1)]], pa.map_(pa.string(), pa.int8())),
            opens=pa.array([time(9, 30)], pa.time64("ns")),
            half=np.array([0.5], dtype=np.float16),
            nothing=[None],
        )
        done = self.program(["pandas", "numpy"])
        self.assertEqual((done.returncode, done.stdout, done.stderr), (0, "imported 1 point\n", ""))
        fields = {"day": "2024-03-01", "price": 19.99, "visits": [{"at": "1970-01-01T00:00:00.000001Z"}], "counts": {"a": 1}}
        fields.update(opens="09:30:00.000000", half=0.5, nothing=None)
        self.assertEqual(list(self.vectors.scroll()), [Point(UUID(int=1), (1, 2), fields)])

    def test_repeated_ids_are_counted_and_the_last_row_wins(self) -> None:
        self.save(key=[n % 2_000 for n in range(2_500)], vector=[[n, 0] for n in range(2_500)])
        points = self.imported("--id-column", "key")
        self.assertEqual((len(points), points[0]), (2_000, Point("0", (2_000, 0))))
        self.assertEqual(self.output, "imported 2500 points; 500 rows repeated an earlier id and replaced its point, which leaves 2000\n")

    def test_errors_name_the_column_or_the_row(self) -> None:
        good = [[1.0, 2.0]] * 2
        for columns, args, why in [
            ({"a": good, "b": good}, [], "name the column with the vectors by --vector-column; its columns are 'a'"),
            ({"vector": good}, ["--id-column", "key"], "it has no column 'key'; its columns are 'vector'"),
            ({"vector": ["[1, 2]"]}, [], "column 'vector' has the type string"),
            ({"vector": good, "id": [1.0, 2.0]}, [], "column 'id' has the type double"),
            ({"vector": good, "image": [{"bytes": b"x"}] * 2}, [], "column 'image' has values of type binary"),
            ({"vector": good, "id": [1, None]}, [], "row 1, column 'id': the id is null"),
            ({"vector": good, "id": ["a", ""]}, [], "row 1 .*id is ''"),
            ({"vector": [*good, None]}, [], "row 2, column 'vector': the vector is null"),
            ({"vector": [*good, [1, None]]}, [], "row 2, column 'vector': component 1 of the vector is null"),
            ({"vector": [*good, [1, np.nan]]}, [], r"row 2 \(id '2'\): vector\[1\] is nan"),
            ({"vector": [[1.0]]}, [], "row 0 .*must have 2 components"),
            ({"vector": good, "x": [1, np.inf]}, [], r"row 1 \(id '1'\): column 'x' is inf"),
            ({"vector": good, "at": pa.array([0, 2**60], pa.timestamp("ms"))}, [], "row 1, column 'at': cannot convert"),
        ]:
            self.save(**columns)
            status, output = self.command(*args)
            self.assertRegex(output, f"error: .*docs.parquet: {why}")
            self.assertEqual((status, self.vectors.count()), (1, 0))

    def test_a_late_error_reports_the_progress(self) -> None:
        self.save(vector=[[1.0, 2.0]] * 3_500 + [None])
        self.assertRegex(self.command()[1], "row 3500, column 'vector': .*; imported 3500 points; it is safe to repeat")
        self.assertEqual(self.vectors.count(), 3_500)

    def test_unreadable_files_and_missing_things_are_reported(self) -> None:
        self.assertRegex(self.command()[1], "^error: .*docs.parquet: .*No such file")
        self.save(id=[1], vector=[[1.0, 2.0]])
        self.assertRegex(self.command("--collection", "misspelt")[1], "^error: .*misspelt")
        done = self.program(["pyarrow"])
        self.assertEqual(done.returncode, 1)
        self.assertRegex(done.stderr, "^error: reading Parquet needs pyarrow.*pip install pyarrow`\n$")
        whole = self.path.read_bytes()
        for content, why in [(whole[:-9], "cannot read it as Parquet"), (whole[:4] + b"\xff" * 20 + whole[24:], "cannot read row group 0")]:
            self.path.write_bytes(content)
            self.assertRegex(self.command()[1], f"^error: .*docs.parquet: {why}")

    def test_a_large_row_group_is_not_read_at_once(self) -> None:
        components = np.random.default_rng(1).random(40_000 * 256, dtype=np.float32)
        pq.write_table(pa.table({"vector": pa.FixedSizeListArray.from_arrays(components, 256)}), self.path, compression="none")
        before = pa.total_allocated_bytes()
        with contextlib.closing(ParquetPoints(Options(str(self.path), None, None, "", None, None, ""))) as file:
            peak = max(pa.total_allocated_bytes() - before for _ in file.blocks())
        self.assertLess(peak, components.nbytes / 4)
