"""Routing after a response that shows a newer revision, against scripted control nodes."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

from ruvector_cluster import Conflict
from support.clock import VirtualClock
from support.scripted import HANG_UP, Asked, Reply, problem
from test_following import changes_from, difference, targets
from test_map import STREAM, change, events, map_at, shard
from test_retry import Scripted

AT_9 = {"X-Cluster-Revision": "9"}
MOVED = change(8, *(shard(n, "d2", 8) for n in range(4)))


class CatchingUp(Scripted):
    def setUp(self) -> None:
        self.replies: dict[str, Any] = {"map": Reply(200, map_at(7)), "pause": Reply(200, {"revision": 9}, AT_9)}
        self.replies["changes"] = difference(9, "d2")
        self.control = self.node(self.answer)
        VirtualClock(self)
        self.user = self.client(self.control.addr, max_map_age=600.0)
        self.user.route("k")
        self.replies["map"] = Reply(200, map_at(9, primary="d2"), AT_9)

    def answer(self, asked: Asked) -> Any:
        time.sleep(0.02)
        return self.replies[asked.target.split("?")[0].split("/")[-1]]

    def primary(self, key: str = "k") -> str:
        return self.user.route(key).primary.id

    def test_all_threads_get_the_new_primary_from_one_request_for_the_changes(self) -> None:
        self.user.pause()
        with ThreadPoolExecutor(8) as threads:
            self.assertEqual(set(threads.map(self.primary, "abcdefgh")), {"d2"})
        self.user.pause()
        self.assertEqual(self.user.routes(["k"])[0].revision, 9)
        self.assertEqual(len(self.control.asked), 4)
        self.assertEqual(self.control.asked[2].target, changes_from(7, 0))

    def test_map_is_read_if_a_proxy_refuses_differences(self) -> None:
        self.replies["changes"] = problem(404, "not_found")
        self.user.pause()
        self.assertEqual(self.primary(), "d2")
        self.assertEqual(targets(self.control)[2:], [changes_from(7, 0), "/v1/map?consistency=linearizable"])

    def test_lagging_control_node_gets_a_short_wait(self) -> None:
        self.replies["changes"] = difference(8)
        self.user.pause()
        self.assertEqual(self.primary(), "d2")
        self.assertEqual(targets(self.control)[2:], [changes_from(7, 0), changes_from(8, 100), "/v1/map?consistency=linearizable"])

    def test_map_response_triggers_catch_up(self) -> None:
        self.user.map()
        self.assertEqual(self.primary(), "d2")

    def test_rejection_triggers_catch_up(self) -> None:
        self.replies["pause"] = replace(problem(409, "conflict"), headers=AT_9)
        self.assertRaises(Conflict, self.user.pause)
        self.assertEqual(self.primary(), "d2")

    def test_watch_event_triggers_catch_up(self) -> None:
        self.replies["watch"] = Reply(200, events(MOVED), STREAM)
        with self.user.watch(7) as watch:
            next(watch)
        self.assertEqual(self.primary(), "d2")

    def test_without_the_changes_the_map_is_read_linearizably(self) -> None:
        refusals = [problem(410, "compacted"), problem(429, "overloaded")]
        for reply in (*refusals, difference(6), difference(9, generation=2)):
            self.setUp()
            self.replies["changes"] = reply
            self.user.pause()
            self.assertEqual(self.primary(), "d2")
            self.assertEqual(self.control.asked[-1].target, "/v1/map?consistency=linearizable")

    def test_cached_map_is_used_until_the_control_nodes_are_back(self) -> None:
        self.user.pause()
        self.replies.update(changes=HANG_UP, map=HANG_UP)
        self.assertEqual(self.primary(), "d1")
        self.assertTrue(self.user.freshness().last_error)
        self.replies["changes"] = difference(9, "d2")
        self.assertEqual(self.primary(), "d1", "not every lookup asks again")
        self.user.pause()
        self.assertEqual(self.primary(), "d2")
