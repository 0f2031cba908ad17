"""Updates of metadata, the filters `$not` and `$all`, and `max_score`."""

from __future__ import annotations

import asyncio
import json
from datetime import date
from typing import Any

import numpy as np

from ruvector_cluster import (
    AsyncClient, ConfigError, DataOutcomeUnknown, DataUnavailable, Hit, Invalid, Point, Search, Unsupported, UpdateResult,
)
from support.clock import VirtualClock
from support.scripted import Asked, Reply, problem
from support.shared import SharedCluster
from test_searching import FOUND, DataNodes, new_node


class Real(SharedCluster):
    def setUp(self) -> None:
        super().setUp()
        self.name = self.new_collection()
        self.vectors = self.client.vectors_in(self.name)
        self.vectors.put_many(Point(n, [n, 0], {"n": n, "tags": ["x", "y", "z"][:n]}) for n in range(4))

    def ids(self, filter: Any) -> list[str]:
        return [point.id for point in self.vectors.scroll(filter)]

    def test_update_by_ids_keeps_vectors_and_creates_nothing(self) -> None:
        self.assertEqual(self.vectors.update([1, 9], replace=None, dry_run=True), UpdateResult(1, ("9",)))
        self.assertEqual(self.vectors.update(1, set={"day": date(2024, 3, 1)}, unset=["tags"]), UpdateResult(1))
        self.assertEqual(self.vectors.update([0], replace=None), UpdateResult(1))
        result = self.vectors.update(range(2, 10_100), replace={"m": 1})
        self.assertEqual((result.updated, set(result.missing)), (2, set(map(str, range(4, 10_100)))))
        metadata = [None, {"n": 1, "day": "2024-03-01"}, {"m": 1}, {"m": 1}]
        self.assertEqual(list(self.vectors.scroll()), [Point(n, (n, 0), fields) for n, fields in enumerate(metadata)])

    def test_a_filter_is_not_taken_for_ids(self) -> None:
        self.assertRaisesRegex(ConfigError, "update_where", self.vectors.update, {"n": 1}, replace=None)
        self.assertEqual(self.vectors.update(self.vectors.get_many([1, 2]), replace=None), UpdateResult(2))

    def test_update_by_filter(self) -> None:
        async def update() -> list[int]:
            async with AsyncClient(self.seed) as client:
                vectors = client.vectors_in(self.name)
                return [
                    await vectors.update_all(replace=None, dry_run=True),
                    await vectors.update_where({"n": {"$gte": 2}}, set={"is_large": True}),
                    await vectors.update_all(unset=["tags", "n"]),
                ]

        self.assertEqual(asyncio.run(update()), [4, 2, 4])
        self.assertEqual((self.ids({"is_large": True}), self.vectors.get(3)), (["2", "3"], Point(3, (3, 0), {"is_large": True})))

    def test_update_in_the_default_collection(self) -> None:
        vectors = self.client.vectors
        vectors.put("updated", [1, 2, 3])
        self.addCleanup(vectors.delete, "updated")
        self.assertEqual((vectors.update("updated", set={"a": 1}).updated, vectors.update_where({"a": 1}, set={"b": 2})), (1, 1))
        self.assertEqual(vectors.get("updated"), Point("updated", (1, 2, 3), {"a": 1, "b": 2}))

    def test_negated_condition_on_an_absent_field_needs_its_option(self) -> None:
        unpinned = {"pinned": {"$ne": True}}
        self.assertRaisesRegex(Invalid, "allow_absent_fields", self.vectors.delete_where, unpinned)
        self.assertRaisesRegex(Invalid, "allow_absent_fields", self.vectors.update_where, unpinned, replace=None)
        self.assertEqual(self.vectors.update_where(unpinned, replace=None, allow_absent_fields=True), 4)
        self.assertEqual(self.vectors.delete_where(unpinned, allow_absent_fields=True), 4)

    def test_not_and_all(self) -> None:
        self.assertEqual(self.ids({"tags": {"$all": ["y", "x"]}}), ["2", "3"])
        self.assertEqual(self.ids({"n": {"$not": {"$gt": 1}}}), ["0", "1"])
        self.assertEqual(self.ids({"$not": {"$id": {"$in": [0, 3]}}}), ["1", "2"])

    def test_max_score_is_inclusive(self) -> None:
        self.assertEqual(self.vectors.search([0, 0], 4, max_score=1), (Hit("0", 0), Hit("1", 1)))
        results = self.vectors.search_many([Search([0, 0], 4, max_score=limit) for limit in (-1, 0, 2.5, None)])
        self.assertEqual([len(result.hits) for result in results], [0, 1, 3, 4])


