"""The identities of writes, against scripted nodes. test_late_attempts.py uses real ones."""

from __future__ import annotations

import asyncio
import json
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple, Optional
from unittest import mock

from ruvector_cluster import AsyncClient, CollectionChanged, DataOutcomeUnknown, DataUnavailable, Forbidden, OutcomeUnknown, Point
from support.clock import VirtualClock
from support.forking import Child
from support.scripted import HANG_UP, Asked, Reply, problem
from support.waiting import DEADLINE_S
from test_collections import in_map, record
from test_map import map_at
from test_retry import PAUSED, Scripted

#: Far ahead of the wall clock.
NEXT_SEQUENCE = 1 << 52


class Sent(NamedTuple):
    """The identity of an attempt."""

    writer: str
    sequence: int
    attempt: int
    collection: Optional[int] = None


def fenced(**members: Any) -> Reply:
    return problem(409, "write_fenced", next_sequence=NEXT_SEQUENCE, **members)


class OneDataNode(Scripted):
    """The node sends `replies` to writes in turn, and then succeeds. The map has the alias `live` for collection 4."""

    def setUp(self) -> None:
        self.replies: list[Any] = []
        self.sent: list[Sent] = []
        self.bodies: list[Any] = []
        self.data = self.node(self.serve)
        nodes = {"d1": {"addr": self.data.addr, "status": "alive"}}
        shard_map = map_at(7, nodes=nodes, collections=[in_map(record(4, "old", "live"), "d1", "d1")])
        self.seed = self.node(lambda _: Reply(200, shard_map)).addr
        self.user = self.client(self.seed)
        self.vectors = self.user.vectors

    def serve(self, asked: Asked) -> Any:
        headers = {"X-Collection-Id": "4"} if "/collections/" in asked.target else {}
        if "x-write-id" not in asked.headers:
            return Reply(200, {"id": "a", "vector": [1], "metadata": None, "deleted": 0}, headers)
        self.assertRegex(asked.headers["x-write-id"], r"^[0-9a-f]{16}(-\d+){2,3}$")
        writer, *numbers = asked.headers["x-write-id"].split("-")
        self.sent.append(Sent(writer, *map(int, numbers)))
        body = json.loads(asked.body or "{}")
        self.bodies.append(body)
        if self.replies:
            reply = self.replies.pop(0)
            return reply() if callable(reply) else reply
        count = sum(len(body.get(name, ())) for name in ("points", "rows", "ids", "keys"))
        return Reply(200, {"written": count, "deleted": count, "updated": count}, headers)


class Identities(OneDataNode):
    def test_attempts_of_every_kind_of_write_share_an_identity(self) -> None:
        VirtualClock(self)
        rows = self.user.rows_in("default")
        writes = [
            lambda: self.vectors.put("a", [1]),
            lambda: self.vectors.put_many([Point("a", [1])]),
            lambda: self.vectors.delete("a"),
            lambda: self.vectors.delete_many(["a"]),
            lambda: self.vectors.delete_where({"n": 1}),
            lambda: self.vectors.update(["a"], set={"n": 1}),
            lambda: self.vectors.update_where({"n": 1}, set={"n": 2}),
            lambda: rows.put("a", 1),
            lambda: rows.delete("a"),
        ]
        for write in writes:
            # The pool itself resends after the first failure, unless it has no connection yet.
            self.replies = [HANG_UP, problem(504, "outcome_unknown")]
            write()
        writer, sequences = self.sent[0].writer, sorted({sent.sequence for sent in self.sent})
        self.assertEqual(len(sequences), len(writes))
        self.assertEqual(self.sent, [Sent(writer, sequence, attempt) for sequence in sequences for attempt in (1, 2, 3)])

    def test_reads_and_dry_runs_have_none(self) -> None:
        self.vectors.get("a")
        self.vectors.delete_where({"n": 1}, dry_run=True)
        self.assertEqual(self.sent, [])

    def test_sequence_increases_while_the_clock_goes_back(self) -> None:
        for now_ns in (9_000_000, 9_000_000, 1_000):
            with mock.patch("time.time_ns", return_value=now_ns):
                self.vectors.delete("a")
        self.assertEqual([sent.sequence for sent in self.sent], [9_000, 9_001, 9_002])

    def test_concurrent_writes_have_their_own_writers_and_do_not_wait(self) -> None:
        all_arrived = threading.Barrier(8, timeout=DEADLINE_S)

        def together() -> Reply:
            all_arrived.wait()
            return Reply(200, {"written": 1})

        async def work() -> None:
            async with AsyncClient(self.seed, timeout=DEADLINE_S) as client:
                await asyncio.gather(*(client.vectors.put(str(n), [1]) for n in range(4)))

        self.replies = [together] * 8
        with ThreadPoolExecutor(4) as threads:
            puts = [threads.submit(self.vectors.put, str(n), [1]) for n in range(4)]
            asyncio.run(work())
        self.assertEqual([put.result() for put in puts], [None] * 4)
        self.assertEqual((len(self.sent), len({sent.writer for sent in self.sent})), (8, 8))

    def test_forked_child_has_its_own_writers(self) -> None:
        self.vectors.delete("a")
        Child(lambda: self.vectors.delete("a")).answer()
        self.vectors.delete("a")
        before, child, after = (sent.writer for sent in self.sent)
        self.assertEqual(before, after)
        self.assertNotEqual(before, child)

    def test_write_follows_its_name_under_the_same_identity(self) -> None:
        self.replies = [problem(409, "wrong_collection", collection_id=6)]
        self.user.vectors_in("live").put("a", [1])
        writer, sequence, *_ = self.sent[0]
        self.assertEqual(self.sent, [Sent(writer, sequence, 1, 4), Sent(writer, sequence, 2, 6)])

    def test_delete_by_filter_does_not_follow_its_name_after_it_may_have_begun(self) -> None:
        self.replies = [HANG_UP, problem(409, "wrong_collection", collection_id=6)]
        self.assertRaisesRegex(CollectionChanged, "@4 to @6", self.user.vectors_in("live").delete_where, {"n": 1})

    def test_nodes_that_keep_disagreeing_on_the_collection_end_at_the_deadline(self) -> None:
        VirtualClock(self)
        self.replies = [problem(409, "wrong_collection", collection_id=6)] * 1_000
        self.assertRaisesRegex(DataUnavailable, "wrong_collection", self.user.vectors_in("live").put, "a", [1])


