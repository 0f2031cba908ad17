"""Integer and UUID ids, dates, dict points and DataFrames."""

from __future__ import annotations

import asyncio
import dataclasses
import enum
import subprocess
import sys
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any, AsyncIterator
from uuid import UUID

import numpy as np
import pandas as pd
import polars as pl

from ruvector_cluster import AsyncClient, ConfigError, Point
from ruvector_cluster.batch import is_container
from support.shared import SharedCluster
from test_batches import OneNode

KEY = UUID(int=0xABC)
TOKYO = timezone(timedelta(hours=9))


class Real(SharedCluster):
    def setUp(self) -> None:
        super().setUp()
        self.name = self.new_collection()
        self.vectors = self.client.vectors_in(self.name)

    def ids(self, filter: Any = None) -> list[str]:
        return [point.id for point in self.vectors.scroll(filter)]

    def test_integers_and_uuids_are_ids(self) -> None:
        self.vectors.put(1, [1, 0], {"n": 1})
        self.vectors.put_many([Point(KEY, [2, 0]), Point(np.uint64(2**64 - 1), [3, 0])])
        self.vectors.put_array(np.arange(-1, 1), np.ones((2, 2)))
        self.assertEqual(self.ids(), ["-1", "0", str(KEY), "1", str(2**64 - 1)])
        self.assertEqual(self.vectors.get(np.int8(1)), Point(1, (1, 0), {"n": 1}))
        self.assertEqual(list(self.vectors.get_many([KEY, 1, "1", 5])), [str(KEY), "1"])
        self.assertEqual(self.client.route(1, collection=self.name), self.client.route("1", collection=self.name))
        self.assertEqual(self.ids({"$id": 1, "n": 1}), ["1"])
        self.assertEqual(self.ids({"$or": [{"$id": {"$in": np.array([0, -1])}}, {"$id": KEY}]}), ["-1", "0", str(KEY)])
        self.assertRaisesRegex(ConfigError, "ids sort as strings", self.vectors.delete_where, {"$id": {"$lt": 20}})
        self.vectors.delete(KEY)
        self.vectors.delete_many(range(-1, 2))
        self.assertEqual(self.ids(), [str(2**64 - 1)])

    def test_points_survive_a_round_trip_through_a_frame_or_dicts(self) -> None:
        points = [Point(1, (1, 0), {"n": 1}), Point(2, (0, 1)), Point(3, (1, 1), {"extra": "kept"})]
        self.vectors.put_many(points)
        for convert in (pd.DataFrame, lambda stored: map(dataclasses.asdict, stored)):
            self.vectors.put_many(convert(list(self.vectors.scroll())))
            self.assertEqual(list(self.vectors.scroll()), points)

    def test_range_filters_order_instants_of_all_types(self) -> None:
        instants = [
            datetime(999, 1, 1),
            datetime(2024, 3, 1, 8, tzinfo=TOKYO),
            np.datetime64("2024-03-01T00:00:00"),
            pd.Timestamp("2024-03-01 00:00:00.5"),
            pd.Timestamp("2024-02-29 20:00", tz=timezone(timedelta(hours=-5))),
            np.datetime64("2024-03-02T00:00:00.000001999"),
        ]
        self.vectors.put_many(Point(n, [1, 0], {"at": at}) for n, at in enumerate(instants))
        for n, at in enumerate(instants):
            self.assertEqual((self.ids({"at": at}), self.ids({"at": {"$lt": at}})), ([str(n)], list(map(str, range(n)))))
        self.assertEqual(self.ids({"at": {"$gte": date(2024, 3, 1), "$lt": np.datetime64("2024-03-02")}}), ["2", "3", "4"])

    def test_a_short_float_in_a_filter_equals_both_of_its_stored_forms(self) -> None:
        for value in (np.float32(0.7), np.float32(0.1), np.float16(0.7)):
            self.vectors.put_many(Point(n, [1, 0], {"x": x}) for n, x in enumerate([value, float(value)]))
            self.assertEqual(self.ids({"x": float(str(value))}), ["0"])
            for condition in (value, {"$eq": value}, {"$in": [value]}, {"$in": pd.Series([value])}, {"$gte": value, "$lte": value}):
                self.assertEqual(self.ids({"$or": [{"x": condition}]}), ["0", "1"], condition)
            for condition in ({"$ne": value}, {"$nin": np.array([value])}, {"$gt": value}, {"$lt": value}):
                self.assertEqual(self.ids({"x": condition}), [], condition)

    def test_a_frame_is_stored_by_both_clients(self) -> None:
        frame = pd.DataFrame({"key": range(2_500), "embedding": list(np.ones((2_500, 2), dtype=np.float16)), "score": 0.5})
        frame["at"] = pd.to_datetime(["2024-03-01", None] * 1_250)
        self.assertEqual(self.vectors.put_many(frame[:1_200], id_column="key", vector_column="embedding"), 1_200)

        async def records() -> AsyncIterator[dict[str, Any]]:
            yield {"key": KEY, "embedding": [1, 1]}

        async def put_rest() -> list[int]:
            async with AsyncClient(self.seed) as client:
                put = client.vectors_in(self.name).put_many
                return [await put(points, id_column="key", vector_column="embedding") for points in (frame[1_200:], records())]

        self.assertEqual(asyncio.run(put_rest()), [1_300, 1])
        self.assertEqual(self.vectors.get(2_498), Point("2498", (1, 1), {"score": 0.5, "at": "2024-03-01T00:00:00.000000Z"}))
        self.assertEqual((self.vectors.count(), self.vectors.count({"at": None, "score": 0.5})), (2_501, 1_250))


