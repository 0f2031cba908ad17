"""Shard splits: routing against scripted nodes, and the calls against real `vector-node` processes."""

from __future__ import annotations

import asyncio
import atexit
import http.client
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any, Iterator
from unittest import mock

from ruvector_cluster import (
    AsyncClient, BadAnswer, Changes, Client, Conflict, Invalid, NotFound, Point, ShardChanged, ShardMap, hashing,
)
from ruvector_cluster._map_changes import MapChanges
from ruvector_cluster.decode import decode
from ruvector_cluster.held import HeldMap
from support.cluster import VectorCluster
from support.scripted import Asked, Reply, problem
from support.waiting import DEADLINE_S, wait_for
from test_map import map_at, shard
from test_retry import Scripted

#: Keys of shard 8 of 64, whose hashes end in the bits 00, 10, 01 and 11.
KEYS = ["vector-74", "vector-28", "vector-297", "vector-123"]
CUTS = [(8, 64), (8, 70), (64, 1 << 20)]
#: The shards of KEYS after 0 to 3 of CUTS.
SHARDS = [[8, 8, 8, 8], [8, 8, 64, 64], [8, 70, 64, 64], [8, 70, 64, 1 << 20]]


def split_off(cuts: list[tuple[int, int]]) -> list[dict[str, Any]]:
    return [{**shard(into, "d2", 9), "from": from_} for from_, into in cuts]


def split_map(revision: int, cuts: list[tuple[int, int]], **more: Any) -> dict[str, Any]:
    """d1 is the primary of the shards from bootstrap, and d2 of the others."""
    return map_at(revision, num_shards=64, shards=[shard(0, "d1", 1)] * 64, split_off=split_off(cuts), **more)


class CachedMap(Scripted):
    def setUp(self) -> None:
        self.held = HeldMap()
        self.install(1, [])

    def install(self, revision: int, cuts: list[tuple[int, int]], **more: Any) -> None:
        self.held.install(decode(ShardMap, split_map(revision, cuts, **more)), "n1")

    def change(self, revision: int, cuts: list[tuple[int, int]]) -> None:
        self.held.take_difference(decode(MapChanges, {"generation": 1, "revision": revision, "shards": split_off(cuts)}))

    def assert_routes(self, shards: list[int]) -> None:
        found = [(route.shard, route.primary.id) for route in self.held.routes(KEYS)]
        self.assertEqual(found, [(id_, "d1" if id_ == 8 else "d2") for id_ in shards])

    def test_maps_route_by_their_cuts(self) -> None:
        for count, shards in enumerate(SHARDS):
            self.install(2 + count, CUTS[:count])
            self.assert_routes(shards)

    def test_only_the_first_change_of_a_shard_adds_its_cut(self) -> None:
        for count, shards in enumerate(SHARDS):
            self.change(2 + count, CUTS[:count])
            self.assert_routes(shards)

    def test_one_difference_adds_several_cuts_in_any_order(self) -> None:
        self.change(2, CUTS[::-1])
        self.assert_routes(SHARDS[-1])

    def test_a_restored_map_drops_later_cuts(self) -> None:
        self.change(2, CUTS)
        self.install(3, CUTS[:1], generation=2)
        self.assert_routes(SHARDS[1])
        self.assertEqual(self.held.in_sync(70), [])

    def test_routes_come_from_one_revision_if_a_cut_arrives_during_the_lookup(self) -> None:
        pending = [CUTS]

        def interrupted(*args: Any, **more: Any) -> int:
            if pending:
                self.change(2, pending.pop())
            return hashing.shard_of_key(*args, **more)

        with mock.patch("ruvector_cluster.key_spaces.shard_of_key", interrupted):
            self.assert_routes(SHARDS[-1])

    def test_impossible_cuts_are_rejected(self) -> None:
        for cuts in ([(8, 9)], [(64, 64)], [(64, 65)], [(8, 65), (8, 64)], [(8, 64), (9, 64)], [(65, 64), (64, 65)]):
            self.assertRaisesRegex(BadAnswer, "split_off", self.install, 2, cuts)
        self.assert_routes(SHARDS[0])


