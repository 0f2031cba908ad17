"""The cached map follows `GET /v1/map/changes`, and polls the whole map if a proxy refuses that route."""

from __future__ import annotations

import threading
import unittest
from typing import Any, Callable
from unittest import mock

from ruvector_cluster import AliasChange, Client
from ruvector_cluster._map_changes import MapChanges
from ruvector_cluster.caller import Caller
from ruvector_cluster.decode import decode
from ruvector_cluster.held import HeldMap
from ruvector_cluster.model import ShardMap
from support.cluster import VectorCluster
from support.scripted import SILENCE, Asked, Reply, ScriptedNode, problem
from support.waiting import DEADLINE_S, wait_for
from test_map import map_at
from test_retry import Scripted

MAP = "/v1/map?consistency=stale"


def changes_from(revision: int, wait_ms: int) -> str:
    return f"/v1/map/changes?from={revision}&wait_ms={wait_ms}"


def difference(revision: int, primary: str = "", *, generation: int = 1, **more: Any) -> Reply:
    """With `primary`, all shards have moved to that node."""
    if primary:
        more["shards"] = [{"id": n, "epoch": revision, "primary": primary, "replicas": [], "in_sync": [primary]} for n in range(4)]
    return Reply(200, {"generation": generation, "revision": revision, **more}, {"X-Cluster-Revision": str(revision)})


def content(held: HeldMap) -> tuple[Any, ...]:
    """Everything that lookups read."""
    with held._lock:
        rows = {id_: (row.epoch, row.primary, row.replicas, row.in_sync) for id_, row in held._rows.items()}
        return held._version, held._replication_factor, held._spaces, held._names, dict(held._nodes), rows


def targets(node: ScriptedNode) -> list[str]:
    return [asked.target for asked in node.asked]


class Following(Scripted):
    def serving(self, replies: dict[str, Any]) -> ScriptedNode:
        """A control node that responds by the request's target. A list has successive replies. Other requests wait forever."""
        scripts = {target: self.in_turn(*(reply if isinstance(reply, list) else [reply])) for target, reply in replies.items()}
        return self.node(lambda asked: scripts[asked.target](asked) if asked.target in scripts else SILENCE)

    def follower(self, node: ScriptedNode, until: str) -> Client:
        client = self.client(node.addr, max_map_age=600)
        client.follow()
        wait_for(until, lambda: until in targets(node))
        return client

    def test_routes_follow_the_differences_without_further_requests(self) -> None:
        node = self.serving({MAP: Reply(200, map_at(5)), changes_from(5, 5_000): difference(9, "d2", removed_nodes=["d1"])})
        client = self.follower(node, until=changes_from(9, 5_000))
        self.assertEqual({(route.revision, route.primary.id) for route in client.routes("abcdefgh")}, {(9, "d2")})
        self.assertIsNone(client._router.held.node("d1"))
        client.close()
        self.assertEqual(targets(node), [MAP, changes_from(5, 5_000), changes_from(9, 5_000)])
        self.assertNotIn("ruvector-cluster-map", [thread.name for thread in threading.enumerate()])

    def test_lookup_does_not_fetch_a_difference_that_the_follower_is_applying(self) -> None:
        node = self.serving({MAP: Reply(200, map_at(5)), changes_from(5, 5_000): difference(9, "d2")})
        with mock.patch.object(HeldMap, "take_difference") as take:
            client = self.follower(node, until=changes_from(5, 5_000))
            wait_for("the difference", lambda: take.called)
            self.assertFalse(client._router._is_behind())

    def test_compaction_and_restore_reload_the_map(self) -> None:
        for reply, generation in [(problem(410, "compacted"), 1), (difference(20, generation=2), 2)]:
            maps = [Reply(200, map_at(5)), Reply(200, map_at(20, generation=generation, primary="d2"))]
            client = self.follower(self.serving({MAP: maps, changes_from(5, 5_000): reply}), until=changes_from(20, 5_000))
            route = client.route("k")
            self.assertEqual((route.generation, route.primary.id), (generation, "d2"))

    def test_lagging_control_node_is_left_for_the_next(self) -> None:
        for older in (difference(4, "d2"), difference(9, "d2", generation=0)):
            lagging = self.serving({MAP: Reply(200, map_at(5)), changes_from(5, 5_000): older})
            current = self.serving({changes_from(5, 0): difference(6)})
            client = self.client(lagging.addr, current.addr, max_map_age=600)
            client._caller.known.answered(client._caller.known._seeds[0])
            client.follow()
            wait_for("the next control node", lambda current=current: changes_from(6, 5_000) in targets(current))
            self.assertEqual(client.route("k").primary.id, "d1")

    def test_doubt_overtakes_a_delayed_long_poll(self) -> None:
        node = self.serving({MAP: Reply(200, map_at(5)), changes_from(5, 0): difference(9, "d2")})
        client = self.follower(node, until=changes_from(5, 5_000))
        client._router.doubt()
        self.assertEqual(client.route("k").primary.id, "d2")
        self.assertEqual(targets(node), [MAP, changes_from(5, 5_000), changes_from(5, 0)])

    def test_immediate_empty_responses_cause_a_pause(self) -> None:
        node = self.serving({MAP: Reply(200, map_at(5)), changes_from(5, 5_000): difference(5), changes_from(5, 0): SILENCE})
        with mock.patch("ruvector_cluster._following._MIN_EMPTY_POLL_S", DEADLINE_S), mock.patch.object(Caller, "pause") as pause:
            self.follower(node, until=changes_from(5, 0))
            pause.assert_called_once()

    def test_map_is_polled_conditionally_if_a_proxy_refuses_differences(self) -> None:
        maps = [Reply(200, map_at(5), {"ETag": '"5"'}), Reply(304), Reply(200, map_at(9, primary="d2")), SILENCE]
        for refusal in (problem(404, "not_found"), problem(403, "forbidden"), Reply(403, b"<h1>Forbidden</h1>")):
            node = self.serving({MAP: maps, changes_from(5, 5_000): refusal})
            with mock.patch("ruvector_cluster._following._POLL_EVERY_S", 0.0):
                client = self.follower(node, until=changes_from(5, 5_000))
                wait_for("three polls", lambda node=node: targets(node).count(MAP) == 4)
            self.assertEqual((client.route("k").primary.id, client.freshness().last_error), ("d2", None))
            self.assertEqual(targets(node), [MAP, changes_from(5, 5_000), MAP, MAP, MAP])
            self.assertEqual([asked.headers.get("if-none-match") for asked in node.asked[2:]], ['"5"', '"5"', None])

    def test_polling_ends_once_the_proxy_passes_differences(self) -> None:
        node = self.serving({MAP: Reply(200, map_at(5)), changes_from(5, 5_000): [problem(404, "not_found"), difference(7, "d2")]})
        with mock.patch.multiple("ruvector_cluster._following", _RETRY_AFTER_S=0.0, _POLL_EVERY_S=0.0):
            client = self.follower(node, until=changes_from(7, 5_000))
        self.assertEqual((client.route("k").primary.id, targets(node).count(MAP)), ("d2", 2))

    def test_other_refusals_are_reported_without_a_fallback(self) -> None:
        def script(asked: Asked) -> Reply:
            return Reply(200, map_at(5)) if asked.target == MAP else problem(401, "unauthenticated")

        node = self.node(script)
        client = self.follower(node, until=changes_from(5, 0))
        self.assertIn("unauthenticated", client.freshness().last_error)
        self.assertEqual(targets(node).count(MAP), 1)

    def test_difference_older_than_the_cached_map_is_ignored(self) -> None:
        held = HeldMap()
        held.install(decode(ShardMap, map_at(9, generation=2)), "n1")
        before = content(held)
        for reply in (difference(8, "d2", generation=2), difference(10, "d2")):
            held.take_difference(decode(MapChanges, reply.body))
            self.assertEqual(content(held), before)