class Encoding(OneNode):
    def test_values_have_their_documented_form(self) -> None:
        cases = [
            (datetime(2024, 3, 1, 9, tzinfo=TOKYO), "2024-03-01T00:00:00.000000Z"),
            (pd.Timestamp("1969-12-31 23:59:59.999999999"), "1969-12-31T23:59:59.999999Z"),
            (np.datetime64(-1, "ns"), "1969-12-31T23:59:59.999999Z"),
            (np.array(["2024-03", "NaT"], dtype="datetime64[M]"), ["2024-03-01", None]),
            (pd.Series([pd.Timestamp(0, tz=TOKYO), pd.NaT]), ["1970-01-01T00:00:00.000000Z", None]),
            ([date(5, 1, 2), time(9, 30), KEY], ["0005-01-02", "09:30:00.000000", str(KEY)]),
            ([Decimal("19.99"), Decimal(2**63 + 1), Decimal(10**30 + 1)], [19.99, 2**63 + 1, 10**30 + 1]),
            ([np.float32("nan"), Decimal("NaN"), pd.NaT, np.datetime64("NaT", "ns")], [None] * 4),
        ]
        self.call("put_many", [Point("a", [1], {"x": given}) for given, _ in cases])
        self.assertEqual([point["metadata"]["x"] for point in self.stored], [expected for _, expected in cases])

    def test_times_that_would_not_sort_are_named(self) -> None:
        put = self.client(self.seed).vectors.put
        for value in (np.datetime64("10000-01-01"), np.datetime64(2**62, "s"), datetime.min.replace(tzinfo=TOKYO)):
            self.assertRaisesRegex(ConfigError, r"metadata\['x'\] is outside the years", put, "a", [1], {"x": value})
        self.assertRaisesRegex(ConfigError, "time zone", put, "a", [1], {"x": time(1, tzinfo=TOKYO)})

    def test_only_lists_of_ids_are_iterated(self) -> None:
        for ids in (b"ab", 7, KEY, pd.DataFrame([[1, 2]]), [1.0], [True]):
            self.error_of(ConfigError, "delete_many", ids)
        self.call("delete_many", [enum.IntEnum("Kind", "first")(1)])
        self.assertEqual(self.stored, ["1"])

    def test_a_range_of_ids_is_a_container(self) -> None:
        self.assertTrue(is_container(range(3)))
        count = self.client(self.seed).vectors.count
        for ids in (range(3), {"a": 1}.keys()):
            self.assertRaisesRegex(ConfigError, "convert it to a list", count, {"$id": {"$in": ids}})

    def test_other_keys_of_a_dict_become_metadata(self) -> None:
        keys = [{}, {"metadata": None}, {"metadata": {"a": 1}, "b": 2}, {"metadata": "text"}, {"payload": {"a": 1}}]
        self.call("put_many", [{"id": 1, "vector": [1], **more} for more in keys])
        expected = [None, None, {"a": 1, "b": 2}, {"metadata": "text"}, {"payload": {"a": 1}}]
        self.assertEqual([point.get("metadata") for point in self.stored], expected)

    def test_a_bad_dict_is_named_and_nothing_is_sent(self) -> None:
        for bad, why in [
            ({"id": 7, "values": [1]}, r"^points\[1\] \(id '7'\): it has no key 'vector'.*'values'.*`vector_column`"),
            ({"vector": [1]}, r"^points\[1\]: it has no key 'id'"),
            ({"id": 7, "vector": [1], "a": 1, "metadata": {"a": 2}}, "'a' is both in and beside 'metadata'"),
        ]:
            self.assertRegex(str(self.error_of(ConfigError, "put_many", [{"id": 1, "vector": [1]}, bad])), why)
        self.assertEqual(self.stored, [])

    def test_one_point_is_not_taken_for_a_list(self) -> None:
        for one in (Point(1, [1]), {"id": 1, "vector": [1]}, {"id": [1, 2], "vector": [[1], [2]]}):
            self.assertRegex(str(self.error_of(ConfigError, "put_many", one)), "^points is one")
        self.assertEqual(self.call("put_many", dict.fromkeys([Point(1, [1])] * 2)), 1)

    def test_a_named_index_counts_as_a_column(self) -> None:
        columns = {"id": [2**60 + 1], "vector": [[1]], "shop": pd.Categorical(["s"]), "stock": pd.array([None], dtype="Int64")}
        frame = pd.DataFrame(columns, index=["unnamed"])
        for variant in (frame, frame.set_index("id"), frame.set_index(["shop", "id"]), frame.set_index("id", drop=False)):
            self.call("put_many", variant)
        self.assertEqual(self.stored, [{"id": str(2**60 + 1), "vector": [1], "metadata": {"shop": "s", "stock": None}}] * 4)
        self.assertEqual(self.call("put_many", pd.DataFrame()), 0)

    def test_put_array_does_not_iterate_over_the_column_names_of_a_frame(self) -> None:
        put_array = self.client(self.seed).vectors.put_array
        frame = pd.DataFrame({"id": [7, 8], "price": [1.5, np.nan]}, index=[1, 0])
        self.assertRaisesRegex(ConfigError, "ids is a DataFrame", put_array, frame[["id"]][:1], [[1]])
        self.assertRaisesRegex(ConfigError, "length of metadata is 2", put_array, [7], [[1]], frame)
        self.assertRaisesRegex(ConfigError, "several columns 'id'", put_array, [7, 8], [[1], [2]], frame[["id", "id"]])
        for columns in (["price"], []):
            put_array(frame["id"], [[1], [2]], frame[columns])
        expected = [("7", {"price": 1.5}), ("8", {"price": None}), ("7", None), ("8", None)]
        self.assertEqual([(point["id"], point.get("metadata")) for point in self.stored], expected)

    def test_frames_of_polars(self) -> None:
        frame = pl.DataFrame({"id": [7], "vector": np.ones((1, 1)), "score": np.float32([0.7])})
        self.call("put_many", frame)
        self.client(self.seed).vectors.put_array(frame["id"], frame["vector"].to_numpy(), frame.select("score"))
        self.assertEqual(self.stored, [{"id": "7", "vector": vector, "metadata": {"score": 0.7}} for vector in ([1], "AACAPw==")])
        self.assertRegex(str(self.error_of(ConfigError, "put_many", frame.lazy())), "LazyFrame.*collect")

    def test_json_in_the_column_metadata_of_a_frame_becomes_fields(self) -> None:
        with self.assertWarnsRegex(UserWarning, "row 1, column 'metadata': 'b' is both in and beside"):
            self.call("put_many", pd.DataFrame({"id": [1, 2], "vector": [[1]] * 2, "metadata": ['{"a": 1}', '{"b": 1}'], "b": 2}))
        self.assertEqual([point["metadata"] for point in self.stored], [{"a": 1, "b": 2}, {"metadata": '{"b": 1}', "b": 2}])

    def test_a_bad_frame_names_the_column_or_the_row(self) -> None:
        for frame, why in [
            (pd.DataFrame({"key": [1], "vector": [[1]]}), "has no column 'id'.*'key'.*`id_column`"),
            (pd.DataFrame([[1, [1], 2, 3]], columns=["id", "vector", "a", "a"]), "several columns 'a'"),
            (pd.DataFrame({"id": [1, 2], "vector": [[1], np.nan]}), r"points\[1\] \(id '2'\): the vector .* is missing"),
            (pd.DataFrame({"id": [1, None], "vector": [[1], [1]]}), r"points\[0\]: id is 1.0"),
        ]:
            self.assertRegex(str(self.error_of(ConfigError, "put_many", frame)), why)
        self.assertEqual(self.stored, [])

    def test_the_package_imports_no_optional_dependency(self) -> None:
        code = f"import sys, ruvector_cluster as r; r.Client({self.seed!r}).vectors.put_many([dict(id=1, vector=[1])]); print(*sys.modules)"
        modules = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
        self.assertEqual((len(self.stored), {"numpy", "pandas", "polars", "pyarrow", "langchain_core"} & set(modules)), (1, set()))