class Requests(Scripted):
    def setUp(self) -> None:
        self.cuts: list[tuple[int, int]] = []
        self.received: dict[str, list[str]] = {"d1": [], "d2": [], "d3": []}
        self.cuts_at_request = False
        nodes = {name: {"addr": self.node(self.serve).addr, "status": "alive"} for name in self.received}
        control = self.node(lambda _: Reply(200, split_map(1 + len(self.cuts), self.cuts, nodes=nodes)))
        self.user = self.client(control.addr, max_map_age=600)

    def cut(self) -> None:
        self.cuts = CUTS
        self.user.refresh()

    def serve(self, asked: Asked) -> Reply:
        if self.cuts_at_request and not self.cuts:
            self.cut()
            return problem(503, "unavailable")
        ids = json.loads(asked.body)["ids"]
        self.received[asked.headers["x-node-id"]] += ids
        return Reply(200, {"deleted": len(ids)})

    def test_a_running_batch_is_grouped_by_the_new_map(self) -> None:
        def ids() -> Iterator[str]:
            while not self.received["d1"]:
                yield KEYS[3]
            self.received["d1"].clear()
            self.cut()
            yield from KEYS

        self.user.vectors.delete_many(ids())
        self.assertEqual(self.received, {"d1": KEYS[:1], "d2": KEYS[1:], "d3": []})

    def test_a_retry_goes_to_the_new_shard_of_its_key(self) -> None:
        self.cuts_at_request = True
        # Without a route, the retry would go to d3.
        with mock.patch.object(self.user._caller.chance, "choice", lambda nodes: nodes[-1]):
            self.user.vectors.delete_many(KEYS[3:])
        self.assertEqual(self.received, {"d1": [], "d2": KEYS[3:], "d3": []})

    def test_shard_of_uses_the_cached_map_after_an_error(self) -> None:
        control = self.node(self.in_turn(Reply(200, split_map(1, CUTS)), problem(403, "forbidden")))
        client = self.client(control.addr, max_map_age=0.001)
        self.assertEqual(client.shard_of(KEYS[2]), 64)
        while len(control.asked) < 2:
            self.assertEqual(client.shard_of(KEYS[2]), 64)