class RealCluster(unittest.TestCase):
    def setUp(self) -> None:
        self.cluster = VectorCluster()
        self.addCleanup(self.cluster.close)
        self.cluster.start()
        self.admin, self.follower, self.late = (self.client() for _ in range(3))

    def client(self) -> Client:
        client = Client(self.cluster.seeds, timeout=DEADLINE_S, deadline=DEADLINE_S, max_map_age=600)
        self.addCleanup(client.close)
        return client

    def wait_until_equal(self, client: Client, update: Callable[[], object] = lambda: None) -> None:
        def is_equal() -> bool:
            update()
            fetched = HeldMap()
            fetched.install(self.admin.map(), "n1")
            # Without `follow`, the revision may lag while the map is unchanged.
            return content(client._router.held)[1:] == content(fetched)[1:]

        wait_for("the cached map to equal the control node's", is_equal)

    def split(self, id_: int) -> int:
        into = wait_for("the split to be accepted", lambda: self.admin.split_shard(id_)).requested
        wait_for("the cut", lambda: into in self.admin.shard(id_).into)
        return into

    def test_cached_map_equals_the_fetched_one(self) -> None:
        admin = self.admin
        self.late.route("k")
        self.follower.follow()
        self.wait_until_equal(self.follower)
        steps: list[Callable[[], object]] = [
            lambda: admin.create_collection("docs", dimensions=2, num_shards=2),
            lambda: admin.create_collection("tenants", dimensions=2, num_shards=1, partition_separator="/"),
            lambda: admin.create_collection("brief", dimensions=2, num_shards=1),
            lambda: admin.change_aliases([AliasChange("live", to="docs"), AliasChange("main", to="default")]),
            lambda: self.split(self.split(0)),
            lambda: self.split(admin.collection("tenants").id),
            lambda: admin.change_aliases([AliasChange("live", "docs", "tenants")]),
            lambda: admin.drop_collection("docs"),
            lambda: admin.drop_collection("brief", grace_ms=0),
            lambda: admin.patch_node("d1", rack="r9"),
            lambda: (self.cluster.data["d3"].kill(), wait_for("d3 to be down", lambda: admin.node("d3").status == "down")),
        ]
        with mock.patch.object(HeldMap, "install", autospec=True, side_effect=HeldMap.install) as install:
            for step in steps:
                step()
                self.wait_until_equal(self.follower)
            # This client gets all the changes in one difference.
            self.wait_until_equal(self.late, lambda: (self.late.health(), self.late.route("k")))
        reloaded = [call.args[0] for call in install.call_args_list]
        self.assertNotIn(self.follower._router.held, reloaded)
        self.assertNotIn(self.late._router.held, reloaded)
        # No difference has the replication factor, so the control node responds with 410.
        admin.set_settings(replication_factor=1, min_in_sync=1)
        self.wait_until_equal(self.follower)