def update_even_ids(asked: Asked) -> Reply:
    ids = json.loads(asked.body).get("ids", [])
    missing = [id_ for id_ in ids if int(id_) % 2]
    return Reply(200, {"updated": len(ids) - len(missing), **({"missing": missing} if missing else {})})


class Scripted(DataNodes):
    def test_requests_have_one_selector_and_the_given_changes(self) -> None:
        vectors = self.on(new_node(update_even_ids))
        vectors.update(np.int64(2), set={"a": np.nan}, unset=iter(["b"]))
        vectors.update_where({"$not": {"$id": 2}}, replace=None, dry_run=True)
        vectors.update_all(replace={})
        by_id, by_filter = {"ids": ["2"], "set": {"a": None}, "unset": ["b"]}, {"filter": {"$not": {"$id": "2"}}, "replace": None}
        self.assertEqual(self.bodies(), [by_id, {**by_filter, "dry_run": True}, {"all": True, "replace": {}}])

    def test_many_ids_are_split_and_their_results_are_merged(self) -> None:
        result = self.on(new_node(update_even_ids), new_node(update_even_ids)).update(iter(range(10_002)), unset=["a"])
        self.assertEqual(result, UpdateResult(5_001, tuple(sorted(map(str, range(1, 10_002, 2))))))
        self.assertLessEqual(max(len(body["ids"]) for body in self.bodies("d1") + self.bodies("d2")), 1_000)

    def test_failure_after_the_first_request_says_whether_points_have_changed(self) -> None:
        VirtualClock(self)
        for dry_run, kind in [(False, DataOutcomeUnknown), (True, DataUnavailable)]:
            vectors = self.on(new_node(self.in_turn(Reply(200, {"updated": 1_000}), problem(429, "overloaded", retry_after="5"))))
            self.assertRaisesRegex(kind, r"resume at ids\[1000\]", vectors.update, range(1_001), unset=["a"], dry_run=dry_run)

    def test_a_node_of_another_program_is_reported_at_once(self) -> None:
        clock = VirtualClock(self)
        self.on(lambda asked: Reply(200, {}) if asked.target.endswith("/info") else problem(404, "not_found"))
        for name in ("default", "docs"):
            vectors = self.client(self.seed).vectors_in(name)
            self.assertRaisesRegex(Unsupported, "d1 is not a vector-node", vectors.update, 1, unset=["a"])
            self.assertRaisesRegex(Unsupported, "d1 is not a vector-node", vectors.update_all, unset=["a"])
        self.assertEqual(clock.elapsed_s, 0)

    def test_bad_arguments_send_nothing(self) -> None:
        vectors = self.on(update_even_ids)
        for changes in [{}, {"set": {}, "replace": None}, {"unset": "name"}, {"unset": [1]}, {"set": [1]}, {"replace": {"a": {1}}}]:
            self.assertRaises(ConfigError, vectors.update, [1], **changes)
        for ids in (None, 1.0, b"ab", [1, None]):
            self.assertRaises(ConfigError, vectors.update, ids, unset=["a"])
        for filter in (None, {}):
            self.assertRaisesRegex(ConfigError, "update_all", vectors.update_where, filter, replace=None)
        for limit in (float("nan"), "1", True):
            self.assertRaisesRegex(ConfigError, "max_score", vectors.search, [1], 1, max_score=limit)
        self.assertEqual(self.data["d1"].asked, [])

    def test_max_score_is_sent(self) -> None:
        vectors = self.on(lambda _: Reply(200, FOUND))
        self.assertEqual(vectors.search([1], 2, max_score=np.float32(0.7)), (Hit("a", 0.5),))
        self.assertEqual(self.bodies(), [{"vector": [1], "k": 2, "max_score": 0.7}])
