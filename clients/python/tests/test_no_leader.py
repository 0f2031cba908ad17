"""The cached map and the watch leave a control node that has no current leader, and keep working while none has one."""

from __future__ import annotations

import unittest
from typing import Any, Union
from unittest import mock

from ruvector_cluster import Client
from ruvector_cluster.caller import Backoff
from support.clock import VirtualClock
from support.cluster import Cluster
from support.scripted import SILENCE, Asked, Reply, ScriptedNode, problem
from support.waiting import DEADLINE_S, wait_for
from test_following import changes_from, difference, targets
from test_map import STREAM, change, events, map_at
from test_retry import Scripted

NO_LEADER = {"X-No-Leader": "1"}
LAST_EVENT = b'event: no_leader\ndata: {"revision":5}\n\n'


def leaderless(asked: Asked) -> Reply:
    """A control node at revision 5."""
    if asked.target.startswith("/v1/watch"):
        return Reply(200, LAST_EVENT, {**STREAM, **NO_LEADER}, length=1_000_000, stays_open=True)
    if asked.target.startswith("/v1/map?"):
        return Reply(200, map_at(5), NO_LEADER)
    if asked.target.endswith("wait_ms=0"):
        return Reply(200, {"generation": 1, "revision": 5}, NO_LEADER)
    return problem(503, "no_leader")


def current(asked: Asked) -> Union[Reply, str]:
    """A control node at revision 9, where d2 has all shards."""
    if asked.target.startswith("/v1/watch"):
        return Reply(200, events(change(9)), STREAM)
    if asked.target.startswith("/v1/map?"):
        return Reply(200, map_at(9, primary="d2"))
    return SILENCE if asked.target == changes_from(9, 5_000) else difference(9, "d2")


class Leaving(Scripted):
    def client_at(self, first: ScriptedNode, second: ScriptedNode, **options: Any) -> Client:
        client = self.client(first.addr, second.addr, **options)
        client._caller.known.answered(client._caller.known._seeds[0])
        return client

    def test_follower_moves_on(self) -> None:
        cut_off, other = self.node(leaderless), self.node(current)
        client = self.client_at(cut_off, other)
        client.follow()
        wait_for("a long poll at the other node", lambda: changes_from(9, 5_000) in targets(other))
        self.assertEqual(len(cut_off.asked), 1)
        self.assertIsNone(client.freshness().last_error)

    def test_lookup_moves_on(self) -> None:
        self.assertEqual(self.client_at(self.node(leaderless), self.node(current)).route("k").primary.id, "d2")

    def test_refused_request_asks_another_node_although_its_own_claims_a_leader(self) -> None:
        unaware = self.node(lambda _: Reply(200, map_at(5)))
        client = self.client_at(unaware, self.node(current), max_map_age=600)
        clock = VirtualClock(self)
        self.assertEqual(client.route("k").primary.id, "d1")
        clock.advance(1)
        client._router.doubt()
        self.assertEqual(client.route("k").primary.id, "d2")

    def test_second_node_without_a_leader_changes_nothing(self) -> None:
        own, cut_off = self.node(lambda _: Reply(200, map_at(5))), self.node(leaderless)
        client = self.client_at(own, cut_off, max_map_age=600)
        clock = VirtualClock(self)
        client.route("k")
        clock.advance(1)
        client._router.doubt()
        client.route("k")
        self.assertIsNone(client.freshness().last_error)
        client.map()
        self.assertEqual(len(cut_off.asked), 1)

    def test_follower_reloads_a_compacted_map_at_the_other_node(self) -> None:
        other = self.node(lambda asked: problem(410, "compacted") if "from=5" in asked.target else current(asked))
        client = self.client_at(self.node(leaderless), other)
        client.follow()
        wait_for("the other node's map", lambda: client.freshness().revision == 9)

    def test_map_serves_without_a_quorum_but_is_never_confirmed(self) -> None:
        nodes = self.node(leaderless), self.node(leaderless)
        client = self.client_at(*nodes, max_map_age=600)
        self.assertEqual({client.route(f"key-{n}").revision for n in range(100)}, {5})
        self.assertEqual([len(node.asked) for node in nodes], [1, 1])
        client.follow()
        wait_for("the follower to try both nodes", lambda: all(len(node.asked) > 2 for node in nodes))
        self.assertIsNone(client.freshness().age_s)
        self.assertIn("has no current leader", client.freshness().last_error)

    def test_watch_moves_on_before_the_stream_ends(self) -> None:
        other = self.node(current)
        with mock.patch("ruvector_cluster.watch.SILENCE_S", 3_600), self.client_at(self.node(leaderless), other).watch(5) as watch:
            self.assertEqual(next(watch).revision, 9)
        self.assertEqual(other.asked[0].headers["last-event-id"], "5")

    def test_watch_outlasts_its_deadline_without_a_quorum(self) -> None:
        node = self.node(lambda asked: leaderless(asked) if len(node.asked) < 5 else current(asked))
        with mock.patch.object(Backoff, "next_s", return_value=0.05), self.client(node.addr, deadline=0.01).watch(5) as watch:
            self.assertEqual(next(watch).revision, 9)


class RealCluster(unittest.TestCase):
    def client(self, *seeds: str) -> Client:
        client = Client(seeds, deadline=DEADLINE_S)
        self.addCleanup(client.close)
        return client

    def test_follower_and_watch_leave_a_removed_control_node_that_is_their_only_seed(self) -> None:
        cluster = Cluster(data=2, num_shards=1)
        self.addCleanup(cluster.close)
        cluster.start()
        admin = self.client(*cluster.seeds)
        removed = next(name for name in cluster.control if name != admin.health().leader)
        following, watching = self.client(cluster.addr_of(removed)), self.client(cluster.addr_of(removed))
        following.follow()
        wait_for("a map", lambda: following.freshness().revision)
        with watching.watch() as watch:
            next(watch)
            admin.remove_member(removed)
            revision = admin.pause()
            # A watch that stays gets bookmarks, so each attempt ends.
            wait_for("the watch to see the pause", lambda: next(watch).revision >= revision)
        wait_for("the map to have the pause", lambda: (following.freshness().revision or 0) >= revision)
