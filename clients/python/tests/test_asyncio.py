"""The asyncio client, against scripted control nodes. test_vectors.py and test_security.py run it on real ones."""

from __future__ import annotations

import asyncio
import gc
import inspect
import re
import os
import tempfile
import threading
import unittest
from typing import Any, Callable
from unittest import mock

from ruvector_cluster import AsyncClient, AsyncRows, AsyncVectors, Client, ClientClosed, Compacted, NotFound, Rows, Vectors
from support.forking import Child
from support.scripted import SILENCE, Asked, Reply, Script, problem
from support.waiting import DEADLINE_S, wait_for
from test_map import STREAM, change, events, map_at, shard, snapshot
from test_retry import PAUSED, Scripted

OPEN_STREAM = Reply(200, events(snapshot(5), change(6)), STREAM, length=1_000_000, stays_open=True)


async def until(what: str, look: Callable[[], Any]) -> None:
    await asyncio.to_thread(wait_for, what, look)


def public(kind: type) -> set[str]:
    return {name for name in dir(kind) if not name.startswith("_")} - {"after_fork"}


class Mirrored(Scripted):
    def test_both_clients_have_the_same_calls_and_signatures(self) -> None:
        for blocking, mirror in [(Client, AsyncClient), (Vectors, AsyncVectors), (Rows, AsyncRows)]:
            self.assertEqual(public(blocking), public(mirror))
            for name in public(blocking):
                method, expected = getattr(mirror, name), inspect.signature(getattr(blocking, name))
                signature = re.sub(r"(Iterable\[\w+\]), Async\1", r"\1", str(inspect.signature(method)))
                signature = re.sub(r"Union\[(Iterable\[\w+\])\]", r"\1", signature)
                self.assertEqual(re.sub("Async(?=Watch|Vectors|Rows)", "", signature), str(expected), name)
                self.assertEqual(method.__name__, name)
                is_plain = name in ("follow", "freshness", "watch", "vectors_in", "rows_in", "partition")
                is_plain |= expected.return_annotation.startswith("Iterator")
                self.assertEqual(inspect.iscoroutinefunction(method), not is_plain, name)
        self.assertEqual(inspect.signature(AsyncClient), inspect.signature(Client))

    def test_a_client_serves_one_loop_after_another_and_a_forked_child(self) -> None:
        client = AsyncClient(self.node(lambda _: PAUSED).addr)
        self.addCleanup(lambda: asyncio.run(client.close()))
        self.assertEqual([asyncio.run(client.pause()), Child(lambda: asyncio.run(client.pause())).answer()], [5, 5])


