"""How the asyncio client divides its threads among the shards."""

from __future__ import annotations

import asyncio
import threading
import unittest
from typing import Any, Callable, Union
from unittest import mock

from ruvector_cluster import AsyncClient, ClientClosed, ConfigError, Point, hashing
from ruvector_cluster.aio.lanes import UNROUTED, Lane, Lanes
from ruvector_cluster.aio.workers import Workers
from support.scripted import SILENCE, Asked, Reply
from support.waiting import DEADLINE_S
from test_collections import in_map, record
from test_map import map_at
from test_retry import PAUSED, Scripted


def start(lanes: Lanes[None], *wanted: Lane) -> int:
    """Queues 200 jobs in each lane, and returns how many jobs start."""
    for lane in wanted * 200:
        lanes.add(lane, None)
    return len(list(iter(lanes.take, None)))


class Shares(unittest.TestCase):
    def test_each_busy_lane_leaves_as_many_threads_as_it_takes(self) -> None:
        lanes = Lanes[None](128)
        self.assertEqual([start(lanes, Lane(node, 0)) for node in ("d1", "d2", "d3")], [64, 32, 16])

    def test_any_number_of_shards_on_one_node_leave_a_quarter(self) -> None:
        lanes = Lanes[None](128)
        self.assertEqual(start(lanes, *(Lane("d1", shard) for shard in range(500))), 96)
        self.assertEqual(start(lanes, Lane("d2", 500)), 16)

    def test_lanes_take_turns(self) -> None:
        lanes, order = Lanes[str](1), ""
        for job in "aab":
            lanes.add(Lane(job, job), job)
        while taken := lanes.take():
            order += taken[1]
            lanes.release(taken[0])
        self.assertEqual(order, "aba")


class Threads(unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        self.workers, self.release = Workers(4), threading.Event()
        self.addCleanup(self.workers.close)
        self.addCleanup(self.release.set)

    async def test_threads_start_only_for_jobs_that_may_start(self) -> None:
        started = threading.Barrier(5, timeout=DEADLINE_S)
        for _ in range(4):
            self.workers.start(lambda: (started.wait(), self.release.wait()))
        queued = [self.workers.start(lambda: None) for _ in range(20)]
        started.wait()
        self.assertEqual(self.workers._threads, 4)
        self.release.set()
        await asyncio.wait_for(queued[-1].ended(), DEADLINE_S)

    async def test_call_stops_waiting_for_a_map_that_lacks_its_collection(self) -> None:
        for _ in range(20):
            self.workers.start(self.release.wait, UNROUTED)
        # The lane has no room until the call queues.
        start = self.workers.start
        with mock.patch.object(self.workers, "start", lambda work, lane: self.release.set() or start(work, lane)):
            self.assertEqual(await asyncio.wait_for(self.workers.run(lambda: 7, lambda: UNROUTED), DEADLINE_S), 7)


# On a busy machine, the map may take longer than a call waits for it.
@mock.patch("ruvector_cluster.aio.workers._MAP_PAUSES_S", [0.05] * 1_000)
class DeadShards(Scripted, unittest.IsolatedAsyncioTestCase):
    """Of the 32 shards of `docs`, d1 has the first two, and d2 the others. Only the first responds."""

    def setUp(self) -> None:
        self.tenants = {hashing.shard_of_key(f"t{n}", 32): f"t{n}" for n in range(1_000)}
        self.good = self.tenants[0]
        nodes = {name: {"addr": self.node(self.serve).addr, "status": "alive"} for name in ("d1", "d2")}
        docs = in_map(record(4, "docs", num_shards=32, partition_separator="/"), "d1", "d1", *["d2"] * 30)
        whole = map_at(7, nodes=nodes, partitioned=[docs])
        self.control = self.node(lambda asked: Reply(200, whole) if asked.method == "GET" else PAUSED)

    def serve(self, asked: Asked) -> Union[Reply, str]:
        request = asked.target + asked.body.decode()
        if asked.target != "/v1/info" and not any(self.good + end in request for end in ('"', "/", "%2F")):
            return SILENCE
        found = {"results": [], "shards_searched": 1, "points": [], "rows": [], "next_cursor": None}
        return Reply(200, {**found, "searches": [found], "written": 1, "deleted": 1}, {"X-Collection-Id": "4"})

    async def assert_not_blocked(self, call: Callable[[AsyncClient, str], Any], dead: list[str]) -> None:
        """The client has no map yet when all calls begin."""
        with mock.patch("ruvector_cluster.aio.client.MAX_CALLS", 16):
            client = AsyncClient(self.control.addr, timeout=600, deadline=600, max_map_age=600)
        self.addAsyncCleanup(client.close)
        waiting = [asyncio.create_task(call(client, tenant)) for tenant in dead]
        for _ in range(2):
            await asyncio.wait_for(asyncio.create_task(call(client, self.good)), DEADLINE_S)
        await asyncio.wait_for(client.pause(), DEADLINE_S)
        await client.close()
        errors = await asyncio.gather(*waiting, return_exceptions=True)
        self.assertEqual({type(error) for error in errors}, {ClientClosed})

    async def test_dead_shard_does_not_hold_all_threads(self) -> None:
        async def scroll(client: AsyncClient, tenant: str) -> list[Point]:
            return [point async for point in client.vectors_in("docs").partition(tenant).scroll()]

        for call in (
            lambda client, tenant: client.vectors_in("docs").partition(tenant).search([1], 1),
            lambda client, tenant: client.vectors_in("docs").delete(id=f"{tenant}/1"),
            lambda client, tenant: client.vectors_in("docs").get_many([f"{tenant}/1", f"{tenant}/2"]),
            lambda client, tenant: client.vectors_in("docs").put_many([Point(f"{tenant}/1", [1])]),
            lambda client, tenant: client.rows_in("docs").put_many({f"{tenant}/1": 1}),
            scroll,
        ):
            await self.assert_not_blocked(call, [self.tenants[1]] * 50)

    async def test_dead_node_with_many_shards_does_not_hold_all_threads(self) -> None:
        dead = [self.tenants[shard] for shard in range(2, 32)] * 3
        await self.assert_not_blocked(lambda client, tenant: client.vectors_in("docs").partition(tenant).search([1], 1), dead)

    async def test_invalid_ids_get_the_errors_of_the_blocking_client(self) -> None:
        async with AsyncClient(self.control.addr) as client:
            await client.refresh()
            for ids in (["\ud800"], [None], [()], None):
                with self.assertRaises(ConfigError):
                    await client.vectors_in("docs").delete_many(ids)
