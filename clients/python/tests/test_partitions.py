"""Partitions, against the shared test vectors and scripted nodes. test_partitions_cluster.py uses real ones."""

from __future__ import annotations

import enum
import json
import unittest
from typing import Any, Callable
from unittest import mock

from ruvector_cluster import CollectionChanged, ConfigError, Invalid, NoCollection, Point, Refused, Search, ShardMap, hashing
from ruvector_cluster._map_changes import MapChanges
from ruvector_cluster.decode import BadShape, decode
from ruvector_cluster.held import HeldMap
from ruvector_cluster.key_spaces import KeySpace
from support.clock import VirtualClock
from support.scripted import HANG_UP, Asked, Reply, problem
from test_collections import in_map, record
from test_hashing import VECTORS
from test_map import map_at, shard
from test_retry import Scripted


class Routing(unittest.TestCase):
    def test_map_and_difference_agree_with_the_published_vectors(self) -> None:
        cases = json.loads(VECTORS.with_name("partition_vectors.json").read_text("utf-8"))["collections"]
        self.assertTrue(any(len(one["shards"]) > 2 for case in cases for one in case["partitions"]))
        for case in cases:
            docs = record(case["id"], "docs", num_shards=case["num_shards"], partition_separator=case["partition_separator"])
            cuts = [{**shard(0, "d1", 1), **cut, "collection": case["id"]} for cut in case["split_off"]]
            default = {"num_shards": 1, "shards": [shard(0, "d1", 1)]}
            loaded, updated = HeldMap(), HeldMap()
            entry = in_map(docs, *["d1"] * case["num_shards"], split_off=cuts)
            loaded.install(decode(ShardMap, map_at(2, partitioned=[entry], **default)), "n1")
            updated.install(decode(ShardMap, map_at(1, **default)), "n1")
            changes = {"generation": 1, "revision": 2, "collections": [docs], "shards": cuts[::-1]}
            updated.take_difference(decode(MapChanges, changes))
            for held in (loaded, updated):
                self.check(held, case)

    def check(self, held: HeldMap, case: Any) -> None:
        for one in case["keys"]:
            self.assertEqual(held.routes([one["key"]], "docs")[0].shard, one["shard"], one)
        for one in case["partitions"]:
            self.assertEqual([route.shard for route in held.partition_routes(one["partition"], "docs")], one["shards"], one)
        for key in case["invalid_keys"]:
            self.assertRaises(ConfigError, held.routes, [key], "docs")
        for name in case["invalid_partitions"]:
            self.assertRaises(ConfigError, held.partition_routes, name, "docs")

    def test_invalid_hash_is_rejected(self) -> None:
        entry = in_map(record(4, "docs"), "d1", "d1", split_off=[{**shard(9, "d1", 1), "from": 4, "spread": "acme"}])
        self.assertRaisesRegex(BadShape, "spread", decode, ShardMap, map_at(1, partitioned=[entry]))