class Running(Scripted, unittest.IsolatedAsyncioTestCase):
    def on(self, script: Script, host: str = "127.0.0.1") -> AsyncClient:
        self.control = self.node(script)
        client = AsyncClient(self.control.addr.replace("127.0.0.1", host), timeout=600, deadline=600, max_map_age=600)
        self.addAsyncCleanup(client.close)
        return client

    async def cancel(self, client: AsyncClient, call: Any, has_begun: Callable[[], Any]) -> None:
        task = asyncio.create_task(call)
        await until("the call to begin", has_begun)
        task.cancel()
        with self.assertRaises(asyncio.CancelledError):
            await task
        await until("its thread to be free", lambda: not client._calls._jobs)

    async def test_retries_and_refusals(self) -> None:
        client = self.on(self.in_turn(problem(504, "outcome_unknown"), PAUSED, problem(404, "not_found")))
        self.assertEqual(await client.pause(), 5)
        with self.assertRaises(NotFound):
            await client.node("d9")

    async def test_pages_are_read_as_they_are_consumed(self) -> None:
        pages = [Reply(200, {"shards": [shard(n, "d1", 1)], "next_cursor": cursor}) for n, cursor in enumerate(["a", None])]
        rows = self.on(self.in_turn(*pages)).shards(page_size=1)
        self.assertEqual([(row.id, len(self.control.asked)) async for row in rows], [(0, 1), (1, 2)])

    async def test_a_cancelled_call_ends_wherever_it_waits(self) -> None:
        for reply in (SILENCE, OPEN_STREAM, problem(503, "no_leader", retry_after="5")):
            client = self.on(self.in_turn(reply, Reply(200, map_at(7))))
            await self.cancel(client, client.route("k"), lambda: self.control.asked)
            self.assertEqual(len(self.control.asked), 1)
            self.assertEqual((await client.route("k")).revision, 7)

    async def test_a_cancelled_write_is_not_sent_again_on_a_new_connection(self) -> None:
        client = self.on(self.in_turn(PAUSED, SILENCE))
        await client.pause()
        await self.cancel(client, client.resume(), lambda: len(self.control.asked) == 2)
        self.assertEqual(self.control.connections, 1)

    async def test_a_slow_lookup_is_cancelled(self) -> None:
        client, go = self.on(lambda _: PAUSED, "slow.invalid"), threading.Event()
        self.addCleanup(go.set)
        with mock.patch("socket.getaddrinfo", side_effect=lambda *_, **__: go.wait() and []) as lookup:
            await self.cancel(client, client.pause(), lambda: lookup.called)

    async def test_a_cancelled_backup_leaves_no_file(self) -> None:
        client = self.on(lambda _: Reply(200, b"half", {"Content-Type": "application/octet-stream"}, 99, stays_open=True))
        with tempfile.TemporaryDirectory() as folder:
            await self.cancel(client, client.snapshot(f"{folder}/backup"), lambda: self.control.asked)
            self.assertEqual(os.listdir(folder), [])

    async def test_long_polls_do_not_block_calls_and_close_ends_all(self) -> None:
        with mock.patch("ruvector_cluster.aio.client.MAX_CALLS", 1):
            client = self.on(lambda asked: SILENCE if asked.method == "GET" else PAUSED)
        tasks = [asyncio.create_task(client.migration(1, wait_ms=9_000)) for _ in range(3)]
        await until("the polls", lambda: len(self.control.asked) == 3)
        self.assertEqual(await asyncio.wait_for(asyncio.gather(client.pause(), client.resume()), DEADLINE_S), [5, 5])
        tasks += [asyncio.create_task(client.map()) for _ in range(2)]
        client.follow()
        await until("a read and the follower", lambda: len(self.control.asked) == 7)
        await client.close()
        errors = await asyncio.gather(*tasks, client.map(), return_exceptions=True)
        self.assertEqual({type(error) for error in errors}, {ClientClosed})
        await until("no thread", lambda: all(thread.name != "ruvector-cluster-call" for thread in threading.enumerate()))

    async def test_fresh_map_needs_no_thread_and_stale_map_catches_up(self) -> None:
        newer = Reply(200, {"generation": 1, "revision": 9}, {"X-Cluster-Revision": "9"})
        client = self.on(self.in_turn(Reply(200, map_at(7)), newer))
        route = await client.route("k")
        with mock.patch.object(client, "_calls", None):
            self.assertEqual((await client.route("k"), await client.shard_of("k")), (route, route.shard))
        await client.pause()
        self.assertEqual((await client.route("k")).revision, 9)

    async def test_a_cancelled_wait_loses_no_event(self) -> None:
        go = threading.Event()

        def late(_: Asked) -> Reply:
            go.wait(DEADLINE_S)
            return OPEN_STREAM

        client = self.on(late)
        async with client.watch() as watch:
            with self.assertRaises(asyncio.TimeoutError):
                await asyncio.wait_for(watch.__anext__(), 0.05)
            go.set()
            await until("the event", lambda: not client._waits._jobs)
            self.assertIsNone(watch.revision)
            self.assertEqual([(await watch.__anext__()).revision for _ in range(2)], [5, 6])

    async def test_a_watch_ends_when_it_or_its_client_is_closed(self) -> None:
        async def revisions(watch: Any) -> list[int]:
            return [event.revision async for event in watch]

        client = self.on(lambda _: OPEN_STREAM)
        first, second = client.watch(), client.watch()
        tasks = [asyncio.create_task(revisions(watch)) for watch in (first, second)]
        await until("the events", lambda: first.revision == second.revision == 6)
        for closed, task in zip((first, client), tasks):
            await closed.close()
            self.assertEqual(await task, [5, 6])

    async def test_a_dropped_watch_closes_itself(self) -> None:
        client = self.on(lambda _: SILENCE)
        await self.cancel(client, client.watch().__anext__(), lambda: self.control.asked)
        await until("the watch to end", lambda: gc.collect() >= 0 and not client._waits._jobs)

    async def test_a_watch_raises(self) -> None:
        with self.assertRaises(Compacted):
            await self.on(lambda _: problem(410, "compacted")).watch(3).__anext__()
