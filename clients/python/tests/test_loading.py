"""Loading arrays: base64, and several requests in flight."""

from __future__ import annotations

import array
import asyncio
import base64
import json
import tempfile
import threading
from collections import deque
from typing import Any, AsyncIterator, Iterator

import numpy as np
import pandas as pd

from ruvector_cluster import AsyncClient, ConfigError, Invalid, Point
from ruvector_cluster.batch import PUT
from ruvector_cluster.cancellation import Cancellation, Cancelled
from support.scripted import SILENCE, Asked, Reply, problem
from support.waiting import DEADLINE_S, wait_for
from test_searching import INFO, DataNodes


def ids(count: int) -> list[str]:
    return [f"p{n}" for n in range(count)]


def is_sending() -> bool:
    return "ruvector-cluster-batch" in str(threading.enumerate())


class Loading(DataNodes):
    def setUp(self) -> None:
        self.stored: dict[str, Any] = {}

    def store(self, asked: Asked) -> Reply:
        if asked.target == "/v1/info":
            return Reply(200, INFO)
        points = json.loads(asked.body)["points"]
        for point in points:
            if isinstance(point["vector"], str):
                point["vector"] = np.frombuffer(base64.b64decode(point["vector"], validate=True), "<f4").tolist()
        self.stored.update((point["id"], point) for point in points)
        return Reply(200, {"written": len(points)})

    def requests(self) -> list[str]:
        """`info`, or the type of the first vector, for each request."""
        return [type(json.loads(one.body)["points"][0]["vector"]).__name__ if one.body else "info" for one in self.data["d1"].asked]

    def test_every_layout_gives_the_same_floats(self) -> None:
        vectors, values = self.on(self.store), np.arange(130 * 16).reshape(130, 16) / 4 % 256 - 8
        file = tempfile.TemporaryFile()
        self.addCleanup(file.close)
        mapped = np.memmap(file, "f4", "w+", shape=values.shape)
        mapped[:] = values
        layouts = [values.astype(kind) for kind in ("f2", "f4", ">f4", "f8")]
        layouts += [mapped, np.asfortranarray(mapped), np.repeat(mapped, 2, axis=1)[:, ::2], values.tolist()]
        layouts += [[array.array(kind, row) for row in values] for kind in "fd"]
        expected = {id: {"id": id, "vector": row} for id, row in zip(ids(130), values.tolist())}
        loads = [lambda rows=rows: vectors.put_many(map(Point, ids(130), rows)) for rows in layouts]
        loads += [lambda rows=rows: vectors.put_array(ids(130), rows) for rows in [*layouts, pd.DataFrame(values), memoryview(values)]]
        for load in loads:
            self.stored.clear()
            self.assertEqual((load(), self.stored), (130, expected))
        self.assertEqual(self.requests(), ["str"] * len(loads))

    def test_nan_names_the_row_and_earlier_rows_are_written(self) -> None:
        vectors, values = self.on(self.store), np.ones((1_300, 64), "f2")
        values[1_200, 5] = np.nan
        with self.assertRaisesRegex(ConfigError, r"^points\[1200\] \(id 'p1200'\): vector\[5\] is nan.*written: 1200; resume at"):
            vectors.put_array(ids(1_300), values)
        self.assertEqual(set(self.stored), set(ids(1_200)))
        with self.assertWarns(UserWarning), self.assertRaisesRegex(ConfigError, r"vector\[1\] is nan"):
            vectors.put_array(["a"], np.ma.masked_equal([[1.0, 2.0]], 2))

    def test_value_beyond_f32_reaches_the_node_unchanged(self) -> None:
        vectors = self.on(self.store)
        with np.errstate(all="raise"):
            vectors.put_array(["a", "b"], np.array([[1e39, 1], [1e-60, 1]]))
        vectors.put("c", [-1e39] * 16)
        self.assertEqual([point["vector"][0] for point in self.stored.values()], [1e39, 0, -1e39])

    def test_arguments_must_have_one_item_for_each_row(self) -> None:
        vectors, values = self.on(self.store), np.ones((2, 3))
        for message, *arguments in [
            ("length of ids is 1", ["a"], values),
            ("length of ids is 1.*nothing was written", iter("a"), values),
            ("length of ids is over 2", iter("abc"), values),
            ("length of metadata is 1", ["a", "b"], values, iter([None])),
            ("metadata is a dict", ["a", "b"], values, {"x": 1, "y": 2}),
            ("ids is a str", "ab", values),
            (r"shape \(3,\)", ids(3), values[0]),
            ("vectors is a generator", ids(2), (row for row in values)),
            (r"points\[0\]: id is 0.5.*an integer", [0.5, 1.5], values),
        ]:
            self.assertRaisesRegex(ConfigError, message, vectors.put_array, *arguments)
        self.assertEqual(self.stored, {})

    def test_four_requests_are_in_flight_and_memory_is_bounded(self) -> None:
        together, row = threading.Barrier(4, timeout=DEADLINE_S), np.ones(64, "f4")

        def held(asked: Asked) -> Reply:
            if asked.body:
                together.wait()
            return self.store(asked)

        def points() -> Iterator[Point]:
            for read, id in enumerate(ids(8_000)):
                self.assertLess(read - len(self.stored), 5_000)
                yield Point(id, row)

        self.assertEqual((self.on(held).put_many(points()), len(self.stored)), (8_000, 8_000))

    def test_write_waits_for_an_earlier_write_of_its_id(self) -> None:
        is_read, in_flight, overlaps = threading.Event(), [], []

        def held(asked: Asked) -> Reply:
            if asked.body:
                overlaps.append(len(in_flight))
                in_flight.append(asked)
                is_read.wait(DEADLINE_S)
            reply = self.store(asked)
            in_flight.clear()
            return reply

        def points() -> Iterator[Point]:
            yield from (Point(id, np.zeros(64)) for id in ids(1_000))
            yield Point("p0", np.ones(64))
            is_read.set()

        self.on(held).put_many(points())
        self.assertEqual((overlaps, self.stored["p0"]["vector"][0]), ([0, 0], 1))

    def test_rejection_accounts_for_the_other_requests_in_flight(self) -> None:
        def picky(asked: Asked) -> Reply:
            sent = [point["id"] for point in json.loads(asked.body or '{"points": []}')["points"]]
            if "p1500" in sent:
                return problem(422, "invalid", refused_field="points", refused_index=sent.index("p1500"), cause="zero")
            return self.store(asked)

        with self.assertRaisesRegex(Invalid, r"points\[1500\] \(id .p1500.\): zero; written") as caught:
            self.on(picky, picky, picky).put_array(ids(20_000), np.ones((20_000, 64), "f4"))
        batch = caught.exception.batch
        self.assertEqual((batch.done, batch.bad_id, batch.unknown), (len(self.stored), "p1500", ()))
        self.assertEqual(sorted([*self.stored, *batch.not_done]), sorted(ids(batch.done + len(batch.not_done))))
        self.assertEqual(f"p{batch.resume_at}", batch.not_done[0])

    def test_failed_request_stops_the_reading(self) -> None:
        may_fail = threading.Event()

        def refusing(asked: Asked) -> Reply:
            if not asked.body:
                return Reply(200, INFO)
            may_fail.wait(DEADLINE_S)
            return problem(422, "invalid")

        def points() -> Iterator[Point]:
            for read, id in enumerate(ids(3_000)):
                if read == 1_010:
                    may_fail.set()
                    wait_for("the failure", lambda: not is_sending())
                yield Point(id, np.ones(64))

        async def load(stream: Iterator[Point]) -> None:
            async def source() -> AsyncIterator[Point]:
                for point in stream:
                    yield point

            async with AsyncClient(self.seed, timeout=DEADLINE_S, deadline=DEADLINE_S) as client:
                await client.vectors.put_many(source())

        vectors = self.on(refusing, timeout=DEADLINE_S, deadline=DEADLINE_S)
        for name, call in [("blocking", vectors.put_many), ("asyncio", lambda stream: asyncio.run(load(stream)))]:
            with self.subTest(name):
                may_fail.clear()
                stream = points()
                with self.assertRaises(Invalid) as caught:
                    call(stream)
                self.assertEqual((next(stream).id, caught.exception.batch.not_done), ("p1011", tuple(ids(1_011))))
        self.assertEqual(len(self.bodies()), 2)

    def test_request_does_not_start_if_the_load_is_cancelled_while_it_is_queued(self) -> None:
        batch, call = self.on(self.store)._batch(PUT), Cancellation()

        class CancelledBeforeAppend(deque[Any]):
            def append(self, sending: Any) -> None:
                # The event loop does this when the task is cancelled.
                call.cancel()
                batch.abandon()
                super().append(sending)

        batch._in_flight = CancelledBeforeAppend()
        for id in ids(1_000):
            batch.add(Point(id, np.ones(64)))
        self.assertRaises(Cancelled, call.run, batch.send)
        self.assertEqual((is_sending(), self.requests()), (False, []))

    def test_cancelled_load_ends_its_requests(self) -> None:
        async def points() -> AsyncIterator[Point]:
            for id in ids(1_000):
                yield Point(id, np.ones(64))
            await asyncio.Event().wait()

        async def cancel(call: Any) -> None:
            async with AsyncClient(self.seed, timeout=600, deadline=600) as client:
                task = asyncio.create_task(call(client.vectors))
                await asyncio.to_thread(wait_for, "a write", self.bodies)
                task.cancel()
                await asyncio.to_thread(wait_for, "no request", lambda: not is_sending())

        for call in (lambda vectors: vectors.put_many(points()), lambda vectors: vectors.put_array(ids(2_000), np.ones((2_000, 64)))):
            self.on(lambda asked: SILENCE if asked.body else Reply(200, INFO))
            asyncio.run(cancel(call))
