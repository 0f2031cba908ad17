"""Values of numpy and pandas are treated like the equivalent plain values."""

from __future__ import annotations

import json
from typing import Any

import numpy as np
import pandas as pd

from ruvector_cluster import ConfigError, Invalid, Point
from support.scripted import problem
from test_batches import OneNode


class Scalars(OneNode):
    def test_arguments_make_the_same_requests_as_plain_values(self) -> None:
        node = self.node(lambda _: problem(422, "invalid"))
        client = self.client(node.addr, timeout=np.float32(30), deadline=np.int64(30))

        def requests(n: Any, yes: Any, share: Any, name: Any) -> list[Any]:
            node.asked.clear()
            for call in [
                lambda: client.shard(n),
                lambda: list(client.migrations(active=yes, shard=n, page_size=n)),
                lambda: client.migrate(n, name, if_epoch=n),
                lambda: client.rebalance(dry_run=yes, max_moves=n),
                lambda: client.patch_node(name, capacity=share, if_revision=n),
                lambda: client.force_primary(n, name, accept_data_loss=yes),
                lambda: next(client.watch(n)),
            ]:
                self.assertRaises(Invalid, call)
            return [(asked.target, asked.body, asked.headers.get("if-match")) for asked in node.asked]

        self.assertEqual(requests(np.uint8(3), np.True_, np.float32(1.1), np.str_("d1")), requests(3, True, 1.1, "d1"))
        for no_integer in (np.True_, np.float64(1), np.int8(-1), np.timedelta64(1, "ns"), pd.NA):
            self.assertRaises(ConfigError, client.shard, no_integer)

    def test_points_may_come_from_arrays_and_frames(self) -> None:
        frame = pd.DataFrame({"id": ["a"], "year": pd.array([None], dtype="Int64"), "score": np.float32(0.5)})
        metadata = {
            "n": np.uint64(2**64 - 1), "yes": np.True_, "wide": np.longdouble(2), "rows": np.eye(2, dtype=np.int8),
            "year": frame["year"][0], "scores": frame["score"], "by": {np.int64(1): [np.float16(1)]},
        }
        self.call("put_many", [Point(frame["id"][0], np.ones(2, dtype=np.float32), metadata)])
        self.call("delete_many", np.array(["b"]))
        expected = {
            "n": 2**64 - 1, "yes": True, "wide": 2.0, "rows": [[1, 0], [0, 1]], "year": None, "scores": [0.5], "by": {"1": [1.0]},
        }
        self.assertEqual(json.dumps(self.stored), json.dumps([{"id": "a", "vector": "AACAPwAAgD8=", "metadata": expected}, "b"]))

    def test_missing_cells_become_null_in_metadata_but_not_in_filters(self) -> None:
        frame = pd.DataFrame({"title": ["t", None], "score": np.array([0.5, np.nan], dtype=np.float32)})
        cells = [*frame.to_dict("records"), {"all": frame["title"], "by": {"a": [np.nan]}}, np.nan, pd.NA]
        self.call("put_many", [Point(str(n), [1], metadata) for n, metadata in enumerate(cells)])
        records = [{"title": "t", "score": 0.5}, {"title": None, "score": None}]
        nested = {"all": ["t", None], "by": {"a": [None]}}
        self.assertEqual([point.get("metadata") for point in self.stored], [*records, nested, None, None])
        vectors = self.client(self.seed).vectors
        self.assertRaisesRegex(ConfigError, "no JSON form", vectors.count, {"title": np.nan})
        self.assertRaisesRegex(ConfigError, "no JSON form", vectors.put, "a", [1], {"x": np.inf})

    def test_values_without_a_json_form_are_named(self) -> None:
        loop: list[Any] = []
        loop.append(loop)
        put = self.client(self.seed).vectors.put
        for value in (np.float32("inf"), np.timedelta64(1, "ns"), pd.Timedelta(0), np.complex64(1), b"x"):
            self.assertRaisesRegex(ConfigError, r"point 'a': metadata\['x'\] .* no JSON form", put, "a", [1], {"x": value})
        self.assertRaisesRegex(ConfigError, "contains itself", put, "a", [1], {"x": loop})
        self.assertRaisesRegex(ConfigError, "convert it to a list", put, "a", [1], {"x": {1, 2}})
        self.assertRaisesRegex(ConfigError, r"shape \(1, 3\)", put, "a", np.ones((1, 3)))