class Fenced(OneDataNode):
    def test_write_without_any_effect_continues_as_a_new_call(self) -> None:
        self.replies = [problem(429, "overloaded"), fenced(no_effect=True)]
        self.vectors.put("a", [1])
        self.client(self.seed).vectors.put("b", [1])
        self.assertEqual([sent.attempt for sent in self.sent], [1, 2, 1, 1])
        self.assertNotEqual(self.sent[2].writer, self.sent[1].writer)
        self.assertEqual([sent.sequence >= NEXT_SEQUENCE for sent in self.sent], [False, False, True, False])

    def test_write_that_may_have_had_an_effect_is_not_sent_again(self) -> None:
        for earlier in ([HANG_UP], [problem(503, "unavailable")], []):
            self.sent.clear()
            self.replies = [*earlier, fenced(no_effect=True) if earlier else fenced(not_done=[], unknown=["a"])]
            self.assertRaisesRegex(DataOutcomeUnknown, "write_fenced", self.vectors.put, "a", [1])
            self.assertEqual(len(self.sent), len(earlier) + 1)
        self.vectors.put("a", [1])
        self.assertGreater(self.sent[-1].sequence, NEXT_SEQUENCE)

    def test_batch_sends_only_its_fenced_items_again(self) -> None:
        rows = self.user.rows_in("default")
        batches = [
            (lambda: self.vectors.put_many([Point(id, [1.5]) for id in "abcb"]), "points"),
            (lambda: self.vectors.delete_many(list("abcb")), "ids"),
            (lambda: rows.put_many([(key, 10**30) for key in "abcb"]), "rows"),
            (lambda: rows.delete_many(list("abcb")), "keys"),
        ]
        for batch, name in batches:
            self.replies = [fenced(not_done=["b", "c"], unknown=[]), fenced(not_done=["b"], unknown=[])]
            self.assertEqual(batch(), 4)
            first, second, third = (body[name] for body in self.bodies[-3:])
            self.assertEqual((second, third), (first[1:], first[1::2]))

    def test_change_by_filter_that_may_have_begun_is_unknown(self) -> None:
        self.replies = [fenced()]
        self.assertRaises(DataOutcomeUnknown, self.vectors.update_where, {"n": 1}, set={"n": 2})
        self.assertEqual(len(self.sent), 1)

    def test_update_that_is_done_in_part_is_unknown(self) -> None:
        self.replies = [fenced(not_done=["b"], unknown=[])]
        with self.assertRaises(DataOutcomeUnknown) as caught:
            self.vectors.update(["a", "b"], set={"n": 1})
        self.assertEqual((caught.exception.batch.unknown, len(self.sent)), (("a", "b"), 1))


class AbandonedAttempts(OneDataNode):
    def test_refusal_is_not_final_while_an_earlier_attempt_may_arrive(self) -> None:
        for earlier in (HANG_UP, problem(504, "outcome_unknown"), Reply(503, b"a proxy's page")):
            self.replies = [earlier, problem(403, "forbidden")]
            with self.assertRaisesRegex(DataOutcomeUnknown, "403 forbidden") as caught:
                self.vectors.put("a", [1])
            self.assertIsInstance(caught.exception.__cause__, Forbidden)
        self.replies = [problem(503, "unavailable"), problem(403, "forbidden")]
        self.assertRaises(Forbidden, self.vectors.put, "a", [1])

    def test_attempt_on_a_pooled_connection_that_broke_may_have_taken_effect(self) -> None:
        VirtualClock(self)
        self.vectors.put("a", [1])
        self.replies = [HANG_UP, *[problem(429, "overloaded")] * 1_000]
        self.assertRaises(DataOutcomeUnknown, self.vectors.put, "a", [1])
        control = self.client(self.node(self.in_turn(PAUSED, HANG_UP, problem(503, "no_leader"))).addr)
        control.pause()
        self.assertRaises(OutcomeUnknown, control.pause)

    def test_connection_of_an_abandoned_write_is_reset(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as silent:
            silent.settimeout(DEADLINE_S)
            nodes = {"d1": {"addr": f"127.0.0.1:{silent.getsockname()[1]}", "status": "alive"}}
            client = self.client(self.node(lambda _: Reply(200, map_at(7, nodes=nodes))).addr)
            for error, raised in [(socket.timeout, DataOutcomeUnknown), (KeyboardInterrupt, KeyboardInterrupt)]:
                client.refresh()
                clock = VirtualClock(self)

                def give_up(*_: Any, clock: VirtualClock = clock, error: type[BaseException] = error) -> None:
                    clock.advance(DEADLINE_S)
                    raise error

                with mock.patch("http.client.HTTPConnection.getresponse", give_up):
                    self.assertRaises(raised, client.vectors.delete, "a")
                with silent.accept()[0] as connection, self.assertRaises(ConnectionResetError):
                    connection.settimeout(DEADLINE_S)
                    while connection.recv(1 << 16):
                        pass