class Real(Scripted):
    @classmethod
    def setUpClass(cls) -> None:
        cls.cluster = VectorCluster()
        cls.addClassCleanup(cls.cluster.close)
        atexit.register(cls.cluster.close)
        cls.cluster.start()

    def setUp(self) -> None:
        self.admin = self.client(*self.cluster.seeds, max_map_age=600)
        self.admin.pause()

    def split(self, id_: int) -> int:
        earlier = len(self.admin.shard(id_).into)
        self.admin.split_shard(id_)
        return wait_for("the cut", lambda: self.admin.shard(id_).into[earlier:])[0]

    def move_primary(self, id_: int) -> None:
        row = self.admin.shard(id_)
        (target,) = set(self.cluster.data) - {row.primary, *row.replicas}
        migration = wait_for("an eligible target", lambda: self.admin.migrate(id_, target))
        self.assertEqual(self.admin.migration(migration.id, wait_ms=int(DEADLINE_S * 1_000)).phase, "done")

    def test_clients_route_as_the_control_node_does(self) -> None:
        follower = self.client(*self.cluster.seeds, max_map_age=600)
        follower.follow()
        follower.route("k")
        with self.admin.watch(self.admin.route("k").revision) as watch:
            half = self.split(0)
            events = (event.changes for event in watch if isinstance(event, Changes))
            changed = ({change.shard.id: change.shard.from_ for change in event if isinstance(change, ShardChanged)} for event in events)
            self.assertEqual(next(parents for parents in changed if half in parents), {0: None, half: 0})
        self.move_primary(half)
        parts = {0, half, self.split(half), self.split(0)}

        keys, whole = [f"k{n}" for n in range(500)], self.admin.map()
        with closing(http.client.HTTPConnection(self.cluster.seeds[0], timeout=DEADLINE_S)) as connection:
            connection.request("POST", "/v1/route", json.dumps({"keys": keys}), {"Content-Type": "application/json"})
            routes = json.load(connection.getresponse())["routes"]
        shards = [route["shard"] for route in routes]
        self.assertLess(parts, set(shards))
        self.assertEqual([hashing.shard_of_key(key, whole.num_shards, whole.cuts()) for key in keys], shards)
        self.assertEqual(list(whole.shards_by_id()), [row.id for row in self.admin.shards(page_size=2)])
        wait_for("the watch", lambda: {route.shard for route in follower.routes(keys)} == set(shards))
        for client in (self.admin, follower, self.client(*self.cluster.seeds)):
            self.assertEqual([client.shard_of(key) for key in keys], shards)
            self.assertEqual([route.primary.id for route in client.routes(keys)], [route["primary"]["id"] for route in routes])

    def test_vector_calls_are_correct_while_shards_split(self) -> None:
        ids, done = [f"v{n:03}" for n in range(300)], threading.Event()
        self.admin.vectors.put_many(Point(id_, (0, 0, 0)) for id_ in ids)
        scroll = self.admin.vectors.scroll(page_size=50)
        scrolled = [next(scroll)]

        def use(client: Client) -> None:
            vectors, turn, is_last = client.vectors, 0, False
            while not is_last:
                turn, is_last = turn + 1, done.is_set()
                points = {id_: Point(id_, (turn, 0, 0)) for id_ in ids}
                self.assertEqual(vectors.put_many(points.values()), len(ids))
                self.assertEqual(vectors.get_many(ids), points)
                self.assertEqual(sorted(hit.id for hit in vectors.search([0, 0, 0], 1_000)), ids)
                self.assertEqual(vectors.count(), len(ids))
                for id_ in ids[turn % 20 :: 20]:
                    self.assertEqual(vectors.get(id_), points[id_])
                    self.assertIsNotNone(vectors.get(id_, consistency="stale"))

        with ThreadPoolExecutor() as pool:
            using = pool.submit(use, self.client(*self.cluster.seeds, max_map_age=600))
            try:
                half = self.split(1)
                self.move_primary(half)
                self.split(half)
                self.split(1)
            finally:
                done.set()
            using.result()
        self.assertEqual([point.id for point in (*scrolled, *scroll)], ids)

    def test_asyncio_queues_and_cancels_a_split(self) -> None:
        # A down node may block a cluster's first split.
        self.split(4)
        # The split can't end while one of the shard's nodes is away.
        absent = self.cluster.data[self.admin.shard(2).replicas[0]]
        absent.kill()
        self.addCleanup(wait_for, "all copies in sync", lambda: all(row.status == "active" for row in self.admin.shards()))
        self.addCleanup(absent.start)
        wait_for("the failure", lambda: self.admin.node(absent.name).status == "down")

        async def main() -> None:
            async with AsyncClient(self.cluster.seeds, timeout=DEADLINE_S) as client:
                split = (await client.split_shard(2, if_epoch=(await client.shard(2)).epoch)).split
                self.assertEqual((split.phase, split.ready, split.extra), ("queued", (), {}))
                self.assertIn(absent.name, split.waits_for)
                self.assertEqual((await client.split_shard(2)).split.into, split.into)
                self.assertEqual([row.id async for row in client.shards(splitting=True)], [2])
                cancelled = await client.cancel_split(2)
                self.assertEqual((cancelled.split, cancelled.into, cancelled.from_), (None, (), None))

        asyncio.run(main())

    def test_rejections(self) -> None:
        self.assertRaisesRegex(Conflict, "too_late", self.admin.cancel_split, 3)
        self.assertRaisesRegex(Conflict, "stale_epoch", self.admin.split_shard, 3, if_epoch=0)
        self.assertRaises(NotFound, self.admin.split_shard, 999)
        self.assertRaises(Invalid, self.admin.set_settings, split_bytes=0)

    def test_split_bytes_is_kept_if_omitted_and_cleared_by_none(self) -> None:
        for change, expected in [
            ({"split_bytes": 1 << 40, "split_hot": True, "split_interval_ms": 5}, (1 << 40, True, 5)),
            ({"split_hot": False, "split_interval_ms": 0}, (1 << 40, False, 0)),
            ({"split_bytes": None}, (None, False, 0)),
        ]:
            settings = self.admin.set_settings(**change)
            self.assertEqual((settings.split_bytes, settings.split_hot, settings.split_interval_ms), expected)
            self.assertEqual(self.admin.settings(), settings)
