"""Seeds that are data nodes, against scripted nodes. test_vectors.py and test_security.py use real ones."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Any

from ruvector_cluster import AsyncClient, NotControlNode, NotFound, Snapshot, Unavailable
from ruvector_cluster.origin import Origin
from ruvector_cluster.probe import coordinators_of
from support.clock import VirtualClock
from support.scripted import HANG_UP, Asked, Reply, ScriptedNode, nobody, problem
from test_map import STREAM, events, snapshot
from test_retry import PAUSED, Scripted

UNKNOWN_PATH = replace(problem(404, "not_found"), headers={"Content-Type": "application/problem+json"})


def naming(*addrs: str) -> Reply:
    return Reply(200, {"coordinators": addrs})


def control_node(asked: Asked) -> Reply:
    return Reply(200, events(snapshot(5)), STREAM) if asked.target.startswith("/v1/watch") else PAUSED


class Seeds(Scripted):
    def data_node(self, *coordinators: Any) -> ScriptedNode:
        """Responds to the requests for its coordinators with these replies, in turn."""
        script = self.in_turn(*coordinators)
        return self.node(lambda asked: script(asked) if asked.target == "/v1/coordinators" else UNKNOWN_PATH)

    def test_a_data_node_is_asked_once_and_costs_no_wait(self) -> None:
        clock, data = VirtualClock(self), self.data_node(naming(nobody(), self.node(control_node).addr))
        client = self.client(data.addr)
        self.assertEqual([client.pause(), client.pause(), clock.elapsed_s], [5, 5, 0])
        self.assertEqual([asked.target for asked in data.asked[1:]], ["/v1/coordinators"])

    def test_watches_and_asyncio_start_from_a_data_node(self) -> None:
        data = self.data_node(naming(self.node(control_node).addr))
        with self.client(data.addr).watch() as watch:
            self.assertIsInstance(next(watch), Snapshot)

        async def pause() -> int:
            async with AsyncClient(data.addr) as client:
                return await client.pause()

        self.assertEqual(asyncio.run(pause()), 5)

    def test_a_control_node_is_not_probed(self) -> None:
        control = self.node(lambda _: replace(UNKNOWN_PATH, headers={**UNKNOWN_PATH.headers, "X-Cluster-Id": "c"}))
        self.assertRaises(NotFound, self.client(control.addr).node, "d9")
        self.assertEqual(len(control.asked), 1)

    def test_a_control_node_without_a_cluster_id_keeps_its_404(self) -> None:
        self.assertRaises(NotFound, self.client(self.node(lambda _: UNKNOWN_PATH).addr).node, "d9")

    def test_the_data_node_is_asked_again_until_a_control_node_responds(self) -> None:
        VirtualClock(self)
        failures = [HANG_UP, HANG_UP, problem(503, "unready"), naming(), Reply(200, b"<html>"), naming(nobody())]
        self.assertEqual(self.client(self.data_node(*failures, naming(self.node(control_node).addr)).addr).pause(), 5)

    def test_unreachable_coordinators_are_named_and_a_write_had_no_effect(self) -> None:
        VirtualClock(self)
        dead = nobody()
        data = self.data_node(problem(503, "unavailable"), naming(dead))
        self.assertRaisesRegex(Unavailable, f"is a data node, and names {dead}.*{dead}: ConnectionRefused", self.client(data.addr).pause)

    def test_a_data_node_that_names_no_control_nodes_is_reported_or_skipped(self) -> None:
        clock = VirtualClock(self)
        refusing = self.node(lambda _: replace(problem(421, "misdirected"), headers=UNKNOWN_PATH.headers))
        client = self.client(refusing.addr)
        for call in (client.health, client.pause, lambda: client.route("k"), client.watch().__next__):
            self.assertRaisesRegex(NotControlNode, f"{refusing.addr} is a data node.*give the address", call)
        new = self.data_node(naming(self.node(control_node).addr))
        self.assertEqual([self.client(refusing.addr, new.addr).pause() for _ in range(8)], [5] * 8)
        self.assertEqual(clock.elapsed_s, 0)

    def test_a_wildcard_coordinator_is_on_the_host_of_the_data_node(self) -> None:
        self.assertEqual(coordinators_of(Origin("data", 9), ["0.0.0.0:1", "[::]:2"]), (Origin("data", 1), Origin("data", 2)))

    def test_a_loopback_coordinator_is_on_the_host_of_the_data_node(self) -> None:
        named = ["localhost:1", "[::1]:2", "other:3", "no port", 4]
        remote = coordinators_of(Origin("data", 9, "https"), named)
        self.assertEqual([origin.url for origin in remote], ["https://data:1", "https://data:2", "https://other:3"])
        self.assertEqual([origin.host for origin in coordinators_of(Origin("127.0.0.2", 9), named)], ["localhost", "::1", "other"])
