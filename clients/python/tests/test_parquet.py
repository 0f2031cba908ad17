"""`python -m ruvector_cluster import`, with files as pandas and pyarrow save them, on a real cluster."""

from __future__ import annotations

import contextlib
import io
import json
import subprocess
import sys
import tempfile
from datetime import date, datetime, time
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
from ruvector_cluster._cli.dataset import Dataset
from ruvector_cluster._cli.options import parse_options
from ruvector_cluster._cli.unused_ids import write_unused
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

    def test_partitions(self) -> None:
        def ids(*more: str) -> list[str]:
            return [point.id for point in self.imported(*more)]

        def refused(why: str, *more: str) -> None:
            status, output = self.command(*more)
            self.assertTrue(status != 0 and why in output, output)

        self.save(id=["a", "x:b", "c"], vector=[[1.0, 0.0]] * 3, org=[7.0, 8.0, None], metadata=[{"team": team} for team in "xxy"])
        refused("has no partitions", "--partition", "x")
        self.assertIn("id 'x/a'", self.command("--partition", "x", "--dry-run")[1])
        self.name = self.new_collection(partition_separator=":")
        self.vectors = self.client.vectors_in(self.name)
        refused("row 0: the id 'a' has no partition")
        refused("partition is ''", "--partition", "")
        refused("separator", "--partition", "x:y")
        refused("row 2, column 'org': the partition is missing", "--partition-column", "org")
        self.assertEqual(ids("--partition", "x"), ["x:a", "x:b", "x:c"])
        self.assertEqual(ids("--partition", "x", "--skip-column", "id"), ["x:0", "x:1", "x:2"])
        self.assertEqual(ids("--partition-column", "Team"), ["x:a", "x:b", "y:c"])
        self.assertEqual(ids("--partition-column", "org", "--skip-column", "org", "--bad-rows", f"{self.path}.bad"), ["7:a", "8:x:b"])

    def test_a_frame_of_pandas_with_missing_cells(self) -> None:
        columns = {"id": [7, 8], "embedding": list(np.eye(2, dtype=np.float32)), "price": [1.5, np.nan]}
        columns["kind"] = pd.Categorical(["a", None])
        columns["at"] = pd.to_datetime(["2024-03-01T09:00:00.000001999+09:00", None])
        columns["author"] = [{"name": "Kim", "tags": ["x"]}, None]
        pd.DataFrame(columns).to_parquet(self.path)
        fields = {"price": 1.5, "kind": "a", "at": "2024-03-01T00:00:00.000001Z", "author": {"name": "Kim", "tags": ["x"]}}
        self.assertEqual(self.imported(), [Point("7", (1, 0), fields), Point("8", (0, 1), dict.fromkeys(fields))])
        types = "'id' id, 'embedding' vector, 'price' number, 'kind' text, 'at' timestamp, 'author' json"
        self.assertEqual(self.output, f"columns: {types}\nimported 2 points\n")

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
        self.assertRegex(self.command()[1], "ids are row numbers.*\n.*unnamed index of pandas is left out")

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
        self.assertEqual((done.returncode, done.stdout), (0, "imported 1 point\n"))
        self.assertRegex(done.stderr, "^columns: .*\n$")
        fields = {"day": "2024-03-01", "price": 19.99, "visits": [{"at": "1970-01-01T00:00:00.000001Z"}], "counts": {"a": 1}}
        fields.update(opens="09:30:00.000000", half=0.5, nothing=None)
        self.assertEqual(list(self.vectors.scroll()), [Point(UUID(int=1), (1, 2), fields)])

    def test_repeated_ids_are_counted_and_the_last_row_wins(self) -> None:
        self.save(key=[n % 2_000 for n in range(2_500)], vector=[[n, 0] for n in range(2_500)])
        points = self.imported("--id-column", "key")
        self.assertEqual((len(points), points[0]), (2_000, Point("0", (2_000, 0))))
        self.assertRegex(self.output, "\nimported 2500 points; 500 rows repeated an earlier id and replaced its point, which leaves 2000\n$")

    def test_timestamps_of_spark_reach_the_year_9999(self) -> None:
        table = pa.table({"vector": [[1.0, 2.0]], "to": [datetime(9999, 12, 31)], "all": [[datetime(1, 1, 1)]]})
        pq.write_table(table, self.path, use_deprecated_int96_timestamps=True, store_schema=False)
        self.assertEqual(self.imported()[0].metadata, {"to": "9999-12-31T00:00:00.000000Z", "all": ["0001-01-01T00:00:00.000000Z"]})

    def test_json_and_short_floats_keep_their_values_unless_that_is_turned_off(self) -> None:
        nested = pa.array([{"by": [("a", [0.7])]}], pa.struct([("by", pa.map_(pa.string(), pa.list_(pa.float32())))]))
        self.save(vector=[[1.0, 2.0]], metadata=['{"a": 1}'], doc=pa.array(["[1]"], pa.json_()), half=np.float16([0.7]), deep=nested)
        self.assertEqual(self.imported()[0].metadata, {"a": 1, "doc": [1], "half": 0.7, "deep": {"by": {"a": [0.7]}}})
        unconverted = self.imported("--column-type", "*=any", "--column-type", "metadata=text", "--skip-column", "DEEP")
        self.assertEqual(unconverted[0].metadata, {"metadata": '{"a": 1}', "doc": "[1]", "half": 0.7001953125})

    def test_a_cell_that_does_not_fit_an_inferred_type_stays_text(self) -> None:
        self.save(vector=[[1.0, 2.0]] * 4, metadata=['{"a": 1}', "{'a': True}", "oops", None])
        self.assertEqual([point.metadata for point in self.imported()], [{"a": 1}, {"a": True}, {"metadata": "oops"}, None])
        self.assertRegex(self.output, "warning: .*row 2, column 'metadata': 'oops' is not JSON")
        self.assertRegex(self.command("--column-type", "metadata=json")[1], "error: .*row 2, column 'metadata'")

    def test_a_second_file_does_not_replace_the_first(self) -> None:
        for part, name in enumerate(["_id", "ID", "key"]):
            self.save(**{name: [f"doc-{part}"], "vector": [[0.1, part]]})
            self.assertEqual([self.command()[0], self.command()[0]], [0, 0])
        self.save(key=["doc-3"], vector=[[0.1, 3]])
        self.assertRegex(self.command()[1], "error: the ids are row numbers, but the collection has another point '0'")
        self.command("--first-id", "1")
        stored = {point.id: point.vector[1] for point in self.vectors.scroll()}
        self.assertEqual(stored, {"doc-0": 0, "doc-1": 1, "0": 2, "1": 3})

    def test_a_second_file_is_compared_beyond_its_first_rows(self) -> None:
        for last, code in [(1.0, 0), (1.0, 0), (2.0, 1)]:
            self.save(vector=[[1.0, 1.0]] * 1_500 + [[1.0, last]])
            self.assertEqual(self.command()[0], code)
        self.assertEqual(self.vectors.get(1_500), Point("1500", (1, 1)))

    def test_a_point_that_another_import_writes_after_the_check_is_not_replaced(self) -> None:
        def after_another_import(*args: Any) -> int:
            self.vectors.put("1", [9, 9])
            return write_unused(*args)

        self.save(vector=[[1.0, 1.0], [2.0, 2.0]], title=["a", "b"])
        with mock.patch("ruvector_cluster._cli.importing.write_unused", after_another_import):
            self.assertRegex(self.command()[1], "the collection has another point '1'")
        self.assertEqual(list(self.vectors.scroll()), [Point("0", (1, 1), {"title": "a"}), Point("1", (9, 9))])

    def test_a_refused_row_without_an_id_is_named_beyond_the_first_block(self) -> None:
        self.save(vector=[[1.0, 1.0]] * 1_500 + [[1.0]])
        self.assertRegex(self.command()[1], r"row 1500 \(id .*imported 1[0-9]{3} points")

    def test_a_directory_is_one_table_with_its_partitions(self) -> None:
        rows = [{"year": 2020, "zip": "01067", "_to": "a/b=ü"}, {"year": 2021, "zip": "10115", "_to": None}]
        pq.write_to_dataset(pa.Table.from_pylist([{**row, "vector": [1.0, 2.0]} for row in rows]), self.path, list(rows[0]))
        pq.write_table(pa.table({"vector": []}), self.path / "empty.parquet")
        for name in ("_SUCCESS", ".part.parquet", "README.md"):
            (self.path / name).touch()
        (self.path / "cycle").symlink_to(self.path)
        self.assertEqual(self.imported(), [Point(n, (1, 2), row) for n, row in enumerate(rows)])
        self.assertRegex(self.output, "left out 1 file of another format, first .*README.md")
        self.vectors.delete_all()
        for columns, why in [
            ({"vector": [[1.0]], "year": ["x"]}, "(?s)warning: column 'year' is number in .*z.parquet: row 0: the vector must"),
            ({"vector": [[1.0, 2.0]], "id": [1]}, "error: only one of .* has ids"),
        ]:
            pq.write_table(pa.table(columns), self.path / "z.parquet")
            self.assertRegex(self.command("--dry-run")[1], why)
        (self.path / "z.parquet").write_bytes(b"")
        self.assertRegex(self.command()[1], "error: .*z.parquet: cannot read it")
        (self.path / "_delta_log").mkdir()
        self.assertRegex(self.command()[1], "error: .*Delta Lake")
        self.assertEqual(self.vectors.count(), 0)

    def test_bad_rows_are_listed_and_keep_their_numbers(self) -> None:
        bad = self.path.with_name("bad.jsonl")
        # Only the node refuses half of a surrogate pair.
        self.save(vector=[[1.0], None, [1, None], [1, 3], [np.inf, 1], [1, 5], [1, 6]], metadata=[None] * 5 + [r'{"a": "\ud800"}', None])
        self.assertEqual(self.imported("--bad-rows", str(bad)), [Point(3, (1, 3)), Point(6, (1, 6))])
        self.assertRegex(self.output, "warning: left out 5 bad rows: see .*\nimported 2 points")
        self.assertEqual(sorted(json.loads(line)["row"] for line in bad.read_text().splitlines()), [0, 1, 2, 4, 5])
        self.assertEqual(bad.stat().st_mode & 0o777, 0o600)
        self.save(vector=[[1.0]])
        self.assertRegex(self.command("--bad-rows", str(self.path))[1], "error: --bad-rows would overwrite")
        self.assertRegex(self.command("--bad-rows", str(bad))[1], "error: all rows are bad")

    def test_a_dry_run_shows_points_and_writes_nothing(self) -> None:
        self.save(id=["a"], vector=[[0.1, 2]], year=[2020])
        shown = ["""id 'a', vector [0.1, 2.0], metadata {"year":2020}""", "would import 1 point"]
        self.assertEqual((self.command("--dry-run")[1].splitlines()[1:], self.vectors.count()), (shown, 0))

    def test_errors_name_the_column_or_the_row(self) -> None:
        good = [[1.0, 2.0]] * 2
        for columns, args, why in [
            ({"a": good, "b": good}, [], "name the column with the vectors by --vector-column; its columns are 'a'"),
            ({"vector": good}, ["--id-column", "key"], "it has no column 'key'; its columns are 'vector'"),
            ({"vector": ["[1, 2]"]}, [], "column 'vector' has the type string"),
            ({"vector": good, "id": [1.0, 2.0]}, [], "column 'id' has the type double"),
            ({"vector": good, "image": [{"bytes": b"x"}] * 2}, [], "column 'image' has values of type binary.*--skip-column image"),
            ({"vector": good}, ["--skip-column", "x"], "it has no column 'x' for --skip-column"),
            ({"vector": good}, ["--column-type", "x=text"], "it has no column 'x' for --column-type"),
            ({"vector": good, "id": [1, 2]}, ["--first-id", "5"], "--first-id is for files without ids"),
            ({"vector": good, "x": ["1", "a"]}, ["--column-type", "x=number"], "row 1, column 'x': 'a' is not a number; --bad-rows"),
            ({"vector": good, "x": [1_709_285_400] * 2}, ["--column-type", "x=timestamp"], "row 0, column 'x': .*milliseconds"),
            ({"vector": [*good, [1.0]]}, ["--dry-run"], "row 2: the vector must have 2 components"),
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
        self.assertRegex(self.command("--collection", "misspelt")[1], "(?m)^error: .*misspelt")
        done = self.program(["pyarrow"])
        self.assertEqual(done.returncode, 1)
        self.assertRegex(done.stderr, "^error: reading Parquet needs pyarrow.*pip install pyarrow`\n$")
        whole = self.path.read_bytes()
        for content, why in [(whole[:-9], "cannot read it as Parquet"), (whole[:4] + b"\xff" * 20 + whole[24:], "cannot read row group 0")]:
            self.path.write_bytes(content)
            self.assertRegex(self.command()[1], f"(?m)^error: .*docs.parquet: {why}")

    def test_a_large_row_group_is_not_read_at_once(self) -> None:
        components = np.random.default_rng(1).random(40_000 * 256, dtype=np.float32)
        pq.write_table(pa.table({"vector": pa.FixedSizeListArray.from_arrays(components, 256)}), self.path, compression="none")
        before = pa.total_allocated_bytes()
        with mock.patch("sys.argv", ["", *self.args()]):
            peak = max(pa.total_allocated_bytes() - before for _ in Dataset(parse_options(), mock.Mock()).blocks())
        self.assertLess(peak, components.nbytes / 4)
