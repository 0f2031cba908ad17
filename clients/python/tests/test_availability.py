"""Stale reads, failovers and outages of the control nodes, against scripted nodes."""

from __future__ import annotations

import asyncio
import threading
from typing import Any
from unittest import mock

from ruvector_cluster import AsyncClient, Client, ConfigError, DataOutcomeUnknown, Forbidden, Point
from support.clock import VirtualClock
from support.scripted import HANG_UP, SILENCE, Asked, Reply, nobody, problem
from support.waiting import DEADLINE_S, wait_for
from test_map import map_at
from test_retry import Scripted

POINT = Point("a", (1,))


def serve(_: Asked) -> Reply:
    return Reply(200, {"id": "a", "vector": [1], "metadata": None, "results": [], "written": 1})


class Availability(Scripted):
    """d1 is the primary, d1 to d3 are in sync, and d4 is catching up. d2 and d4 are in the zone `a`."""

    def setUp(self) -> None:
        self.faults: dict[str, Any] = {}
        self.data = {name: self.node(self.script_of(name)) for name in ("d1", "d2", "d3", "d4")}
        self.addrs = {name: node.addr for name, node in self.data.items()}
        self.reply: Any = self.map(7, "d1")
        self.responding = threading.Event()
        self.responding.set()
        self.control = self.node(lambda _: self.reply if self.responding.wait(DEADLINE_S) else HANG_UP)

    def script_of(self, name: str) -> Any:
        return lambda asked: self.faults.get(name) or serve(asked)

    def map(self, revision: int, primary: str) -> Reply:
        nodes = {name: {"addr": addr, "status": "alive"} for name, addr in self.addrs.items()}
        nodes["d2"]["zone"] = nodes["d4"]["zone"] = "a"
        replicas = [name for name in self.addrs if name != primary]
        shard = {"epoch": revision, "primary": primary, "replicas": replicas, "in_sync": ["d1", "d2", "d3"]}
        return Reply(200, map_at(revision, nodes=nodes, shards=[shard] * 4))

    def user(self, **options: Any) -> Client:
        client = self.client(self.control.addr, **{"max_map_age": 600.0, **options})
        client.refresh()
        return client

    def requests(self) -> dict[str, int]:
        return {name: len(node.asked) for name, node in self.data.items() if node.asked}

    def test_stale_reads_spread_over_the_in_sync_copies(self) -> None:
        vectors = self.user().vectors
        for _ in range(90):
            self.assertEqual(vectors.get("a", consistency="stale"), POINT)
        self.assertEqual(set(self.requests()), {"d1", "d2", "d3"})
        self.assertEqual({asked.target for asked in self.data["d2"].asked}, {"/v1/vectors/a?consistency=stale"})

    def test_stale_reads_stay_in_the_zone_while_its_copy_serves(self) -> None:
        vectors = self.user(zone="a", timeout=DEADLINE_S).vectors
        with mock.patch("ruvector_cluster.data_caller._SHORT_S", DEADLINE_S):
            for _ in range(30):
                vectors.get("a", consistency="stale")
        self.assertEqual(self.requests(), {"d2": 30})
        self.faults["d2"] = problem(503, "unavailable")
        self.assertEqual(vectors.get("a", consistency="stale"), POINT)
        self.assertNotIn("d4", self.requests())

    def test_zone_chooses_the_node_of_a_search_but_not_the_primary(self) -> None:
        async def work() -> None:
            async with AsyncClient(self.control.addr, zone="a", timeout=DEADLINE_S) as client:
                for _ in range(30):
                    await client.vectors.search([1], 1, consistency="stale")
                self.assertEqual(set(self.requests()), {"d2", "d4"})
                await client.vectors.get("a")

        asyncio.run(work())
        self.assertEqual(self.requests()["d1"], 1)

    def test_zone_may_have_no_nodes_but_must_be_a_name(self) -> None:
        self.assertEqual(self.user(zone="b").vectors.get("a", consistency="stale"), POINT)
        for zone in ("", 1, ["a"]):
            self.assertRaisesRegex(ConfigError, "zone", self.user, zone=zone)

    def test_vector_reads_are_linearizable_unless_the_call_says_otherwise(self) -> None:
        vectors = self.client(self.control.addr, consistency="stale").vectors
        self.assertRaisesRegex(ConfigError, "consistency", vectors.get, "a", consistency="eventual")
        vectors.get("a")
        self.assertEqual((self.requests(), self.data["d1"].asked[0].target), ({"d1": 1}, "/v1/vectors/a"))

    def test_asyncio_sends_stale_reads_and_searches(self) -> None:
        async def work() -> None:
            async with AsyncClient(self.control.addr) as client:
                await client.vectors.get("a", consistency="stale")
                await client.vectors.search([1], 1, consistency="stale")

        asyncio.run(work())
        targets = {asked.target for node in self.data.values() for asked in node.asked}
        self.assertEqual(targets, {"/v1/vectors/a?consistency=stale", "/v1/search?consistency=stale"})

    def test_stale_reads_fail_over_between_copies(self) -> None:
        self.faults.update(d1=SILENCE, d2=problem(503, "unavailable", retry_after="5"))
        vectors = self.user().vectors
        for _ in range(30):
            self.assertEqual(vectors.get("a", consistency="stale"), POINT)
        self.assertGreaterEqual(self.requests()["d3"], 29)

    def test_stale_read_does_not_wait_for_its_second_copy_while_a_third_is_untried(self) -> None:
        self.faults.update(d1=problem(503, "unavailable"), d2=SILENCE)
        client = self.user()
        with mock.patch("random.Random.choice", lambda _, nodes: min(nodes, key=lambda node: node.id)):
            self.assertEqual(client.vectors.get("a", consistency="stale"), POINT)
        self.assertEqual(self.requests(), {"d1": 1, "d2": 1, "d3": 1})

    def test_unresponsive_node_is_avoided_for_a_growing_time(self) -> None:
        clock, vectors = VirtualClock(self), self.user().vectors
        self.faults["d1"] = HANG_UP
        for seconds, attempts in [(0, 1), (4, 1), (2, 2), (6, 2), (5, 3)]:
            clock.advance(seconds)
            vectors.put("a", [1])
            self.assertEqual(self.requests()["d1"], attempts)
        self.faults.clear()
        clock.advance(21)
        vectors.put("a", [1])
        vectors.put("a", [1])
        self.assertEqual(self.requests()["d1"], 5)

    def test_failover_is_followed_while_the_old_primary_is_alive_in_the_map(self) -> None:
        self.faults["d1"] = SILENCE
        for addr in (self.addrs["d1"], nobody()):
            self.addrs["d1"] = addr
            self.reply = self.map(7, "d1")
            client = self.user(timeout=0.5)
            self.reply = self.map(8, "d2")
            for _ in range(5):
                client.vectors.put("a", [1])
            wait_for("the new map", lambda client=client: client.freshness().revision == 8)
            before = self.requests().get("d2", 0)
            client.vectors.put("a", [1])
            self.assertEqual((self.requests()["d1"], self.requests()["d2"]), (1, before + 1))

    def test_old_map_is_reloaded_before_the_first_attempt(self) -> None:
        clock, client = VirtualClock(self), self.user(max_map_age=1.0)
        self.reply = self.map(8, "d2")
        clock.advance(2)
        with mock.patch("ruvector_cluster.router._RELOAD_WAIT_S", DEADLINE_S):
            client.vectors.put("a", [1])
        self.assertEqual(self.requests(), {"d2": 1})

    def test_reload_error_is_raised_only_by_a_failed_call_without_effect(self) -> None:
        clock, client = VirtualClock(self), self.user(max_map_age=1.0)
        self.reply = problem(403, "forbidden")
        with mock.patch("ruvector_cluster.router._RELOAD_WAIT_S", DEADLINE_S):
            clock.advance(2)
            client.vectors.put("a", [1])
            self.faults.update(dict.fromkeys(self.data, HANG_UP))
            self.assertRaises(Forbidden, client.vectors.get, "a")
            clock.advance(2)
            self.assertRaises(DataOutcomeUnknown, client.vectors.put, "a", [1])

    def test_data_requests_continue_while_a_reload_hangs(self) -> None:
        client = self.user(max_map_age=1e-9)
        self.reply = SILENCE
        for _ in range(3):
            client.vectors.put_many([POINT])
            self.assertEqual((client.vectors.get("a"), client.vectors.search([1], 1)), (POINT, ()))
        wait_for("one reload", lambda: len(self.control.asked) == 2)
        self.assertIsNone(client.freshness().last_error, "the reload is still waiting")
        client.close()
        self.assertNotIn("ruvector-cluster-reload", [thread.name for thread in threading.enumerate()])

    def test_route_reloads_in_the_background_during_an_outage(self) -> None:
        clock, client = VirtualClock(self), self.user(max_map_age=1.0)
        self.reply = HANG_UP
        clock.advance(2)
        self.assertEqual(client.route("a").revision, 7)
        self.responding.clear()
        self.reply = self.map(8, "d2")
        clock.advance(10 * 3_600)
        self.assertEqual(client.route("a").revision, 7)
        self.responding.set()
        wait_for("the new map", lambda: client.route("a").revision == 8)
