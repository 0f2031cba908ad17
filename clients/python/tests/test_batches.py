"""`put_many` and `delete_many`: they stream, and their errors name the point and say what was written."""

from __future__ import annotations

import asyncio
import json
from typing import Any, AsyncIterator, Callable, Iterable, Iterator

from ruvector_cluster import AsyncClient, ClusterError, ConfigError, DataOutcomeUnknown, Invalid, Point, Unauthenticated
from support.clock import VirtualClock
from support.scripted import HANG_UP, Asked, Reply, problem
from support.waiting import DEADLINE_S
from test_map import map_at
from test_retry import Scripted


def points(count: int) -> Iterator[Point]:
    return (Point(f"p{n}", [n]) for n in range(count))


class OneNode(Scripted):
    """Against one data node, whose `refuse` may return another reply than success."""

    def setUp(self) -> None:
        self.stored: list[Any] = []
        self.refuse: Callable[[], Any] = lambda: None
        nodes = {"d1": {"addr": self.node(self.store).addr, "status": "alive"}}
        self.seed = self.node(lambda _: Reply(200, map_at(7, nodes=nodes))).addr

    def store(self, asked: Asked) -> Any:
        if asked.target == "/v1/info":
            return problem(404, "not_found")
        if refusal := self.refuse():
            return refusal
        (items,) = json.loads(asked.body).values()
        self.stored += items
        return Reply(200, {"written": len(items), "deleted": len(items)})

    def call(self, name: str, items: Iterable[Any]) -> int:
        return getattr(self.client(self.seed).vectors, name)(items)

    def error_of(self, kind: type[ClusterError], name: str, items: Iterable[Any]) -> Any:
        with self.assertRaises(kind) as caught:
            self.call(name, items)
        return caught.exception


class Blocking(OneNode):
    def test_items_are_sent_while_they_are_read(self) -> None:
        def watched(items: Iterable[Any]) -> Iterator[Any]:
            for read, item in enumerate(items):
                self.assertLess(read - len(self.stored), 1_000)
                yield item

        for name, items in [("put_many", points(2_500)), ("delete_many", map(str, range(2_500)))]:
            self.stored.clear()
            self.assertEqual((self.call(name, watched(items)), len(self.stored)), (2_500, 2_500))

    def test_items_read_before_an_input_error_are_written(self) -> None:
        def failing() -> Iterator[Point]:
            yield from points(1_200)
            raise OSError("the file is gone")

        self.assertRaisesRegex(OSError, "gone", self.call, "put_many", failing())
        self.assertEqual(len(self.stored), 1_200)

    def test_a_bad_item_is_named_and_those_before_it_are_done(self) -> None:
        error = self.error_of(ConfigError, "put_many", iter([*points(1_200), Point("bad", [1], {"a": [object()]})]))
        self.assertRegex(str(error), r"^points\[1200\] \(id 'bad'\): metadata\['a'\]\[0\] .*; written: 1200; resume at points\[1200\]")
        self.assertEqual((error.batch.bad_index, error.batch.bad_id, len(self.stored)), (1_200, "bad", 1_200))

    def test_input_error_starts_no_load_and_no_further_delete(self) -> None:
        self.error_of(ConfigError, "put_many", iter([*points(5), None]))
        self.assertEqual(self.stored, [])
        error = self.error_of(ConfigError, "delete_many", iter([*map(str, range(1_001)), 7.0]))
        self.assertRegex(str(error), r"^ids\[1001\]: id is 7.0: .*; deleted: 1000; resume at ids\[1000\]")
        self.assertEqual((len(self.stored), error.batch.not_done), (1_000, ("1000",)))

    def test_rejection_reports_position_in_the_whole_input(self) -> None:
        members = {"detail": "points[3] has any wording", "refused_field": "points", "refused_index": 200, "cause": "too long"}
        self.refuse = lambda: self.stored and problem(422, "invalid", **members)
        error = self.error_of(Invalid, "put_many", iter([*points(1_200), Point("bad", [1, 2])]))
        self.assertRegex(str(error), r"points\[1200\] \(id .bad.\): too long; written: 1000; resume at points\[1000\]")
        batch = error.batch
        self.assertEqual((batch.bad_id, batch.done, batch.resume_at), ("bad", 1_000, 1_000))
        self.assertEqual((len(batch.not_done), batch.unknown), (201, ()))


class Asyncio(Blocking):
    """The same with async iterables."""

    def call(self, name: str, items: Iterable[Any]) -> int:
        async def source() -> AsyncIterator[Any]:
            for item in items:
                yield item

        async def run() -> int:
            async with AsyncClient(self.seed, timeout=DEADLINE_S, deadline=DEADLINE_S) as client:
                return await getattr(client.vectors, name)(source())

        return asyncio.run(run())


class Errors(OneNode):
    def test_a_list_with_a_bad_point_is_not_sent_at_all(self) -> None:
        error = self.error_of(ConfigError, "put_many", [*points(2_500), Point("bad", [1, float("nan")])])
        self.assertRegex(str(error), r"^points\[2500\] \(id 'bad'\): vector\[1\] is nan.*; nothing was written$")
        self.assertEqual(self.stored, [])

    def test_possibly_applied_request_is_unknown_after_any_error(self) -> None:
        VirtualClock(self)
        outstanding, ended, refusal = problem(504, "outcome_unknown"), problem(503, "unavailable"), problem(401, "unauthenticated")
        cases = [(outstanding, HANG_UP, DataOutcomeUnknown), (outstanding, refusal, DataOutcomeUnknown), (ended, refusal, Unauthenticated)]
        for first, last, kind in cases:
            replies = self.in_turn(None, first, last)
            self.refuse = lambda replies=replies: replies(None)
            error = self.error_of(kind, "delete_many", map(str, range(1_002)))
            self.assertEqual((error.batch.done, error.batch.unknown, error.batch.not_done), (1_000, ("1000", "1001"), ()))
            self.assertIn("deleted: 1000; unknown: 2, first ids[1000] (id '1000')", str(error))