class DataNodes(Scripted):
    """`live` is partitioned, and has `acme` on d1 and d2, and its other shard on d3. The node `old` holds only the collection `plain`."""

    def setUp(self) -> None:
        self.target = 4
        self.refuse: Callable[[str, Asked], Any] = lambda node, asked: None
        self.requests: list[tuple[str, Asked]] = []
        servers = {name: self.node(lambda asked, name=name: self.serve(name, asked)) for name in ("d1", "d2", "d3", "old")}
        self.nodes = {name: {"addr": server.addr, "status": "alive"} for name, server in servers.items()}
        self.publish(7, live=4)
        self.user = self.client(self.node(lambda _: Reply(200, self.map)).addr, max_map_age=600)
        self.user.refresh()
        self.acme = self.user.vectors_in("live").partition("acme")
        self.rows = self.user.rows_in("live").partition("acme")

    def publish(self, revision: int, live: int) -> None:
        """Gives the alias to `plain`, which is @6, or to a partitioned collection with that id."""
        shards = [shard(0, "d3", 1)] * 2
        shards[hashing.shard_of_key("acme", 2)] = {**shard(0, "d1", 1), "replicas": ["d2"], "in_sync": ["d1", "d2"]}
        partitioned = [] if live == 6 else [{"record": record(live, "docs", "live", partition_separator="/"), "shards": shards}]
        plain = in_map(record(6, "plain", *["live"] * (live == 6)), "old", "old")
        self.map = map_at(revision, nodes=self.nodes, collections=[plain], partitioned=partitioned)

    def serve(self, node: str, asked: Asked) -> Any:
        self.requests.append((node, asked))
        found = {"results": [], "shards_searched": 1, "points": [], "rows": [], "next_cursor": None}
        body = {**found, "searches": [found], **dict.fromkeys(("count", "written", "deleted", "updated"), 1)}
        return self.refuse(node, asked) or Reply(200, body, {"X-Collection-Id": str(self.target)})

    def reads(self) -> list[Callable[[], Any]]:
        acme, rows = self.acme, self.rows
        return [
            lambda: acme.search([1], 1), lambda: acme.search([1], 1, filter={"a": 1}), lambda: acme.search_partial([1], 1),
            lambda: acme.search_many([Search([1], 1)]), acme.count, acme.scroll_page, lambda: list(acme.scroll()),
            lambda: acme.get_many(["acme/1"]), lambda: acme.delete_all(dry_run=True), lambda: rows.query({}), lambda: list(rows.scroll()),
        ]

    def test_each_request_names_the_partition_and_goes_to_its_shard(self) -> None:
        acme, rows = self.acme, self.rows
        writes = [
            lambda: acme.put("acme/1", [1]), lambda: acme.put_many([Point("acme/1", [1])]), lambda: acme.put_array(["acme/1"], [[1]]),
            lambda: acme.delete("acme/1"), lambda: acme.delete_many(["acme/1"]), lambda: acme.delete_where({"a": 1}), acme.delete_all,
            lambda: acme.update("acme/1", unset=["a"]), lambda: acme.update_where({"a": 1}, unset=["a"]),
            lambda: acme.update_all(unset=["a"]), lambda: rows.put("acme/1", 1), lambda: rows.delete("acme/1"), rows.delete_all,
        ]
        # On a busy machine, the short probe of a partial search could move on to the replica.
        with mock.patch.object(KeySpace, "shards", side_effect=AssertionError), mock.patch("ruvector_cluster.data_caller._SHORT_S", 600):
            for call in [*self.reads(), *writes]:
                call()
        self.assertEqual({node for node, _ in self.requests}, {"d1"})
        for asked in (asked for _, asked in self.requests if asked.target != "/v1/info"):
            self.assertRegex(asked.target, "^/v1/collections/live/")
            self.assertEqual(json.loads(asked.body)["partition"], "acme")

    def test_retries_use_only_nodes_that_hold_the_collection(self) -> None:
        VirtualClock(self)
        self.refuse = lambda node, asked: len(self.requests) < 12 and problem(503, "unavailable")
        for call in (self.acme.count, lambda: self.user.vectors_in("live").put("acme/1", [1])):
            self.requests.clear()
            call()
            self.assertEqual([node for node, _ in self.requests], ["d1", "d2", "d3"] * 4)

    def test_response_from_a_collection_without_partitions_is_never_returned(self) -> None:
        VirtualClock(self)
        self.target = 6
        for call in self.reads():
            self.assertRaises(CollectionChanged, call)
        self.refuse = lambda node, asked: Reply(200, {"count": 1})
        self.assertRaises(CollectionChanged, self.acme.count)

    def test_switch_between_attempts_reaches_no_older_node(self) -> None:
        def switch(node: str, asked: Asked) -> Any:
            self.publish(8, live=6)
            self.user.refresh()
            return problem(503, "unavailable")

        self.refuse = switch
        self.assertRaises(CollectionChanged, self.acme.count)
        self.assertRaises(Invalid, self.acme.count)
        self.assertEqual([node for node, _ in self.requests], ["d1"])

    def test_alias_is_followed_to_a_collection_that_the_cached_map_lacks(self) -> None:
        self.target = 8
        self.publish(8, live=8)
        self.assertEqual(self.acme.count(), 1)

    def test_older_node_does_not_hide_a_collection_that_was_just_created(self) -> None:
        def create(node: str, asked: Asked) -> Any:
            self.publish(9, live=4)
            self.user._caller.revisions.note(9)
            return node == "old" and problem(404, "no_collection")

        self.map, self.refuse = map_at(8, nodes={"old": self.nodes["old"]}), create
        self.user.refresh()
        self.user.vectors_in("docs").put("acme/1", [1])
        self.assertEqual([node for node, _ in self.requests], ["old", "d1"])

    def test_delete_of_a_tenant_is_not_retried_in_another_collection(self) -> None:
        def switch(node: str, asked: Asked) -> Any:
            if asked.target.endswith("/delete"):
                self.target = 8
                return HANG_UP

        self.refuse = switch
        self.assertRaises(CollectionChanged, self.acme.delete_all)
        self.assertEqual(sum(asked.target.endswith("/delete") for _, asked in self.requests), 1)

    def test_bad_partition_or_collection_sends_nothing(self) -> None:
        live = self.user.vectors_in("live")
        for name in ("", None, False, 1.5, b"acme", ["acme"], "\ud800", "é" * 256):
            self.assertRaises(ConfigError, live.partition, name)
            self.assertRaises(ConfigError, self.user.rows_in("live").partition, name)
        self.assertRaisesRegex(ConfigError, "separator", live.partition("acme/").delete_all)
        self.assertRaisesRegex(ConfigError, "bound to 'acme'", self.acme.partition, "other")
        self.assertRaises(ConfigError, self.user.rows_in("live").delete_all)
        for name, error in [("plain", Invalid), ("default", Invalid), ("missing", NoCollection)]:
            self.assertRaises(error, self.user.vectors_in(name).partition("acme").delete_all)
            self.assertRaises(error, self.user.partition_routes, "acme", collection=name)
        self.assertEqual(self.requests, [])

    def test_id_outside_the_partition_sends_nothing(self) -> None:
        acme = self.acme
        for id in ("acme2/1", "acm/1", "Acme/1", "acme", "/acme/1", 7):
            for call in (acme.get, acme.delete, lambda id: acme.put(id, [1]), self.rows.get, self.rows.delete):
                self.assertRaisesRegex(ConfigError, "outside", call, id)
            for call in (acme.get_many, acme.delete_many, lambda ids: acme.put_many(Point(id, [1]) for id in ids), self.rows.delete_many):
                self.assertRaisesRegex(ConfigError, "outside", call, ["acme/1", id])
        self.assertRaisesRegex(ConfigError, r"ids\[5000\]", acme.delete_many, [*["acme/1"] * 5_000, "other/1"])
        self.assertEqual(self.requests, [])

    def test_names_are_sent_as_text(self) -> None:
        tenant = enum.Enum("Tenant", {"ACME": "acme"}, type=str)
        for name, sent in [(0, "0"), (tenant.ACME, "acme"), ('ü"\\', 'ü"\\')]:
            self.user.vectors_in("live").partition(name).count()
            self.assertEqual(json.loads(self.requests[-1][1].body), {"partition": sent})

    def test_request_that_crashed_a_program_is_not_retried(self) -> None:
        self.refuse = lambda node, asked: asked.method == "POST" and problem(502, "program_failed")
        self.assertRaisesRegex(Refused, "program_failed", self.rows.query, {})
        self.assertEqual(sum(asked.method == "POST" for _, asked in self.requests), 1)
